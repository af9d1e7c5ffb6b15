"""Lets a step of AutoDiLoCo queue its work on PyTorch's current stream, so that the program does not wait for its GPU."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

from ... import _pccl
from ..._tensors import _current_stream
from .._model import Model, _await_devices


class QueuedSteps:
    """Queues the C++ trainer's GPU work on PyTorch's current stream where possible, instead of waiting for the GPU."""

    def __init__(self, model: Model) -> None:
        self._model = model
        self.was_refused = False
        """Whether the last call could not be queued, and had to wait for the GPUs."""

    def are_possible(self) -> bool:
        return self._model.trained[0].memory.is_cuda

    @contextlib.contextmanager
    def around_call(self, library: _pccl.Trainer) -> Iterator[None]:
        """Lets the C++ trainer queue its work on PyTorch's current stream during the `with` block.

        It waits for the GPUs instead if the tensors are on several GPUs, the outer state is on a GPU, or the GPU is slow."""
        model = self._model
        self._model.is_queued = False
        on_gpus = list({one.memory.device: one.memory for one in model.trained + model.given if one.memory.is_cuda}.values())
        try:
            self.was_refused = len(on_gpus) != 1 or not library.queue_on(_current_stream(on_gpus[0]))
            if self.was_refused:
                _await_devices(on_gpus)
            yield
        finally:
            if not library.closed:
                library.queue_on(0)
