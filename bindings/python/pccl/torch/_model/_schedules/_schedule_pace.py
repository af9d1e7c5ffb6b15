"""Keeps each scheduler at the pace at which its program steps it, while the peer skips steps of the run.

A scheduler that steps with every own step, or with every k-th, makes the skipped steps too. Any other one follows the run's step
or its epochs already, and is left alone.
"""

from __future__ import annotations

import contextlib
import copy
import functools
import gc
import math
import statistics
import sys
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from fractions import Fraction
from typing import Any

from ..._base._launcher import refusal
from ._schedule import Updates, advance, has_length, other_schedulers, set_entry, steps_by_itself, steps_per_step, unwrapped

_MOST_RESTS = 3
"""A scheduler can stay idle for this many optimizer updates in a row, and still make up the steps that the peer has skipped."""
_MOST_OVERFLOWS = 16
"""The most updates that a GradScaler is expected to skip in a row: its scale begins at 2^16, and each overflow halves it."""
_ENTRIES = ("lr", "momentum", "betas")


def _counters(scheduler: Any) -> dict[str, int]:
    """Returns the integer attributes of a scheduler, and the `last_epoch` of the schedulers within it. A change reveals a
    step."""
    found = {}
    for name, value in getattr(scheduler, "__dict__", {}).items():
        inner = value[0] if isinstance(value, list | tuple) and value else value
        if type(value) is int:
            found[name] = value
        elif hasattr(inner, "last_epoch") and type(inner.last_epoch) is int:
            found[f"{name}.last_epoch"] = inner.last_epoch
    return found


def _other_rate(cause: str, remedy: str) -> ValueError:
    return refusal(ValueError(f"this peer's learning rate would differ from the run's: {cause}. {remedy}"))


