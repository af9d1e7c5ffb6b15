"""Keeps each scheduler at the pace at which its program steps it, while the peer skips steps of the run.

A scheduler that steps with every own step, or with every k-th, makes the skipped steps too. Any other one follows the run's step
or its epochs already, and is left alone.
"""

from __future__ import annotations

import contextlib
import copy
import math
import warnings
from collections.abc import Callable
from dataclasses import dataclass, field
from fractions import Fraction
from typing import Any

from ._schedule import advance, set_entry, steps_by_itself, steps_per_step, unwrapped

_MOST_RESTS = 3
"""Steps in a row that a GradScaler can leave out without a loss of the skipped ones."""
_ENTRIES = ("lr", "momentum", "betas")


def _counters(scheduler: Any) -> dict[str, int]:
    """The integers of a scheduler, and of those that it holds."""
    found = {}
    for name, value in getattr(scheduler, "__dict__", {}).items():
        inner = value[0] if isinstance(value, list | tuple) and value else value
        if type(value) is int:
            found[name] = value
        elif hasattr(inner, "last_epoch") and type(inner.last_epoch) is int:
            found[f"{name}.last_epoch"] = inner.last_epoch
    return found


@dataclass
class _Followed:
    scheduler: Any
    marks: dict[str, int]
    count: int = 0
    """Its steps since the run began."""
    pace: Fraction = Fraction(0)
    """Its steps for each step of the program."""
    owed: int = 0
    """Skipped steps that it has not made."""
    rests: int = 0
    """The program's steps since it last made one."""
    gaps: list[int] = field(default_factory=list)
    """The last values of `rests` at its steps, plus one."""
    events: int = 0
    first_event: tuple[int, int] = (0, 0)
    periods: tuple[float, float] = (0.0, math.inf)
    """If it follows the run's step, its period is between these."""
    intervals: set[int] | None = None
    """The arguments for which `Participant.every` was true exactly at its steps."""
    has_rested: bool = False

    def look(self) -> int:
        """Returns the steps that it has made since the last look."""
        before, self.marks = self.marks, _counters(unwrapped(self.scheduler))
        counted = self.marks.get("last_epoch", 0) - before.get("last_epoch", 0)
        if "last_epoch" in self.marks and not any("." in name for name in self.marks):
            made = counted // steps_per_step(self.scheduler)
        else:
            made = counted // steps_per_step(self.scheduler) or int(self.marks != before)
        self.count += made
        return made

    def note_step(self, span: tuple[int, int], due: set[int]) -> None:
        """The program's last step has moved the run over `span`, and `every` was true for `due` afterwards."""
        made = self.look() if self.marks else 1  # one without a counter is taken to step
        self.count += 0 if self.marks else 1
        if made <= 0:
            self.rests, self.has_rested = self.rests + 1, True
            self.intervals = self.intervals and self.intervals - due
            if self.pace * self.rests >= 1:
                self.pace = Fraction(0)
            return
        gap, self.rests = self.rests + 1, 0
        self.gaps = [*self.gaps[-2:], gap]
        self.intervals = due if self.intervals is None else self.intervals & due
        if self.events:
            least, most = (span[0] - self.first_event[1]) / self.events, (span[1] - self.first_event[0]) / self.events
            self.periods = max(self.periods[0], least), min(self.periods[1], most)
        else:
            self.first_event = span
        self.events += 1
        if self.intervals and self.has_rested:
            self.pace = Fraction(0)
        elif gap == 1:
            if len(self.gaps) > 1 and self.gaps[-2] > _MOST_RESTS + 1:  # it has waited for its phase of the training
                self.owed = 0
            # More than one step can be a program that catches up by itself.
            self.pace = Fraction(min(made, self.pace or made))
            self.owed -= min(max(self.owed, 0), made - int(self.pace))
        else:
            counts_own_steps = self.gaps == [gap] * 3 and self.periods[0] > self.periods[1]
            self.pace = Fraction(made, gap) if counts_own_steps else Fraction(0)


@dataclass(frozen=True)
class _Snapshot:
    counts: list[int]
    states: list[Any]
    groups: list[dict[str, Any]]


