"""Gives code that cannot be replayed, such as `training_step`, a `global_step` whose tests cover the skipped steps.

The number itself is the run's step. Only its tests for equality differ from those of an `int`."""

from __future__ import annotations

import operator
from typing import Any

LEAST_INTERVAL = 10
"""From this divisor on, `step % divisor` marks an event in the run, such as a refresh of a teacher. A smaller divisor chooses
among branches, such as the turns of a generator and a critic, which must keep their shares of this peer's steps."""


class _Covering(int):
    """An integer that also equals the numbers that were skipped just before it."""

    _numbers: range
    """The numbers that no earlier step has covered. The range is empty if the run's step has not moved."""

    def _covers(self, number: int) -> bool:
        raise NotImplementedError

    def __eq__(self, other: Any) -> Any:
        return self._covers(other) if type(other) is int else int(self) == other

    def __ne__(self, other: Any) -> Any:
        return not self == other if isinstance(other, int) else int(self) != other

    def __hash__(self) -> int:
        return hash(int(self))

    def __reduce__(self) -> tuple[type[int], tuple[int]]:
        return int, (int(self),)


class _Remainder(_Covering):
    """The result of `step % divisor`. It equals the remainder of each step that is covered."""

    _divisor: int

    def __new__(cls, step: int, numbers: range, divisor: int) -> _Remainder:
        made = super().__new__(cls, step % divisor)
        made._numbers = numbers
        made._divisor = divisor
        return made

    def _covers(self, number: int) -> bool:
        return 0 <= number < self._divisor and (number - self._numbers.start) % self._divisor < len(self._numbers)

    def __bool__(self) -> bool:
        return not self._covers(0)


class _Step(_Covering):
    _own: int
    """The value that the step would have if this peer had skipped none."""
    _turn: int
    """The number of the batch in which the program has got this step, or the one from which it has computed it."""

    def __new__(cls, step: int, first: int, own: int, turn: int) -> _Step:
        made = super().__new__(cls, step)
        made._numbers = range(first, step + 1)
        made._own = own
        made._turn = turn
        return made

    def _covers(self, number: int) -> bool:
        return number in self._numbers

    def __eq__(self, other: Any) -> Any:
        if not isinstance(other, _Step):
            return super().__eq__(other)
        # A program can store a step, to notice that a new one has begun or to compute when its next event is due.
        present, stored = (self, other) if self._turn >= other._turn else (other, self)
        return int(present) == int(stored) or (present._turn > stored._turn and present._covers(int(stored)))

    def __hash__(self) -> int:
        return hash(int(self))

    def __add__(self, other: Any) -> Any:
        if type(other) is not int:
            return int(self) + other
        return _Step(int(self) + other, self._numbers.start + other, self._own + other, self._turn)

    def __radd__(self, other: Any) -> Any:
        return self + other if type(other) is int else other + int(self)

    def __sub__(self, other: Any) -> Any:
        return self + -other if type(other) is int else int(self) - other

    def __mod__(self, divisor: Any) -> Any:
        if type(divisor) is not int or divisor <= 0:
            return operator.mod(int(self), divisor)
        return _Remainder(int(self), self._numbers, divisor) if divisor >= LEAST_INTERVAL else self._own % divisor


class StepViews:
    """Knows which step numbers the program's training code has seen, and makes the `global_step` for each of its batches."""

    def __init__(self) -> None:
        self._shown: int | None = None
        self._first_unseen = 0
        self._own = 0
        self._turn = 0

    def view(self, step: int) -> int:
        """Returns the value that stands for `step` in this batch. It is a plain `int` until this peer skips a step."""
        # A peer that joins, or whose run goes back, is like a script that resumes at the run's step.
        if self._shown is None or step < self._shown:
            self._first_unseen = step
            self._own = step
        self._shown = step
        self._turn += 1
        return step if step == self._first_unseen == self._own else _Step(step, self._first_unseen, self._own, self._turn)

    def count(self, updates: int) -> None:
        """Notes that the program's own work has raised the step by `updates`, which is 0 while it accumulates gradients."""
        if updates and self._shown is not None:
            self._first_unseen = self._shown + updates
            self._own += updates
