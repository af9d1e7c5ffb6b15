"""Decides when a peer saves, both for `checkpoint_dir` and for the autosaves of the callbacks.

This module is pure: `SaveTimer` gives it the time and the events, and acts on the effects that it returns. A *notice* announces
that the program will be killed, as before a preemption. Peers that share a store take *turns*, so that only one of them saves."""

from __future__ import annotations

import enum
import math
from collections.abc import Callable
from typing import Literal, NamedTuple

from .._trainer._record import Outcome

_LONG_VALIDATION_S = 5.0
_SLOW_FAILURE_S = 10.0


def interval_s(age_s: float, blocked_s: float, writing_s: float) -> float:
    """Returns the seconds between two saves, which grow with the time since the peer has joined (`age_s`).

    Saves block the training for at most 2 % of the time, and use the store for at most a quarter of it."""
    return max(5.0, min(age_s / 4, 300.0), 50 * blocked_s, 3 * writing_s)


class Pace(NamedTuple):
    """The time limits for the regular saves and for the retries of a last save."""

    shortest_s: float = 0.0
    """The least time between two regular saves."""
    longest_s: float = 3600.0
    """The most time between two regular saves."""
    cheap_s: float = 0.05
    """If a copy of the training state takes less than this time, the peer makes one before every validation."""
    retries_s: tuple[float, ...] = (0.5, 2.0)
    """The pauses between the first attempts of a peer's last save."""
    patience_s: float = 300.0
    """How long a peer retries a failing last save if no other peer has the model. It repeats the last pause of `retries_s`."""


PACE = Pace()


class Stepped(NamedTuple):
    """The event that the program has made a training step."""

    takes_turns: bool
    """Whether this peer must first ask for the turn to save, because other peers can save the same model in its store."""
    is_idle: bool
    """Whether no save is running."""


class Validates(NamedTuple):
    """The event that a validation begins. The program's state is consistent now, and it will make no step for some time."""

    is_idle: bool
    can_get_notice: bool
    """Whether `pccl-run` can announce a preemption to this program."""
    writes: bool
    """Whether the state must be written to the store in order to keep it. A framework cannot hold a copy in memory."""


class Requested(NamedTuple):
    """The event that a save is needed at once, regardless of the schedule."""

    by_operator: bool


class TurnAnswered(NamedTuple):
    """The event that this peer has learned whether it makes the next save, or another peer that shares its store."""

    is_granted: bool


class Copied(NamedTuple):
    """The event that the state was copied for a snapshot. The copy has blocked the program for `blocked_s` seconds."""

    blocked_s: float
    is_written: bool
    """Whether the snapshot is now written to the store. Otherwise it is only held in memory."""


class Ended(NamedTuple):
    """The event that a save has ended, with success or not. `least_s` is the pause that the limit on uploaded bytes requires."""

    writing_s: float
    has_failed: bool
    least_s: float = 0.0


Event = Stepped | Validates | Requested | TurnAnswered | Copied | Ended


class Effect(enum.Enum):
    """The action that the schedule asks its caller to take."""

    NONE = enum.auto()
    ASK_TURN = enum.auto()
    """Find out whether this peer makes the next save, or another peer that shares its store."""
    SAVE_SOON = enum.auto()
    """Save at the next step at which a save is cheap."""
    SAVE = enum.auto()
    HOLD = enum.auto()
    """Keep a copy of the state, so that it can be saved if a preemption notice arrives during the validation."""


class State(enum.Enum):
    """The phase of the schedule between one save and the next."""

    WAITING = enum.auto()
    ASKING = enum.auto()
    GRANTED = enum.auto()
    URGENT = enum.auto()
    SAVING = enum.auto()


