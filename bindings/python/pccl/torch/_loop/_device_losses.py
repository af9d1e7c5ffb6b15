"""Copies loss values from a GPU to the host without waiting for the GPU.

They arrive some steps later, in their original order.
"""

from __future__ import annotations

import collections
import time
from typing import Any

import torch

_MOST_KEPT = 256
_LONGEST_KEPT_S = 10.0


class DeviceLosses:
    """Collects losses in a buffer on the GPU, and copies the buffer to the host asynchronously."""

    def __init__(self) -> None:
        self._kept: torch.Tensor | None = None
        self._count = 0
        self._due_at = 0.0
        self._sent: collections.deque[tuple[Any, torch.Tensor]] = collections.deque()
        """The copies to the host that are in flight. Each entry has the CUDA event that marks the copy's end, and its target."""

    def exchange(self, loss: Any, is_sync: bool) -> list[Any]:
        """Queues `loss`, and returns the losses that have reached the host since the last call.

        A loss that is not on a GPU is returned at once. `is_sync` starts the copy of the queued losses now."""
        is_kept = type(loss) is torch.Tensor and loss.is_cuda and loss.numel() == 1
        if is_kept:
            if self._kept is None:
                self._kept = torch.empty(_MOST_KEPT, dtype=torch.float32, device=loss.device)
                self._count = 0
                self._due_at = time.monotonic() + _LONGEST_KEPT_S
            self._kept[self._count].copy_(loss.detach().reshape(()))
            self._count += 1
        if self._kept is not None and (is_sync or self._count == _MOST_KEPT or time.monotonic() > self._due_at):
            host = torch.empty(self._count, dtype=torch.float32, device="cpu", pin_memory=True)
            host.copy_(self._kept[: self._count], non_blocking=True)
            self._sent.append((torch.cuda.current_stream(self._kept.device).record_event(), host))
            self._kept = None
        arrived: list[float] = []
        while self._sent and self._sent[0][0].query():
            arrived += self._sent.popleft()[1].tolist()
        return arrived if is_kept or loss is None else [*arrived, loss]
