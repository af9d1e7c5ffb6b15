"""When a peer saves, in either layout. Pure: `SaveTimer` gives it the time and the events, and acts on the effects."""

from __future__ import annotations

import enum
import math
from collections.abc import Callable
from typing import Literal, NamedTuple

from .._training._record import Outcome

_LONG_VALIDATION_S = 5.0
_SLOW_FAILURE_S = 10.0


def interval_s(age_s: float, blocked_s: float, writing_s: float) -> float:
    """The time between two saves. They block at most 2 % of the time, and use the store for at most a quarter of it."""
    return max(5.0, min(age_s / 4, 300.0), 50 * blocked_s, 3 * writing_s)


class Pace(NamedTuple):
    shortest_s: float = 0.0
    longest_s: float = 3600.0
    """The bounds of the time between two saves."""
    cheap_s: float = 0.05
    """A copy that takes less is made before each validation."""
    retries_s: tuple[float, ...] = (0.5, 2.0)
    """The pauses between the attempts of a last save."""
    patience_s: float = 300.0
    """The last pause recurs for this time if nobody else has the model."""


PACE = Pace()


class Stepped(NamedTuple):
    takes_turns: bool
    is_idle: bool


class Validates(NamedTuple):
    """The program's parts are sound now, and it makes no step for some time."""

    is_idle: bool
    can_get_notice: bool
    writes: bool
    """A framework cannot hold a copy, so it must write one."""


class Requested(NamedTuple):
    """The next save must come at once."""

    by_operator: bool


class TurnAnswered(NamedTuple):
    is_granted: bool


class Copied(NamedTuple):
    """The program continues after a snapshot."""

    blocked_s: float
    is_written: bool


class Ended(NamedTuple):
    """Of a save that was begun. `least_s` is the pause that a budget of bytes asks for."""

    writing_s: float
    has_failed: bool
    least_s: float = 0.0


Event = Stepped | Validates | Requested | TurnAnswered | Copied | Ended


class Effect(enum.Enum):
    NONE = enum.auto()
    ASK_TURN = enum.auto()
    SAVE_SOON = enum.auto()
    """At the next step at which a save is cheap."""
    SAVE = enum.auto()
    HOLD = enum.auto()
    """Keep the state where a notice can get it."""


class State(enum.Enum):
    WAITING = enum.auto()
    ASKING = enum.auto()
    GRANTED = enum.auto()
    URGENT = enum.auto()
    SAVING = enum.auto()


class SaveSchedule:
    def __init__(self, now: float, interval: Callable[[float, float, float], float] = interval_s) -> None:
        self.pace = PACE
        self._interval = interval
        self._began_at = now
        self.state = State.WAITING
        self.pause_s = 0.0
        self.due_at = now
        self.is_ordered = False
        """An operator waits for a save."""
        self.blocked_s = 0.0
        self.writing_s = 0.0
        """Of the last copy, and of the last save that has succeeded."""
        self._copied_at = now
        self._has_turn = True
        self._validation_s = math.inf
        self._validates_since = math.inf
        """The longest one so far. The first counts as long."""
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
                if self.state is not State.URGENT:  # or a request has come during the save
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
        """Copies take 2 % of the time, or half as long as a validation that a notice could cut short."""
        is_exposed = event.can_get_notice and self._validation_s >= max(_LONG_VALIDATION_S, 2 * self.blocked_s)
        if event.writes:
            return is_exposed and self._has_turn
        is_affordable = is_exposed or now > self._copied_at + 50 * self.blocked_s
        return self.blocked_s < self.pace.cheap_s or (event.is_idle and is_affordable)


class Retry(NamedTuple):
    pause_s: float | None
    """None: the peer gives up."""
    is_late: bool
    """The quick attempts have failed, so an operator must learn of it."""


def plan_retry(pace: Pace, failures: int, attempt_s: float, total_s: float, is_needed: bool) -> Retry:
    """After a last save has failed. The client of a store has repeated a slow attempt already."""
    if failures <= len(pace.retries_s) and attempt_s <= _SLOW_FAILURE_S:
        return Retry(pace.retries_s[failures - 1], False)
    return Retry(pace.retries_s[-1] if is_needed and total_s <= pace.patience_s else None, True)


class Costs(NamedTuple):
    """The measured times of a save, until its checkpoint is whole."""

    copy_s: float
    whole_s: float
    model_s: float
    """For the model alone. Equal to `whole_s` if the layout has no such checkpoint."""


def reserve_s(costs: Costs, notice_s: float) -> float:
    """How long before its machine's end a peer must leave the run. Until then, it can average and serve newcomers."""
    writing_s = costs.whole_s if costs.copy_s + costs.whole_s < notice_s else costs.model_s
    return min(notice_s, 1.5 * (costs.copy_s + writing_s) + 2.0)


def stops_running_save(costs: Costs, left_s: float, running_s: float) -> bool:
    """For the sake of the last one. It continues if there is time for both, or only for itself."""
    rest_s = costs.whole_s - running_s if running_s < costs.whole_s else running_s
    if rest_s + 1.25 * (costs.copy_s + costs.whole_s) < left_s:
        return False
    return costs.copy_s + costs.model_s < left_s or rest_s >= left_s


def writes_model_first(costs: Costs, left_s: float) -> bool:
    return costs.model_s < 0.75 * costs.whole_s and 1.25 * costs.whole_s > left_s


class Stay(NamedTuple):
    """What a peer has done in its run, as far as its last save depends on that."""

    has_worked: bool = True
    """It has something that its last checkpoint lacks: a step, or a repeated validation."""
    has_whole_length: bool = True
    """It has reached the length that its checkpoint names."""
    is_shorter: bool = False
    """Its own length is below the run's, so the other peers train on."""


class End(NamedTuple):
    save: Literal["none", "last", "final"]
    is_owed: bool
    """An operator waits for that save."""
    is_behind: bool
    """The run has ended without this peer. Its files could replace better ones."""
    has_nothing_to_save: bool = False
    """The peer has nothing to save."""
    is_shorter: bool = False
    """The run continues beyond this peer's length, so others will save a later model."""
    has_last_model: bool = True

    def is_needed(self, has_run_finished: bool) -> bool:
        """Whether the model can be lost without this save. A run finishes only after some peer has saved it."""
        return self.has_last_model and not self.is_shorter and not has_run_finished

    def is_harmless(self, has_left: bool, is_present: bool, has_run_finished: bool) -> bool:
        """Whether the program may end with success after a failure of this save. `is_present`: the store has another end."""
        return has_left or is_present or not self.is_needed(has_run_finished)

    @property
    def stays_connected(self) -> bool:
        """Until it has saved. The run finishes only then, and newcomers wait."""
        return self.is_owed or self.save == "final"


def plan_end(outcome: Outcome, stay: Stay, is_ordered: bool = False, has_shards: bool = False) -> End:
    """For an orderly end, in either layout. The other shards of an island need this one's files in any case."""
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