class SaveSchedule:
    """A state machine that gets the events of the training loop, and answers whether to save."""

    def __init__(self, now: float, interval: Callable[[float, float, float], float] = interval_s) -> None:
        self.pace = PACE
        self._interval = interval
        self._began_at = now
        self.state = State.WAITING
        self.pause_s = 0.0
        self.due_at = now
        self.is_ordered = False
        """Whether an operator has requested a save and still waits for it."""
        self.blocked_s = 0.0
        """How long the last copy of the state has blocked the program."""
        self.writing_s = 0.0
        """How long the last successful save took to write."""
        self._copied_at = now
        self._has_turn = True
        self._validation_s = math.inf
        """The duration of the longest validation so far. It is infinite at first, so that the first validation counts as long."""
        self._validates_since = math.inf
        """The time at which the current validation began, or infinity if none is running."""
        self._plan(now, 0.0, 0.0)

    def _plan(self, now: float, writing_s: float, least_s: float) -> None:
        wanted_s = max(self._interval(now - self._began_at, self.blocked_s, writing_s), least_s, self.pace.shortest_s)
        self.state = State.WAITING
        self.pause_s = min(wanted_s, self.pace.longest_s)
        self.due_at = now + self.pause_s

    def step(self, now: float, event: Event) -> Effect:
        match event:
            case Stepped():
                return self._after_step(now, event)
            case Validates():
                self._validates_since = now
                return Effect.HOLD if self._is_worth_holding(now, event) else Effect.NONE
            case Requested(by_operator):
                self.state = State.URGENT
                self.is_ordered = self.is_ordered or by_operator
            case TurnAnswered(is_granted) if self.state is State.ASKING:
                self.state = State.GRANTED
                self._has_turn = is_granted
                if not is_granted:
                    self._plan(now, 0.0, 0.0)
            case Copied(blocked_s, is_written):
                self.blocked_s = blocked_s
                self._copied_at = now
                self.state = State.SAVING if is_written else self.state
            case Ended(writing_s, has_failed, least_s):
                self.writing_s = self.writing_s if has_failed else writing_s
                # A request that has arrived during the save stays urgent, and gets a save of its own.
                if self.state is not State.URGENT:
                    self.is_ordered &= has_failed
                    self._plan(now, 0.0 if has_failed else writing_s, least_s)
        return Effect.NONE

    def _after_step(self, now: float, event: Stepped) -> Effect:
        if self._validates_since <= now:
            longest_s = 0.0 if self._validation_s == math.inf else self._validation_s
            self._validation_s = max(longest_s, now - self._validates_since)
            self._validates_since = math.inf
        if self.state is State.URGENT:
            return Effect.SAVE
        if self.state in (State.ASKING, State.SAVING) or now < self.due_at or not event.is_idle:
            return Effect.NONE
        if self.state is State.WAITING and event.takes_turns:
            self.state = State.ASKING
            return Effect.ASK_TURN
        self._has_turn = True
        return Effect.SAVE_SOON if now < self.due_at + self.pause_s else Effect.SAVE

    def _is_worth_holding(self, now: float, event: Validates) -> bool:
        """Returns whether to copy the state before a validation.

        A copy is worthwhile if it is cheap, if copies take at most 2 % of the time, or if it takes at most half as long as a long
        validation that a preemption could cut short. If the copy must be written to the store, only the last reason counts."""
        is_exposed = event.can_get_notice and self._validation_s >= max(_LONG_VALIDATION_S, 2 * self.blocked_s)
        if event.writes:
            return is_exposed and self._has_turn
        is_affordable = is_exposed or now > self._copied_at + 50 * self.blocked_s
        return self.blocked_s < self.pace.cheap_s or (event.is_idle and is_affordable)


class Retry(NamedTuple):
    """The decision whether and when a failed last save is tried again."""

    pause_s: float | None
    """The seconds until the next attempt, or None if the peer gives up."""
    is_late: bool
    """Whether the quick attempts have failed, so that the failure must be reported to the operator."""


def plan_retry(pace: Pace, failures: int, attempt_s: float, total_s: float, is_needed: bool) -> Retry:
    """Decides whether and when to repeat a peer's last save after a failure.

    An attempt that has failed slowly gets no quick retries, because the store's client has repeated its requests already."""
    if failures <= len(pace.retries_s) and attempt_s <= _SLOW_FAILURE_S:
        return Retry(pace.retries_s[failures - 1], False)
    return Retry(pace.retries_s[-1] if is_needed and total_s <= pace.patience_s else None, True)