@dataclass
class _Followed:
    """One scheduler, with the observations from which `Pacer` infers how often the program steps it."""

    scheduler: Any
    marks: dict[str, int]
    """The scheduler's integer attributes at the last call of `look`."""
    count: int = 0
    """The number of steps that the scheduler has made since the run began."""
    pace: Fraction = Fraction(0)
    """The number of steps that the scheduler makes for each training step. With 0, it does not make up skipped steps."""
    owed: int = 0
    """The number of run steps that the peer has skipped and that the scheduler has not made up yet."""
    rests: int = 0
    """The number of training steps since the scheduler last made a step."""
    idle_updates: int = 0
    """The number of training steps since the scheduler's last step in which the optimizers have really updated the model."""
    run_steps: int | None = None
    """The run's length in steps, if this is the only scheduler of its optimizer. Otherwise it is None."""
    gaps: list[int] = field(default_factory=list)
    """The last three distances between the scheduler's steps, in training steps."""
    events: int = 0
    """The number of training steps in which the scheduler has stepped."""
    first_event: tuple[int, int] = (0, 0)
    """The run's step before and after the first training step in which the scheduler stepped."""
    periods: tuple[float, float] = (0.0, math.inf)
    """The lower and upper bound of the scheduler's period in run steps, assuming that the program steps it by the run's step."""
    intervals: set[int] | None = None
    """The values of n for which `Participant.every(n)` was true exactly when the scheduler stepped. It is None until that is
    known."""
    has_rested: bool = False
    has_waited: bool = False
    """Whether the scheduler was idle for many updates before its last step, which means that it waited for its training phase."""
    was_paced: bool = False
    was_asked: bool = False
    most: int = 0
    """The highest count to which the scheduler may be advanced, or 0 for no limit. A scheduler that steps with each batch of a
    divided gradient accumulation has this limit, so that one more training step fits into its schedule."""
    made: list[int] = field(default_factory=list)
    """The number of steps that the scheduler made in each of the last three training steps in which it stepped."""
    carried: int = 0
    """The number of steps that the scheduler has made after the last training step of an epoch. They count for the next one."""
    at_top: int = 0
    """The number of steps that the scheduler made before the first batch of the present epoch. A newcomer's loop makes them
    too."""
    missed: int = 0
    """The scheduler steps that were lost because the run jumped over several multiples of n, while `every(n)` was true only
    once."""

    @functools.cached_property
    def unit(self) -> int:
        return steps_per_step(self.scheduler)

    def look(self) -> int:
        """Returns the number of steps that the scheduler has made since the last call, and adds them to `count`."""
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
        """Records a training step of a scheduler whose pace a framework has stated, and corrects that pace if it is wrong.

        A training engine or a subclass of the framework's trainer can step the scheduler more often than the framework says."""
        self.made = [*self.made[-2:], self.look()]
        if self.pace >= 1 and self.made == self.made[:1] * 3 and self.made[0] > 0:
            self.pace = Fraction(self.made[0])

    def note_step(self, span: tuple[int, int], due: set[int], updates: Updates) -> None:
        """Records whether the scheduler has stepped in the last training step, and updates the estimate of its pace.

        `span` is the run's step before and after that training step. `due` has each n for which `Participant.every(n)` was true
        afterwards."""
        # A scheduler without a counter is assumed to step once in each training step.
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
            # Extra steps reduce the debt, because a program can make up the skipped steps by itself.
            self.owed -= max(0, min(self.owed, made - int(self.pace)))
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
        """Returns whether the schedule is as long as the run's `total` batches, and not as long as its optimizer steps.

        Only the first call checks that, because the check calls the schedule's function. Later calls return False."""
        is_first = not self.was_asked
        self.was_asked = True
        return is_first and has_length(self.scheduler, total) and not has_length(self.scheduler, total // per_step)

    def _omits_step(self) -> bool:
        """Returns whether the scheduler is meant to step in every training step, and the program has only left a step out.

        Such a schedule does not pause repeatedly or for long, and nothing else sets its learning rate."""
        if self.intervals or self.rests > _MOST_OVERFLOWS or sum(gap > 1 for gap in self.gaps) > 1 or not self._is_of_steps:
            return False
        own = unwrapped(self.scheduler)
        return bool(own.get_last_lr() == [group["lr"] for group in own.optimizer.param_groups])


@dataclass(frozen=True)
class _Snapshot:
    """A saved state of the schedulers and of the values that they set in the parameter groups, from which they can step again."""

    counts: list[int]
    states: list[Any]
    groups: list[dict[str, Any]]


class Pacer:
    """Observes how often the program steps each scheduler, and advances the schedulers at that pace when the peer skips steps."""

    def __init__(self, optimizers: list[Any], schedulers: list[Any], stated: list[Fraction] | None = None) -> None:
        """Follows the schedulers that can step without an argument.

        If a framework steps the schedulers, `stated` has the number of steps that each one makes per training step."""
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
        """The number of parameter groups that had "initial_lr" at the last search for unknown schedulers."""
        self._skipped = 0
        self._stale_rate: float | None = None
        self.updates = Updates([])
        self.recount()

    def begin(self, total_steps: int | None) -> None:
        """Starts to watch the optimizers' updates when the peer joins. The caller must close `updates` at the end of the
        training."""
        if self._followed and not self._is_stated:
            self.updates = Updates(self._optimizers)
            owners = [id(getattr(unwrapped(one.scheduler), "optimizer", None)) for one in self._followed]
            for one, owner in zip(self._followed, owners, strict=True):
                one.run_steps = total_steps if owners.count(owner) == 1 else None

    def groups(self) -> list[dict[str, Any]]:
        return [group for optimizer in self._optimizers for group in getattr(optimizer, "param_groups", [])]

    def recount(self, counts: list[int] | None = None) -> None:
        """Reads the schedulers' step counts again after they have loaded another state.

        `counts`, if it is known, supplies the counts of the schedulers that have no counter of their own."""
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
        """Returns the step count of each scheduler, from its own `last_epoch` if it has one, and otherwise from `counts`."""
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
            raise _other_rate(
                "a member has changed its learning rate without a scheduler",
                "Pass one as scheduler=, or compute it from peer.steps",
            )

    def complete_step(self, batches: int, stated: int, total: int) -> None:
        """Gives each per-batch scheduler the steps of a whole gradient accumulation, when the run has shortened this peer's.

        The training step had `batches` batches instead of the `stated` number, and the whole run has `total` batches. Call it
        before `note_step`."""
        for one in [] if self._is_stated else self._followed:
            made = copy.copy(one).look()
            own = one.scheduler
            if made == batches and (batches > 1 or one.most or one.has_length_of_batches(total, stated)):
                one.most = total - stated
                advance(own, max(0, min(stated - batches, total - one.count - made)))

    def expect_other_rate(self) -> None:
        """Notes at the join that the run has another learning rate than this peer.

        A program without a scheduler must set that rate before its first step, or it is stopped."""
        if self._watches_rates:
            self._stale_rate = float(self.groups()[0]["lr"])

    def refuse_missing(self, known: list[Any]) -> None:
        """Raises if the optimizers have a scheduler that is not among the `known` objects, because it would miss skipped steps.

        It searches at the first call, and again when a new scheduler has left "initial_lr" in a parameter group."""
        marked = sum("initial_lr" in group for group in self.groups())
        if self._is_stated or marked == self._marked:
            return
        self._marked = marked
        if not other_schedulers(self._optimizers, known):
            return
        # A scheduler that the program has dropped can wait for the garbage collector.
        gc.collect()
        if names := " and ".join(type(one).__name__ for one in other_schedulers(self._optimizers, known)):
            raise refusal(
                ValueError(
                    f"the learning rate would fall behind the run's: Participant does not have the scheduler {names}. Pass it as "
                    "scheduler=, or to peer.register if the program moves it to peer.steps itself"
                )
            )

    @contextlib.contextmanager
    def without_effect(self, epoch: int) -> Iterator[None]:
        """Undoes the scheduler steps that are made within the `with` block.

        A per-step schedule first goes back by one step, because it can refuse a step beyond its end."""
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
                raise _other_rate("a scheduler steps after some batches only", "Step it if peer.every(n), or after the epoch")

    def between_epochs(self, is_top: bool = False) -> None:
        """Counts the scheduler steps made outside the loop over the batches, without using them to estimate a pace.

        `is_top` says that they were made just before the first batch of an epoch."""
        for one in self._followed:
            one.at_top = one.look() * is_top
        self.remember()

    def skip(self, first: int, last: int) -> None:
        """Advances each scheduler at its pace over the skipped steps: the program has counted to `first`, and the run is at
        `last`."""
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
        """Advances the schedulers from step `first` to the run's step `last` when the peer joins.

        No pace has been observed yet, so a scheduler moves only if its count shows that it steps with the training steps."""
        self.recount([first] * len(self._followed))
        self._skipped += last - first
        self._move(lambda one: last - first if 2 * one.count >= first - 1 else 0)

    def align(self, counts: list[int], there: tuple[int, int], here: tuple[int, int]) -> None:
        """Moves the schedulers to the point that corresponds to the step `counts` of another program or checkpoint.

        `there` is the epoch and the step at which those counts were taken, and `here` is this peer's epoch and step. The steps of
        the two programs can differ in size."""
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
        """Saves the schedulers' present state, and keeps only the first and the latest such snapshot.

        Most schedulers cannot step back, so they return to a snapshot and step forward again."""
        schedulers = [unwrapped(one.scheduler) for one in self._followed]
        if schedulers and all(hasattr(one, "state_dict") and hasattr(one, "load_state_dict") for one in schedulers):
            groups = [{key: copy.deepcopy(group[key]) for key in _ENTRIES if key in group} for group in self.groups()]
            # A failed snapshot is harmless, because `advance` can move a scheduler back without one.
            with contextlib.suppress(Exception):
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
