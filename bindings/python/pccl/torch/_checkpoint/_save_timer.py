"""Runs a `SaveSchedule`: gives it the time, asks whose turn it is to save, and makes an island's processes agree on the
result."""

from __future__ import annotations

import contextlib
import secrets
import time
import weakref
from collections.abc import Callable, Iterator

from ..._serving import _tell
from .._trainer._calls import RunCalls
from .._trainer._status import TrainerStatus
from ._job import Job
from ._notice import Notice
from ._save_schedule import (
    Copied,
    Costs,
    Effect,
    Event,
    Requested,
    SaveSchedule,
    State,
    Stepped,
    TurnAnswered,
    Validates,
    interval_s,
    plan_retry,
    reserve_s,
)
from ._store import Store
from ._team import Processes
from ._turn import Turn

_VOTE_EVERY_S = 0.25
_MOST_STEPS_PER_VOTE = 16
_HOPELESS = FloatingPointError, FileExistsError, ValueError
"""The errors of a save that another attempt would get again."""


class SaveTimer:
    """Tells all processes that save a checkpoint together when to save, and watches for a preemption notice."""

    def __init__(
        self,
        store: Store,
        team: Processes,
        calls: RunCalls,
        has_common_model: bool,
        interval: Callable[[float, float, float], float] = interval_s,
    ) -> None:
        self._url = store.url
        self._team = team
        self._calls = calls
        self._has_common_model = has_common_model
        self._interval = interval
        self.schedule = SaveSchedule(time.monotonic(), interval)
        self.turn = Turn(store, secrets.randbits(63))
        self._asking: Job | None = None
        self._members = 0
        self._vote_in = 0
        """The number of steps until the processes next agree, in an all-reduce, on whether to save."""
        self._steps_since_vote = 0
        self._voted_at = time.monotonic()
        self.notice: Notice | None = None

    def begin(self) -> None:
        """Restarts the schedule of saves. Call it when the peer has joined the run."""
        self.schedule = SaveSchedule(time.monotonic(), self._interval)
        self._voted_at = time.monotonic()

    @property
    def can_get_notice(self) -> bool:
        return bool(self.notice and self.notice.can_come)

    def watch_notice(self, costs: Callable[[], Costs], on_overdue: Callable[[], None]) -> None:
        """Starts to watch for a preemption notice. The two functions must not hold strong references to their owner, because the
        watching thread would keep it alive."""
        self.notice = Notice(lambda notice_s: reserve_s(costs(), notice_s), on_overdue)
        weakref.finalize(self, self.notice.stop)

    def stop_watching(self) -> None:
        if self.notice:
            self.notice.stop()

    def left_s(self) -> float:
        """Returns the seconds until the program is killed, or infinity if no preemption was announced."""
        return self.notice.left_s() if self.notice else float("inf")

    def tell(self, event: Event) -> Effect:
        return self.schedule.step(time.monotonic(), event)

    @contextlib.contextmanager
    def copying(self, is_written: bool) -> Iterator[None]:
        began = time.monotonic()
        yield
        self.tell(Copied(time.monotonic() - began, is_written))

    def follow(self, status: TrainerStatus) -> None:
        if status.world_shrank or status.world_size < self._members:
            self.turn.doubt()
        self._members = status.world_size

    def give_turn_up(self) -> None:
        """Lets another peer make the regular saves, after a save of this peer has failed. It does not wait for the store."""
        Job(self.turn.give_up)

    def order(self) -> None:
        """Records an operator's request for a save. All processes must call it after the same step."""
        self.tell(Requested(by_operator=True))
        self._vote_in = 0

    def after_step(self, is_idle: bool, has_failed: bool) -> Effect:
        """Returns whether to save after this step. All processes get the same answer, on which they vote a few times a second.

        A peer whose last save has failed does not ask for the turn to save, because that would keep the other peers from
        saving."""
        self._vote_in = self._vote_in - 1
        self._steps_since_vote = self._steps_since_vote + 1
        if self._vote_in > 0 and self._team.size > 1:
            return Effect.NONE
        now = time.monotonic()
        is_first = self._team.rank == 0
        step_s = max(now - self._voted_at, 1e-6) / self._steps_since_vote
        self._voted_at = now
        self._steps_since_vote = 0
        if (asking := self._asking) is not None and asking.is_over():
            self._asking = None
            self.tell(TurnAnswered(bool(asking.error or asking.result())))
        takes_turns = is_first and self._members > 1 and self._has_common_model and not has_failed
        if (effect := self.tell(Stepped(takes_turns, is_idle))) is Effect.ASK_TURN:
            turn = self.turn
            founding = self._calls.run.founding
            self._asking = Job(lambda: turn.take(founding))
        # Only the first process times the regular saves, because its part of a save takes longest.
        if not is_first and self.schedule.state is not State.URGENT:
            effect = Effect.NONE
        steps = 1 if now >= self.schedule.due_at else min(int(_VOTE_EVERY_S / step_s), _MOST_STEPS_PER_VOTE)
        are_idle, is_early, can_wait, self._vote_in = self._team.least(
            is_idle,
            effect not in (Effect.SAVE_SOON, Effect.SAVE),
            effect is not Effect.SAVE,
            steps if is_first or effect is Effect.SAVE else 1 << 30,
        )
        return Effect.NONE if is_early or not are_idle else Effect.SAVE_SOON if can_wait else Effect.SAVE

    def holds(self, is_new: bool, is_idle: bool, writes: bool) -> bool:
        """Returns whether to keep a copy of the state before a validation. All processes must call it, and get the same
        answer."""
        effect = self.tell(Validates(is_idle, self.can_get_notice, writes))
        # Vote after the next step, so that the schedule learns at once that the validation has ended.
        self._vote_in = 0
        return bool(self._team.least(is_new and effect is Effect.HOLD)[0])

    def keep_trying(
        self, attempt: Callable[[], Exception | None], is_needed: Callable[[], bool], report: Callable[[Exception], None]
    ) -> Exception | None:
        """Calls `attempt` until a peer's last save succeeds or is given up. Returns the error of the last attempt, or None.

        If the retries take long, `report` is called once with an earlier error."""
        began = time.monotonic()
        failures = 0
        has_reported = False
        while True:
            attempt_began = time.monotonic()
            error = attempt()
            if error is None or isinstance(error.__cause__ or error, _HOPELESS):
                return error
            now = time.monotonic()
            failures = failures + 1
            pace = self.schedule.pace
            retry = plan_retry(pace, failures, now - attempt_began, now - began, is_needed())
            if retry.pause_s is None:
                return error
            if retry.is_late and not has_reported:
                has_reported = True
                _tell(f"the last save to {self._url} fails: {error}. This peer keeps trying for {pace.patience_s:.0f} s")
                report(error)
            time.sleep(retry.pause_s)
