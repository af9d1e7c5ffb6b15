"""Lets a step of AutoDiLoCo queue its work on PyTorch's current stream, so that the program does not wait for its GPU."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

import torch

from ... import _pccl
from ..._serving import _tell
from ..._tensors import _current_stream, view
from .._model._model import Model, _await_devices

_SMALLEST_STAGING = 1 << 20


def _spare_bytes(device: torch.device) -> int:
    """Returns the memory that PyTorch can still get on the GPU. Its cache does not count, because the next step needs that."""
    free, total = torch.cuda.mem_get_info(device)
    allowed = int(torch.cuda.get_per_process_memory_fraction(device) * total) - torch.cuda.memory_reserved(device)
    return max(0, min(free, allowed))


def _staging_on(device: torch.device, wanted: int) -> _pccl.View | None:
    """Returns a buffer from PyTorch's allocator. It is smaller than `wanted` if it would take over half of the spare memory."""
    size = min(wanted, _spare_bytes(device) // 2)
    buffer = None
    if size >= min(wanted, _SMALLEST_STAGING):
        with contextlib.suppress(torch.OutOfMemoryError):
            buffer = view(torch.empty(size, dtype=torch.uint8, device=device), "the staging buffer", writable=True)
    if lacking := wanted - (0 if buffer is None else size):
        _tell(
            f"the GPU lacks {lacking / 1e6:.3g} MB of the {wanted / 1e6:.3g} MB that hide a sync, so it waits in each sync while "
            "those bytes cross the bus twice. Leave twice as much of its memory free"
        )
    return buffer


class QueuedSteps:
    """Queues the C++ trainer's GPU work on PyTorch's current stream where possible, instead of waiting for the GPU."""

    def __init__(self, model: Model) -> None:
        self._model = model
        self._staging: _pccl.View | None = None
        self._wanted_bytes = 0
        """The size of the staging buffer for which the C++ trainer has last asked."""
        self.was_refused = False
        """Whether the last call could not be queued, and had to wait for the GPUs."""

    def are_possible(self) -> bool:
        return self._model.trained[0].memory.is_cuda

    def _queue_on(self, library: _pccl.Trainer, tensor: torch.Tensor) -> bool:
        """Returns whether the next step will be queued. The first steps have passed, so the program has its peak memory."""
        queues, wanted = library.queue_on(_current_stream(tensor), self._staging)
        if wanted > self._wanted_bytes:
            self._wanted_bytes = wanted
            self._staging = _staging_on(tensor.device, wanted) or self._staging
            queues, _ = library.queue_on(_current_stream(tensor), self._staging)
        return bool(queues)

    def lend_staging(self, library: _pccl.Trainer) -> None:
        """Gives the staging buffer to a method whose steps are never queued."""
        self._queue_on(library, self._model.trained[0].memory)

    @contextlib.contextmanager
    def around_call(self, library: _pccl.Trainer) -> Iterator[None]:
        """Lets the C++ trainer queue its work on PyTorch's current stream during the `with` block.

        It waits for the GPUs instead if the tensors are on several GPUs, or if the GPU is slow or full."""
        model = self._model
        self._model.is_queued = False
        on_gpus = list({one.memory.device: one.memory for one in model.trained + model.given if one.memory.is_cuda}.values())
        try:
            self.was_refused = len(on_gpus) != 1 or not self._queue_on(library, on_gpus[0])
            if self.was_refused:
                _await_devices(on_gpus)
            yield
        finally:
            if not library.closed:
                library.queue_on(0, self._staging)
