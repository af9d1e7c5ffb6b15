"""Carries PyTorch's current streams to other threads. The current stream belongs to a thread, and a new one has the default."""

from __future__ import annotations

from typing import Any

import torch

_GPUS: Any = getattr(torch, "accelerator", torch.cuda)  # PyTorch has the first one from 2.6 on


class Streams:
    """One stream for each GPU that was included."""

    def __init__(self) -> None:
        self._of: dict[torch.device, Any] = {}

    def include(self, tensor: torch.Tensor) -> None:
        """Orders the later work of these streams behind the work that the calling thread has queued for `tensor`."""
        if tensor.is_cuda:
            current = _GPUS.current_stream(tensor.device)
            if (kept := self._of.setdefault(tensor.device, current)) != current:
                kept.wait_stream(current)

    def make_current(self) -> None:
        """Applies to the calling thread until it sets other streams."""
        for stream in list(self._of.values()):
            _GPUS.set_stream(stream)