class Pacer:
    def __init__(self, optimizers: list[Any], schedulers: list[Any], stated: list[Fraction] | None = None) -> None:
        """`stated` has the paces, if a framework steps the schedulers."""
        self._optimizers, self._is_stated, self._watches_rates = optimizers, stated is not None, not schedulers and stated is None
        self._followed = [
            _Followed(one, _counters(unwrapped(one)), pace=pace)
            for one, pace in zip(schedulers, stated or [Fraction(0)] * len(schedulers), strict=True)
            if steps_by_itself(unwrapped(one))
        ]
        self._snapshots: list[_Snapshot] = []
        self._rates: list[Any] = []
        self._skipped = 0
        self.recount()

    def _groups(self) -> list[dict[str, Any]]:
        return [group for optimizer in self._optimizers for group in getattr(optimizer, "param_groups", [])]

    def recount(self, counts: list[int] | None = None) -> None:
        """The schedulers have got another state, whose `counts` can be known."""
        for number, one in enumerate(self._followed):
            one.marks = marks = _counters(unwrapped(one.scheduler))
            own = marks.get("last_epoch", next((marks[name] for name in marks if "." in name), None))
            if own is not None:
                one.count = own // steps_per_step(one.scheduler)
            elif counts and len(counts) == len(self._followed):
                one.count = counts[number]

    def counts(self) -> list[int]:
        return [one.count + copy.copy(one).look() for one in self._followed]

    def note_step(self, span: tuple[int, int], due: set[int]) -> None:
        for one in self._followed:
            one.look() if self._is_stated else one.note_step(span, due)
        if self._watches_rates and self._skipped:
            self._look_for_scheduler()

    def _look_for_scheduler(self) -> None:
        """PyTorch's schedulers leave "initial_lr" in the groups. A rate that is a tensor would cost a wait for its device."""
        rates = [group["lr"] for group in self._groups() if "initial_lr" in group and isinstance(group["lr"], float)]
        before, self._rates = self._rates, rates
        if before and rates != before:
            self.warn_of_missing()

    def warn_of_missing(self) -> None:
        if self._watches_rates and any("initial_lr" in group for group in self._groups()):
            self._watches_rates = False
            warnings.warn(
                "this peer's learning rate can fall behind the run's: it skips steps, and Participant does not have the "
                "scheduler. Pass it as scheduler=",
                stacklevel=5,
            )

    def begin_epoch(self) -> None:
        """Steps between two epochs say nothing about a pace."""
        for one in self._followed:
            one.look()
        self._rates = []
        self.remember()

    def skip(self, first: int, last: int) -> None:
        """The program has counted to step `first`, and the run is at `last`."""
        self._skipped += last - first

        def steps_of(one: _Followed) -> int:
            if self._is_stated:
                return math.floor(last * one.pace) - math.floor(first * one.pace)
            one.owed += last - first
            steps = math.trunc(one.owed * one.pace)
            one.owed -= math.trunc(steps / one.pace) if steps else 0
            return steps

        self._move(steps_of)

    def jump(self, first: int, last: int) -> None:
        """As `skip`, at the join. The count of a scheduler shows its pace then."""
        self.recount([first] * len(self._followed))
        self._skipped += last - first
        self._move(lambda one: last - first if 2 * one.count >= first - 1 else 0)

    def align(self, counts: list[int], there: tuple[int, int], here: tuple[int, int]) -> None:
        """Schedulers had `counts` at the epoch and step `there`, of a program whose steps can have another size."""
        (epoch, step), (own_epoch, own_step) = there, here

        def target(count: int) -> int:
            if step > epoch and count and abs(count - step) <= 1:
                return own_step + count - step
            if count > epoch + 1:
                return round(count * own_step / max(step, 1))
            return max(count, own_epoch) if count >= epoch else count

        if len(counts) == len(self._followed):
            targets = iter(map(target, counts))
            self._move(lambda one: next(targets) - one.count)
        if own_step:
            self.warn_of_missing()

    def remember(self) -> None:
        """Most schedulers cannot step back. They return to the first or the last state that is kept here, and step again."""
        schedulers = [unwrapped(one.scheduler) for one in self._followed]
        if schedulers and all(hasattr(one, "state_dict") and hasattr(one, "load_state_dict") for one in schedulers):
            groups = [{key: copy.deepcopy(group[key]) for key in _ENTRIES if key in group} for group in self._groups()]
            with contextlib.suppress(Exception):  # `advance` can do without it
                self._snapshots[1:] = [_Snapshot(self.counts(), [dict(one.state_dict()) for one in schedulers], groups)]

    def _move(self, steps_of: Callable[[_Followed], int]) -> None:
        targets = [one.count + steps_of(one) for one in self._followed]
        if any(target < one.count for one, target in zip(self._followed, targets, strict=True)):
            self._restore(targets)
        for one, target in zip(self._followed, targets, strict=True):
            if target != one.count:
                unseen = copy.copy(one).look()
                advance(one.scheduler, target - one.count)
                one.marks, one.count = _counters(unwrapped(one.scheduler)), target + unseen

    def _restore(self, targets: list[int]) -> None:
        for snapshot in reversed(self._snapshots):
            if all(count <= target for count, target in zip(snapshot.counts, targets, strict=True)):
                for one, count, state in zip(self._followed, snapshot.counts, snapshot.states, strict=True):
                    unwrapped(one.scheduler).load_state_dict(state)
                    one.marks, one.count = _counters(unwrapped(one.scheduler)), count
                for group, entries in zip(self._groups(), snapshot.groups, strict=False):
                    for key, value in entries.items():
                        set_entry(group, key, value)
                return
