"""Copies a snapshot's tensors from a GPU on side streams, while the program computes its next gradients.

The optimizers and the trainer wait for that copy before they write. A program can also write by itself, as one does that swaps
its weights for a validation. So the GPU first computes a checksum of each tensor, and a copy with another one is never saved."""

from __future__ import annotations

import collections
import contextlib
import ctypes
import functools
import time
import weakref
from collections.abc import Callable
from typing import Any

import torch

from ..._model._differences import checksums
from ..._model._schedules._schedule import hooked_layer
from .._job import Job, note_progress

_SLOT_BYTES = 16 << 20
_LANES = 4
_SMALLEST_BYTES = 256 << 10
"""A smaller tensor is copied at once, which takes no longer than its checksum."""

Pairs = dict[str, tuple[torch.Tensor, torch.Tensor]]
"""Maps the name of each tensor to its buffer in host memory, and to its values on the GPU."""


class ChangedDuringCopy(Exception):
    """The program has changed a tensor before its copy had ended, in this process or in another one of its island."""


def _kind_of(name: str) -> str:
    return "optimizer" if name.startswith("optimizer") else name.partition(".")[0]


def _pieces_of(tensor: torch.Tensor) -> tuple[torch.Tensor, ...]:
    return torch.split(tensor.detach().view(-1).view(torch.uint8), _SLOT_BYTES)


def _copy_pieces(pieces: collections.deque[tuple[torch.Tensor, torch.Tensor]], slot: torch.Tensor, stream: torch.Stream) -> None:
    """Copies pieces through a slot of pinned memory until none is left. Several threads share the pieces."""
    torch.accelerator.set_stream(stream)
    with contextlib.suppress(IndexError):
        while True:
            target, source = pieces.popleft()
            slot[: len(source)].copy_(source, non_blocking=True)
            stream.synchronize()
            note_progress()
            ctypes.memmove(target.data_ptr(), slot.data_ptr(), len(source))


class BackgroundCopy:
    """Makes the copies of one saver, one snapshot at a time."""

    def __init__(self, optimizers: list[Any], before_writes: list[Callable[[], None]]) -> None:
        """Adds to `before_writes`, whose functions the trainer calls before it can write the parameters."""
        self._optimizers = optimizers
        self._before_writes = before_writes
        self._lanes: list[tuple[torch.Tensor, torch.Stream]] = []
        self._jobs: list[Job] = []
        self._kinds = {"model", "outside", "optimizer"}
        """The kinds of tensors that can be copied later. A kind is removed when the program changes one of them too early."""
        self.seconds = 0.0
        """The time that the last copy has taken in the background."""

    def takes(self, name: str, values: torch.Tensor) -> bool:
        """Returns whether a trained parameter or a tensor of an optimizer can be copied later."""
        is_plain = type(values.detach()) is torch.Tensor and values.is_contiguous() and not values.is_neg()
        has_checksum = values.is_floating_point() and values.element_size() > 1
        is_on_gpu = values.is_cuda and (not self._lanes or self._lanes[0][1].device == values.device)
        is_wanted = _kind_of(name) in self._kinds
        return is_wanted and is_on_gpu and is_plain and has_checksum and values.nbytes >= _SMALLEST_BYTES and self._open(values)

    def _open(self, values: torch.Tensor) -> bool:
        """Makes the lanes and the hooks at the first use. Returns False if pinned memory or step hooks are missing."""
        if self._lanes:
            return True
        layers = list(map(hooked_layer, self._optimizers))
        if not layers or None in layers:
            return False
        me = weakref.ref(self)

        def wait(*_: object) -> None:
            if (copy := me()) is not None:
                copy.wait()

        try:
            with torch.inference_mode(False):
                slots = [torch.empty(_SLOT_BYTES, dtype=torch.uint8, device="cpu", pin_memory=True) for _ in range(_LANES)]
        except RuntimeError:
            self._kinds.clear()
            return False
        self._lanes = [(slot, torch.Stream(values.device)) for slot in slots]
        for layer in layers:
            weakref.finalize(self, layer.register_step_pre_hook(wait).remove)
        self._before_writes.append(wait)
        return True

    def begin(self, pairs: Pairs) -> Callable[[], None] | None:
        """Starts the copy. Returns a function for the writing job, which waits for the copy and raises unless it is right.

        If the GPU has no memory for the checksums, it makes the copy at once and returns None."""
        self.seconds = 0.0
        try:
            sums = [checksums(values.detach()) for _, values in pairs.values()]
        except torch.OutOfMemoryError:
            for room, values in pairs.values():
                room.copy_(values)
            return None
        # This also waits for the step whose values the side streams will read.
        expected = torch.split(torch.cat(sums).cpu(), list(map(len, sums)))
        pieces = collections.deque(
            piece for room, values in pairs.values() for piece in zip(_pieces_of(room), _pieces_of(values), strict=True)
        )
        self._jobs = [Job(functools.partial(_copy_pieces, pieces, *lane)) for lane in self._lanes]
        rooms = {name: room for name, (room, _) in pairs.items()}
        return functools.partial(self._complete, self._jobs, rooms, expected)

    def _complete(self, jobs: list[Job], rooms: dict[str, torch.Tensor], expected: tuple[torch.Tensor, ...]) -> None:
        for job in jobs:
            job.result()
        self.seconds = time.monotonic() - jobs[0].began_at
        changed = []
        for (name, room), sums in zip(rooms.items(), expected, strict=True):
            note_progress()
            if not torch.equal(checksums(room), sums):
                changed.append(name)
        if changed:
            # After a cancellation, the next snapshot can have overwritten the buffers.
            note_progress()
            self._kinds -= set(map(_kind_of, changed))
            raise ChangedDuringCopy(f"the program has changed {changed[0]} while it was copied from the GPU")

    def wait(self) -> None:
        """Waits until the copy no longer uses the program's tensors and the snapshot's buffers."""
        for job in self._jobs:
            job.wait()
