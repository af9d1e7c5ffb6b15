"""Starts the collectives of a group in an order that is the same at all ranks. `Order` of ../_backend/work.h has the same rules.

A callback runs inside Future.then() if its collective has ended by then, and otherwise later in another thread. In both cases,
the collectives that the callback calls get the position in the order at which then() was called. So a collective is held back
until the callbacks that were added before it have returned. It is also held back while an earlier collective uses its memory, and
a barrier is held back until all earlier collectives have ended. Holding does not block the caller, unless the caller is a
callback."""

from __future__ import annotations

import bisect
import enum
import functools
import itertools
import threading
from collections.abc import Callable
from typing import Protocol

import torch

Span = tuple[int, int]
"""The memory of a tensor, as the address of its first element and the address just past its last one."""


def span(tensor: torch.Tensor) -> Span:
    # A sparse result gets new memory, so the address of the tensor object represents the buffer.
    if tensor.layout != torch.strided:
        return tensor._cdata, tensor._cdata + 1
    begin = tensor.data_ptr()
    if tensor.is_contiguous() or not tensor.numel():
        return begin, begin + tensor.nbytes
    last = sum((size - 1) * stride for size, stride in zip(tensor.shape, tensor.stride(), strict=True))
    return begin, begin + (last + 1) * tensor.itemsize


def overlap(one: Span, other: Span) -> bool:
    return max(one[0], other[0]) < min(one[1], other[1])


class Stage(enum.IntEnum):
    """The progress of a collective, from being held back until its callbacks have returned."""

    HELD = 0
    LAUNCHING = 1
    LAUNCHED = 2
    COMPLETING = 3
    RETIRED = 4


class Turn:
    """The position and progress of one collective in its group's launch order. The lock of the `Order` guards it."""

    def __init__(self, inputs: list[torch.Tensor], outputs: list[torch.Tensor], is_barrier: bool) -> None:
        self._inputs = inputs
        self._outputs = outputs
        self.is_barrier = is_barrier
        self.stage = Stage.HELD
        self.place = 0
        """The collective's position in the launch order."""
        self.has_callbacks = False
        self.fence = 0
        """The position of the first collective that was called after this one's future got a callback, or 0 if there is none.
        Collectives from that position on must wait until the callback has returned."""

    @functools.cached_property
    def _writes(self) -> list[Span]:
        return [span(tensor) for tensor in self._outputs]

    @functools.cached_property
    def _uses(self) -> list[Span]:
        return self._writes if self._inputs is self._outputs else self._writes + [span(tensor) for tensor in self._inputs]

    def retire(self) -> None:
        self.stage = Stage.RETIRED
        self._inputs = []
        self._outputs = []

    def conflicts_with(self, other: Turn) -> bool:
        """Returns whether one of the two collectives writes memory that the other one reads or writes."""
        pairs = itertools.chain(itertools.product(self._writes, other._uses), itertools.product(self._uses, other._writes))
        return any(itertools.starmap(overlap, pairs))


class Work(Protocol):
    """The interface that `Order` needs from a collective in order to start it and wait for it."""

    turn: Turn

    def start(self) -> None: ...

    def finish(self) -> object: ...


class _Calling(threading.local):
    def __init__(self) -> None:
        self.works: list[Work] = []
        """The collectives whose callbacks this thread is running, with the innermost one last."""


class Order:
    """Starts the collectives of one process group in the same order at all ranks. It is thread-safe."""

    def __init__(self) -> None:
        self._changed = threading.Condition()
        self._calling = _Calling()
        self._pending: list[Work] = []
        """The collectives that have been submitted and have not retired yet, sorted by their position in the launch order."""
        self._next_place = 1

    def in_callback(self) -> bool:
        return bool(self._calling.works)

    def submit(self, work: Work) -> bool:
        """Starts the collective and returns True, or returns False if it must wait for another one.

        After False, the caller must pass the collective to the thread that finishes collectives."""
        with self._changed:
            if calling := self._calling.works:
                work.turn.place = (calling[-1].turn.fence or self._next_place) - 1
                bisect.insort(self._pending, work, key=lambda one: one.turn.place)
            else:
                for other in self._pending:
                    if other.turn.has_callbacks and not other.turn.fence:
                        other.turn.fence = self._next_place
                work.turn.place = self._next_place
                self._next_place += 1
                self._pending.append(work)
                if self._obstacle(work, []):
                    return False
                work.turn.stage = Stage.LAUNCHING
        if calling:
            self.release(work)
        else:
            self._start(work)
        return True

    def _obstacle(self, work: Work, ignored: list[Work]) -> Work | None:
        """Returns a pending collective that `work` must wait for, or None. The collectives in `ignored` do not count."""
        earlier = True
        own = work.turn
        for other in self._pending:
            turn = other.turn
            if other is work:
                earlier = False
            elif other not in ignored and (
                (earlier and (turn.stage < Stage.LAUNCHED or own.is_barrier))
                or 0 < turn.fence <= own.place
                or (turn.stage == Stage.LAUNCHED and own.conflicts_with(turn))
            ):
                return other
        return None

    def _start(self, work: Work) -> None:
        try:
            work.start()
        finally:
            with self._changed:
                work.turn.stage = Stage.LAUNCHED
                self._changed.notify_all()

    def _await_change(self, work: Work, stage: Stage) -> None:
        with self._changed:
            self._changed.wait_for(lambda: work.turn.stage != stage)

    def release(self, work: Work) -> None:
        """Blocks until the collective has started. It first finishes the collectives that hold this one back."""
        while work.turn.stage < Stage.LAUNCHED:
            with self._changed:
                self._await_change(work, Stage.LAUNCHING)
                if work.turn.stage != Stage.HELD:
                    return
                if other := self._obstacle(work, self._calling.works):
                    seen = other.turn.stage
                else:
                    work.turn.stage = Stage.LAUNCHING
            if not other:
                self._start(work)
            elif seen < Stage.LAUNCHED:
                self.release(other)
            else:
                other.finish()
                self._await_change(other, seen)

    def retire(self, work: Work, complete: Callable[[], None]) -> None:
        """Removes a collective that no longer uses its tensors, and starts the ones that have waited for it.

        `complete` runs the collective's callbacks. A second call for the same collective does nothing."""
        with self._changed:
            if work.turn.stage >= Stage.COMPLETING:
                return
            work.turn.stage = Stage.COMPLETING
            self._changed.notify_all()
        self._calling.works.append(work)
        try:
            complete()
        finally:
            self._calling.works.pop()
            with self._changed:
                work.turn.retire()
                self._pending.remove(work)
                self._changed.notify_all()
        # Start all held collectives that have no obstacle now, so that they run at the same time.
        while self._pending:
            with self._changed:
                held = next((one for one in self._pending if one.turn.stage == Stage.HELD), None)
                if not held or self._obstacle(held, []):
                    return
                held.turn.stage = Stage.LAUNCHING
            self._start(held)
