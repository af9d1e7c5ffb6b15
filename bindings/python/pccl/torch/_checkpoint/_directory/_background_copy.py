"""Copies a snapshot's tensors from a GPU on side streams, while the program computes its next gradients.

The optimizers and the trainer wait for that copy before they write. A program can also write by itself, as one does that swaps
its weights for a validation. So the GPU first computes a checksum of each tensor, and a copy with another one is never saved.
The C++ trainer copies its outer state meanwhile, and its next outer step waits for that."""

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

from ...._pccl import OuterCopy
from ..._model._differences import checksums
from ..._model._schedules._schedule import hooked_layer
from .._job import Job, note_progress

_SLOT_BYTES = 16 << 20
_LANES = 4
_SMALLEST_BYTES = 256 << 10
"""A smaller tensor is cloned on the GPU, which takes less time than its checksum."""

Pairs = dict[str, tuple[torch.Tensor, torch.Tensor]]
"""Maps the name of each tensor to its buffer in host memory, and to its values on the GPU."""


class ChangedDuringCopy(Exception):
    """The program has changed a tensor before its copy had ended, in this process or in another one of its island."""


def _kind_of(name: str) -> str:
    return "optimizer" if name.startswith("optimizer") else name.partition(".")[0]


def _pieces_of(tensor: torch.Tensor) -> tuple[torch.Tensor, ...]:
    return torch.split(tensor.detach().view(-1).view(torch.uint8), _SLOT_BYTES)


def _is_plain(values: torch.Tensor) -> bool:
    return type(values.detach()) is torch.Tensor and not (values.is_neg() or values.is_conj())


def _copy_pieces(
    pieces: collections.deque[tuple[torch.Tensor, torch.Tensor]], computed: Any, slot: torch.Tensor, stream: torch.Stream
) -> None:
    """Copies pieces through a slot of pinned memory until none is left. Several threads share the pieces.

    It waits for the CUDA event `computed` on the host, because a stream that waits can block other streams."""
    while not computed.query():
        note_progress()
        time.sleep(0.001)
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
        self._outer: OuterCopy | None = None
        self.seconds = 0.0
        """The time that the last snapshot's copies have taken in the background."""

    def open(self, device: torch.device) -> None:
        """Makes the lanes and the hooks for a GPU, so that no step waits for that. Without pinned memory or step hooks, the
        tensors will be copied at once."""
        layers = list(map(hooked_layer, self._optimizers))
        if self._lanes or not layers or None in layers:
            return
        me = weakref.ref(self)

        def wait(*_: object) -> None:
            if (copy := me()) is not None:
                copy.wait()

        try:
            with torch.inference_mode(False):
                slots = [torch.empty(_SLOT_BYTES, dtype=torch.uint8, device="cpu", pin_memory=True) for _ in range(_LANES)]
                checksums(torch.empty(1, dtype=torch.float32, device=device))  # This loads its kernels and its weights.
        except RuntimeError:
            return
        self._lanes = [(slot, torch.Stream(device)) for slot in slots]
        for layer in layers:
            weakref.finalize(self, layer.register_step_pre_hook(wait).remove)
        self._before_writes.append(wait)

    def _reaches(self, values: torch.Tensor) -> bool:
        return bool(self._lanes) and self._lanes[0][1].device == values.device and _is_plain(values)

    def takes(self, name: str, values: torch.Tensor) -> bool:
        """Returns whether a trained parameter or a tensor of an optimizer can be copied later."""
        has_checksum = values.is_floating_point() and values.element_size() > 1 and values.is_contiguous()
        return _kind_of(name) in self._kinds and self._reaches(values) and has_checksum and values.nbytes >= _SMALLEST_BYTES

    def clone(self, values: torch.Tensor) -> torch.Tensor | None:
        """Returns a copy on the GPU, which can be copied to the host later, or None if that is not possible."""
        with contextlib.suppress(torch.OutOfMemoryError):
            return values.detach().clone(memory_format=torch.contiguous_format) if self._reaches(values) else None
        return None

    def begin(self, pairs: Pairs, clones: Pairs) -> Callable[[], None]:
        """Starts the copy. Returns a function for the writing job, which waits for the copy and raises unless it is right.

        If the GPU has no memory for the checksums, it copies `pairs` at once."""
        try:
            sums = [checksums(values.detach()) for _, values in pairs.values()]
        except torch.OutOfMemoryError:
            for room, values in pairs.values():
                room.copy_(values)
            return self.begin({}, clones)
        expected = [torch.empty(len(one), dtype=one.dtype, device="cpu") for one in sums]
        copied = [*zip(expected, sums, strict=True), *clones.values(), *pairs.values()]
        pieces = collections.deque(
            piece for room, values in copied for piece in zip(_pieces_of(room), _pieces_of(values), strict=True)
        )
        computed = torch.cuda.current_stream(self._lanes[0][1].device).record_event()
        self._jobs = [Job(functools.partial(_copy_pieces, pieces, computed, *lane)) for lane in self._lanes]
        rooms = {name: room for name, (room, _) in pairs.items()}
        return functools.partial(self._complete, self._jobs, rooms, expected)

    def _complete(self, jobs: list[Job], rooms: dict[str, torch.Tensor], expected: list[torch.Tensor]) -> None:
        for job in jobs:
            job.result()
        self.seconds = max(self.seconds, time.monotonic() - jobs[0].began_at)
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

    def follow(self, outer: OuterCopy) -> Callable[[], None]:
        """Takes over the C++ trainer's copy of the outer state. Returns a function for the writing job, as `begin` does."""
        self._outer = outer
        began_at = time.monotonic()

        def complete() -> None:
            if failure := outer.wait():
                raise RuntimeError(failure)
            self.seconds = max(self.seconds, time.monotonic() - began_at)

        return complete

    def wait(self) -> None:
        """Waits until no copy uses the program's tensors."""
        for job in self._jobs:
            job.wait()

    def end(self) -> None:
        """Waits until no copy uses the snapshot's buffers either."""
        self.wait()
        if self._outer:
            self._outer.wait()
        self._outer = None
