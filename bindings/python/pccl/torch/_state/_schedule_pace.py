"""Keeps each scheduler at the pace at which its program steps it, while the peer skips steps of the run.

A scheduler that steps with every own step, or with every k-th, makes the skipped steps too. Any other one follows the run's step
or its epochs already, and is left alone.
"""

from __future__ import annotations

import contextlib
import copy
import functools
import math
import statistics
import sys
import warnings
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from fractions import Fraction
from typing import Any

from ._schedule import Updates, advance, has_length, other_schedulers, set_entry, steps_by_itself, steps_per_step, unwrapped

_MOST_RESTS = 3
"""Updates in a row that a scheduler can leave out without a loss of the skipped steps."""
_MOST_OVERFLOWS = 16
"""In a row: a GradScaler begins with 2^16, and halves that."""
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
    idle_updates: int = 0
    """Those of them in which the optimizers have updated the model."""
    run_steps: int | None = None
    """The run's length, if it is the only scheduler of its optimizer."""
    gaps: list[int] = field(default_factory=list)
    """The last values of `rests` at its steps, plus one."""
    events: int = 0
    first_event: tuple[int, int] = (0, 0)
    periods: tuple[float, float] = (0.0, math.inf)
    """If it follows the run's step, its period is between these."""
    intervals: set[int] | None = None
    """The arguments for which `Participant.every` was true exactly at its steps."""
    has_rested: bool = False
    has_waited: bool = False
    """For its phase of the training, before its last step."""
    was_paced: bool = False
    was_asked: bool = False
    most: int = 0
    """If it steps with each batch of a divided accumulation: the count that leaves room for one more step of the program."""
    made: list[int] = field(default_factory=list)
    """Its steps in the last steps of the program that had any."""
    carried: int = 0
    """Steps after the last one of the program in an epoch."""
    at_top: int = 0
    """Steps before the first batch of the present epoch, which a newcomer's loop makes too."""
    missed: int = 0
    """Further multiples that one answer of `every` has covered."""

    @functools.cached_property
    def unit(self) -> int:
        return steps_per_step(self.scheduler)

    def look(self) -> int:
        """Returns the steps that it has made since the last look."""
        before = self.marks
        self.marks = _counters(unwrapped(self.scheduler))
        counted = self.marks.get("last_epoch", 0) - before.get("last_epoch", 0)
        if "last_epoch" in self.marks and not any("." in name for name in self.marks):
            made = counted // self.unit
        else:
            made = counted // self.unit or int(self.marks != before)
        self.count += made
        return made

    def note_stated_step(self) -> None:
        """An engine or a trainer's subclass can step it more often than the framework."""
        self.made = [*self.made[-2:], self.look()]
        if self.pace >= 1 and self.made == self.made[:1] * 3 and self.made[0] > 0:
            self.pace = Fraction(self.made[0])

    def note_step(self, span: tuple[int, int], due: set[int], updates: Updates) -> None:
        """The program's last step has moved the run over `span`, and `every` was true for `due` afterwards."""
        # one without a counter is taken to step
        made = self.carried + self.look() if self.marks else 1
        self.carried = 0
        self.count += 0 if self.marks else 1
        if made <= 0:
            self.rests = self.rests + 1
            self.has_rested = True
            self.intervals = self.intervals and self.intervals - due
            self.idle_updates += self.idle_updates <= _MOST_RESTS and (self.rests > _MOST_OVERFLOWS or updates.were_made())
            if self._omits_step():
                self.pace = Fraction(1)
            elif self.pace * self.rests >= 1:
                self.pace = Fraction(0)
            return
        gap = self.rests + 1
        self.rests = 0
        self.gaps = [*self.gaps[-2:], gap]
        self.made = [*self.made[-2:], made]
        self.intervals = due if self.intervals is None else self.intervals & due
        if self.events:
            least = (span[0] - self.first_event[1]) / self.events
            most = (span[1] - self.first_event[0]) / self.events
            self.periods = max(self.periods[0], least), min(self.periods[1], most)
        else:
            self.first_event = span
        self.events += 1
        if self.intervals and self.has_rested:
            every = max(self.intervals)
            self.missed = max(0, span[1] // every - span[0] // every - 1)
            self.pace = Fraction(0)
        elif gap == 1:
            if self.has_waited:
                self.owed = 0
            self.pace = Fraction(statistics.median_low(self.made))
            self.owed -= max(0, min(self.owed, made - int(self.pace)))  # a program can catch up by itself
        elif self._omits_step():
            self.pace = Fraction(1)
        else:
            counts_own_steps = self.gaps == [gap] * 3 and self.periods[0] > self.periods[1]
            self.pace = Fraction(made, gap) if counts_own_steps else Fraction(0)
        self.was_paced |= bool(self.pace)
        self.has_waited = self.idle_updates > _MOST_RESTS
        self.idle_updates = 0

    @functools.cached_property
    def _is_of_steps(self) -> bool:
        return self.run_steps is not None and has_length(self.scheduler, self.run_steps)

    def has_length_of_batches(self, total: int, per_step: int) -> bool:
        """Asked once, because it calls the schedule's function."""
        is_first = not self.was_asked
        self.was_asked = True
        return is_first and has_length(self.scheduler, total) and not has_length(self.scheduler, total // per_step)

    def _omits_step(self) -> bool:
        """A schedule of steps does not pause again and again, or for long, and nothing else sets its rate."""
        if self.intervals or self.rests > _MOST_OVERFLOWS or sum(gap > 1 for gap in self.gaps) > 1 or not self._is_of_steps:
            return False
        own = unwrapped(self.scheduler)
        return bool(own.get_last_lr() == [group["lr"] for group in own.optimizer.param_groups])


@dataclass(frozen=True)
class _Snapshot:
    counts: list[int]
    states: list[Any]
    groups: list[dict[str, Any]]


class Pacer:
    def __init__(self, optimizers: list[Any], schedulers: list[Any], stated: list[Fraction] | None = None) -> None:
        """`stated` has the paces, if a framework steps the schedulers."""
        self._optimizers = optimizers
        self._is_stated = stated is not None
        self._watches_rates = not schedulers and stated is None
        self._followed = [
            _Followed(one, _counters(unwrapped(one)), pace=pace)
            for one, pace in zip(schedulers, stated or [Fraction(0)] * len(schedulers), strict=True)
            if steps_by_itself(unwrapped(one))
        ]
        self._snapshots: list[_Snapshot] = []
        self._marked = -1
        self._skipped = 0
        self._stale_rate: float | None = None
        self._has_warned = False
        self.updates = Updates([])
        self.recount()

    def begin(self, total_steps: int | None) -> None:
        """At the join. `updates` must be closed at the end."""
        if self._followed and not self._is_stated:
            self.updates = Updates(self._optimizers)
            owners = [id(getattr(unwrapped(one.scheduler), "optimizer", None)) for one in self._followed]
            for one, owner in zip(self._followed, owners, strict=True):
                one.run_steps = total_steps if owners.count(owner) == 1 else None

    def groups(self) -> list[dict[str, Any]]:
        return [group for optimizer in self._optimizers for group in getattr(optimizer, "param_groups", [])]

    def recount(self, counts: list[int] | None = None) -> None:
        """The schedulers have got another state, whose `counts` can be known."""
        for number, one in enumerate(self._followed):
            marks = _counters(unwrapped(one.scheduler))
            one.marks = marks
            own = marks.get("last_epoch", next((marks[name] for name in marks if "." in name), None))
            if own is not None:
                one.count = own // one.unit
            elif counts and len(counts) == len(self._followed):
                one.count = counts[number]

    def counts(self) -> list[int]:
        return [one.count + copy.copy(one).look() for one in self._followed]

    def own_counts(self) -> list[int]:
        """As `counts`, from the counters of the schedulers that have one."""
        epochs = (getattr(unwrapped(one.scheduler), "last_epoch", None) for one in self._followed)
        pairs = zip(self._followed, epochs, self.counts(), strict=True)
        return [own // one.unit if type(own) is int else count for one, own, count in pairs]

    def counts_for_newcomer(self) -> list[int]:
        return [count - one.at_top for count, one in zip(self.counts(), self._followed, strict=True)]

    def note_step(self, span: tuple[int, int], due: set[int]) -> None:
        for one in self._followed:
            one.note_stated_step() if self._is_stated else one.note_step(span, due, self.updates)
        self.updates.forget()
        stale = self._stale_rate
        self._stale_rate = None
        if stale is not None and stale == self.groups()[0]["lr"]:
            self.warn(
                "a member has changed its learning rate without a scheduler",
                "Pass one as scheduler=, or compute it from peer.steps",
            )

    def complete_step(self, batches: int, stated: int, total: int) -> None:
        """Before `note_step`, if the run has divided the step. A schedule of `total` batches gets those of a whole one."""
        for one in [] if self._is_stated else self._followed:
            made = copy.copy(one).look()
            own = one.scheduler
            if made == batches and (batches > 1 or one.most or one.has_length_of_batches(total, stated)):
                one.most = total - stated
                advance(own, max(0, min(stated - batches, total - one.count - made)))

    def expect_other_rate(self) -> None:
        """At the join. Without a scheduler, the program must set that rate before its first step."""
        if self._watches_rates:
            self._stale_rate = float(self.groups()[0]["lr"])

    def warn(self, cause: str, remedy: str) -> None:
        if not self._has_warned:
            self._has_warned = True
            warnings.warn(f"this peer's learning rate can differ from the run's: {cause}. {remedy}", stacklevel=6)

    def warn_of_missing(self, known: list[Any]) -> None:
        """Looks for schedulers at the first call, and when a new scheduler has left "initial_lr" in a group."""
        marked = sum("initial_lr" in group for group in self.groups())
        if self._is_stated or marked == self._marked:
            return
        names = [type(one).__name__ for one in other_schedulers(self._optimizers, known)]
        self._marked = marked
        if names or (marked and self._watches_rates and not any(hasattr(one, "optimizer") for one in known)):
            self.warn(f"Participant does not have the scheduler {' and '.join(names)}".rstrip(), "Pass it as scheduler=")

    @contextlib.contextmanager
    def without_effect(self, epoch: int) -> Iterator[None]:
        """Undoes the steps of the block. A schedule of steps goes back first, because it can refuse a step beyond its end."""
        self.between_epochs()
        counts = self.counts()
        self._move(lambda one: -(one.count > epoch + 1))
        try:
            yield
        finally:
            for one in self._followed:
                one.look()
            self._restore(counts)
            self._move(lambda one: counts.pop(0) - one.count)

    def end_batches(self) -> None:
        for one in self._followed:
            one.carried += one.look()
            if self._skipped > 0 and one.events > 1 and not (one.was_paced or one.intervals):
                self.warn("a scheduler steps after some batches only", "Step it if peer.every(n), or after the epoch")

    def between_epochs(self, is_top: bool = False) -> None:
        """Steps outside the loop over the batches say nothing about a pace."""
        for one in self._followed:
            one.at_top = one.look() * is_top
        self.remember()

    def skip(self, first: int, last: int) -> None:
        """The program has counted to step `first`, and the run is at `last`."""
        self._skipped += last - first

        def steps_of(one: _Followed) -> int:
            if self._is_stated:
                return math.floor(last * one.pace) - math.floor(first * one.pace)
            missed = one.missed
            one.missed = 0
            one.owed += last - first - missed
            steps = math.trunc(one.owed * one.pace)
            one.owed -= math.trunc(steps / one.pace) if steps else 0
            return steps + missed

        self._move(steps_of)

    def jump(self, first: int, last: int) -> None:
        """As `skip`, at the join. The count of a scheduler shows its pace then."""
        self.recount([first] * len(self._followed))
        self._skipped += last - first
        self._move(lambda one: last - first if 2 * one.count >= first - 1 else 0)

    def align(self, counts: list[int], there: tuple[int, int], here: tuple[int, int]) -> None:
        """Schedulers had `counts` at the epoch and step `there`, of a program whose steps can have another size."""
        (epoch, step) = there
        (own_epoch, own_step) = here

        def target(count: int) -> int:
            if step > epoch and count and abs(count - step) <= 1:
                return own_step + count - step
            if count > epoch + 1:
                return round(count * own_step / max(step, 1))
            return max(count, own_epoch) if count >= epoch else count

        if len(counts) == len(self._followed):
            targets = iter(map(target, counts))
            self._move(lambda one: next(targets) - one.count)
            for one, count in zip(self._followed, counts, strict=True):
                one.intervals = set() if count >= max(step - 1, epoch + 2) else None

    def remember(self) -> None:
        """Most schedulers cannot step back. They return to the first or the last state that is kept here, and step again."""
        schedulers = [unwrapped(one.scheduler) for one in self._followed]
        if schedulers and all(hasattr(one, "state_dict") and hasattr(one, "load_state_dict") for one in schedulers):
            groups = [{key: copy.deepcopy(group[key]) for key in _ENTRIES if key in group} for group in self.groups()]
            with contextlib.suppress(Exception):  # `advance` can do without it
                self._snapshots[1:] = [_Snapshot(self.counts(), [dict(one.state_dict()) for one in schedulers], groups)]

    def _move(self, steps_of: Callable[[_Followed], int]) -> None:
        targets = [min(one.count + steps_of(one), one.most or sys.maxsize) for one in self._followed]
        if any(target < one.count for one, target in zip(self._followed, targets, strict=True)):
            self._restore(targets)
        for one, target in zip(self._followed, targets, strict=True):
            if target != one.count:
                unseen = copy.copy(one).look()
                advance(one.scheduler, target - one.count)
                one.marks = _counters(unwrapped(one.scheduler))
                one.count = target + unseen

    def _restore(self, targets: list[int]) -> None:
        for snapshot in reversed(self._snapshots):
            if all(count <= target for count, target in zip(snapshot.counts, targets, strict=True)):
                for one, count, state in zip(self._followed, snapshot.counts, snapshot.states, strict=True):
                    unwrapped(one.scheduler).load_state_dict(state)
                    one.marks = _counters(unwrapped(one.scheduler))
                    one.count = count
                for group, entries in zip(self.groups(), snapshot.groups, strict=False):
                    for key, value in entries.items():
                        set_entry(group, key, value)
                return
