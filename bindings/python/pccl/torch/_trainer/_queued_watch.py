"""Feeds the watch for overwritten averages (`_masters.Watch`) with samples from a GPU, without waiting for that GPU.

The samples reach the host some steps later, in their order, and the watch judges them then."""

from __future__ import annotations

import collections
from typing import Any, NamedTuple

import torch

from .._model._masters import Masters
from .._model._model import local_part

_ELEMENTS = 32
"""A sample has at most this many elements of each watched tensor."""


class _Step(NamedTuple):
    samples: torch.Tensor
    """The sample from before the trainer's call, and the one from after it if the trainer could use the parameters."""
    copied: Any
    """The CUDA event after which the host has the samples."""
    forgotten: int
    """The value of `Watch.forgotten` in this step."""
    shows_nothing: bool


def _spread_over(tensor: torch.Tensor) -> torch.Tensor:
    """Returns a view of some elements. Unlike an index, a view needs no copy from the host."""
    line = tensor.view(-1) if tensor.is_contiguous() else tensor[(0,) * (tensor.ndim - 1)]
    return line[:: max(1, (len(line) - 1) // (_ELEMENTS - 1))][:_ELEMENTS]


class QueuedWatch:
    def __init__(self, masters: Masters) -> None:
        self._masters = masters
        self._steps: collections.deque[_Step] = collections.deque()

    def sample(self, device: torch.device) -> torch.Tensor:
        """Queues a copy of some elements of the watched parameters on this GPU, and returns its target there."""
        tensors = (local_part(mirror.tensor).detach() for mirror in self._masters.watch.mirrors)
        parts = [_spread_over(one) for one in tensors if one.device == device]
        sample = torch.empty(sum(map(len, parts)), dtype=torch.float32, device=device)
        for target, part in zip(torch.split(sample, list(map(len, parts))), parts, strict=True):
            target.copy_(part)
        return sample

    def add(self, samples: list[torch.Tensor], shows_nothing: bool) -> None:
        """Starts the copy of one step's samples to the host. `shows_nothing` is set if no other peer has changed the model."""
        host = torch.empty(len(samples), len(samples[0]), dtype=torch.float32, device="cpu", pin_memory=True)
        for row, sample in zip(host, samples, strict=True):
            row.copy_(sample, non_blocking=True)
        copied = torch.cuda.current_stream(samples[0].device).record_event()
        self._steps.append(_Step(host, copied, self._masters.watch.forgotten, shows_nothing))

    def judge(self) -> None:
        """Judges the steps whose samples have arrived. Call it between the optimizer's step and the trainer's."""
        watch = self._masters.watch
        while self._steps and self._steps[0].copied.query():
            step = self._steps.popleft()
            if step.forgotten != watch.forgotten:
                continue
            before, *after = step.samples.double()
            if watch.is_armed:
                self._masters.look(before)
            if not after:
                watch.rest(before)
            elif step.shows_nothing:
                watch.skip()
            else:
                watch.changed(before, after[0])