class Costs(NamedTuple):
    """The measured durations of a save: the copy of the state, and the writing until the checkpoint is complete."""

    copy_s: float
    whole_s: float
    model_s: float
    """The time to write a checkpoint with only the model. It equals `whole_s` if the file layout has no such checkpoint."""


def reserve_s(costs: Costs, notice_s: float) -> float:
    """Returns how many seconds before its preemption a peer must leave the run to have time for its last save. Until then, it can
    take part in averages and send its state to joining peers."""
    writing_s = costs.whole_s if costs.copy_s + costs.whole_s < notice_s else costs.model_s
    return min(notice_s, 1.5 * (costs.copy_s + writing_s) + 2.0)


def stops_running_save(costs: Costs, left_s: float, running_s: float) -> bool:
    """Returns whether to cancel a running save in favour of the last save before a preemption in `left_s` seconds.

    The running save continues if there is time for both saves, or if it is the only one that can still finish."""
    rest_s = costs.whole_s - running_s if running_s < costs.whole_s else running_s
    if rest_s + 1.25 * (costs.copy_s + costs.whole_s) < left_s:
        return False
    return costs.copy_s + costs.model_s < left_s or rest_s >= left_s


def writes_model_first(costs: Costs, left_s: float) -> bool:
    """Returns whether to save the model alone first, because a full checkpoint might not be complete in `left_s` seconds."""
    return costs.model_s < 0.75 * costs.whole_s and 1.25 * costs.whole_s > left_s


class Stay(NamedTuple):
    """The facts about a peer's time in its run on which its last save depends."""

    has_worked: bool = True
    """Whether the peer has done work that its last checkpoint lacks: a step, or a repeated validation."""
    has_whole_length: bool = True
    """Whether the peer has reached the length of the run that its loaded checkpoint records."""
    is_shorter: bool = False
    """Whether this peer was configured for fewer steps than the run, so that the other peers continue to train after its end."""


class End(NamedTuple):
    """The plan for a peer's last save, when its training loop ends without an error."""

    save: Literal["none", "last", "final"]
    is_owed: bool
    """Whether an operator has requested a save, and waits for this last one."""
    is_behind: bool
    """Whether the run has ended without this peer, so that its checkpoint could replace a better one."""
    has_nothing_to_save: bool = False
    is_shorter: bool = False
    """Whether the run continues beyond this peer's last step, so that other peers will save a later model."""
    has_last_model: bool = True
    """Whether this peer has the run's latest model. That is false if the run has ended without it."""

    def is_needed(self, has_run_finished: bool) -> bool:
        """Returns whether the model can be lost without this last save. A run finishes only after some peer has saved its
        model."""
        return self.has_last_model and not self.is_shorter and not has_run_finished

    def is_harmless(self, has_left: bool, is_present: bool) -> bool:
        """Returns whether the program may exit with success although this last save has failed.

        `is_present` says that the store has another model file already, which the save did not replace."""
        return has_left or is_present or not self.is_needed(has_run_finished=False)

    @property
    def stays_connected(self) -> bool:
        """Whether the peer stays in the run until its last save is done. The run finishes only then, and joining peers wait."""
        return self.is_owed or self.save == "final"


def plan_end(outcome: Outcome, stay: Stay, is_ordered: bool = False, has_shards: bool = False) -> End:
    """Plans the last save of a peer whose training loop ends without an error.

    A process with a shard of the model (`has_shards`) saves even if it is behind the run, because the checkpoint of the other
    shards is incomplete without its files."""
    is_final = outcome.model == "final"
    has_last_model = outcome.model != "behind"
    is_behind = not has_last_model and not outcome.owes_save and not has_shards
    return End(
        save="none" if is_behind else "final" if is_final else "last",
        is_owed=not is_behind and (outcome.owes_save or is_ordered),
        is_behind=is_behind,
        has_nothing_to_save=not stay.has_worked and not (is_final and stay.has_whole_length),
        is_shorter=stay.is_shorter,
        has_last_model=has_last_model,
    )
