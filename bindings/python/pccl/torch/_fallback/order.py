"""Starts the collectives of a group in an order that is the same at all ranks. `Order` of ../_backend/work.h has the same rules.

A callback runs inside Future.then() if its collective has ended by then, and otherwise later in another thread. The calls that it
makes get the same place in both cases: that of then(). So a collective is held until the callbacks that were added before it have
returned. It is also held while an earlier one uses its memory, and a barrier until all earlier ones have ended. Holding does not
block the caller, unless the caller is a callback.
"""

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
"""The addresses from a tensor's first element to behind its last one."""


def span(tensor: torch.Tensor) -> Span:
    if tensor.layout != torch.strided:  # a sparse result gets new memory, so the tensor itself is the buffer
        return tensor._cdata, tensor._cdata + 1
    begin = tensor.data_ptr()
    if tensor.is_contiguous() or not tensor.numel():
        return begin, begin + tensor.nbytes
    last = sum((size - 1) * stride for size, stride in zip(tensor.shape, tensor.stride(), strict=True))
    return begin, begin + (last + 1) * tensor.itemsize


def overlap(one: Span, other: Span) -> bool:
    return max(one[0], other[0]) < min(one[1], other[1])


class Stage(enum.IntEnum):
    HELD = 0
    LAUNCHING = 1
    LAUNCHED = 2
    COMPLETING = 3
    RETIRED = 4


class Turn:
    """The state of one collective in the order. The lock of the order guards it."""

    def __init__(self, inputs: list[torch.Tensor], outputs: list[torch.Tensor], is_barrier: bool) -> None:
        self._inputs = inputs
        self._outputs = outputs
        self.is_barrier = is_barrier
        self.stage = Stage.HELD
        self.place = 0
        self.has_callbacks = False
        self.fence = 0
        """The place of the first call that was made after the future got a callback; 0: none."""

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
        """True if one of the two writes memory that the other one uses."""
        pairs = itertools.chain(itertools.product(self._writes, other._uses), itertools.product(self._uses, other._writes))
        return any(itertools.starmap(overlap, pairs))


class Work(Protocol):
    """The part of a collective that its order needs."""

    turn: Turn

    def start(self) -> None: ...

    def finish(self) -> object: ...


class _Calling(threading.local):
    def __init__(self) -> None:
        self.works: list[Work] = []
        """The collectives whose callbacks this thread runs, the innermost last."""


class Order:
    """Thread-safe."""

    def __init__(self) -> None:
        self._changed = threading.Condition()
        self._calling = _Calling()
        self._pending: list[Work] = []
        """By place."""
        self._next_place = 1

    def in_callback(self) -> bool:
        return bool(self._calling.works)

    def submit(self, work: Work) -> bool:
        """Starts the collective, or returns False: it is held, and the caller must give it to the finisher."""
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
        """A collective that this one must wait for."""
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
        """Returns when the collective has started. Finishes the collectives that it is held for."""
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
        """The collective no longer uses its tensors. `complete` runs its callbacks. A second call does nothing."""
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
        while self._pending:  # the held collectives that are free now run at the same time
            with self._changed:
                held = next((one for one in self._pending if one.turn.stage == Stage.HELD), None)
                if not held or self._obstacle(held, []):
                    return
                held.turn.stage = Stage.LAUNCHING
            self._start(held)
