"""The state of a training loop. `Participant` moves it with the run, and a callback connects it to its framework's loop."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from .._state._program_state import Record, Scope
from .._state._schedule_pace import Pacer
from .._state._schedule_part import Schedules
from .._training._record import StopCause
from .._training._role import Role
from ._data_place import DataPlace
from ._final_model import FinalModel


@dataclass(frozen=True)
class Framework:
    """The behaviour of the framework that runs the loop. The defaults describe a program's own loop."""

    unfreezes: bool = False
    """It will unfreeze parameters that no optimizer holds yet."""
    shares_early_stop: bool = False
    """Its early stop ends a run that needs this peer for `min_peers`."""


@dataclass(frozen=True)
class Skipped:
    """The loop has counted to `own_step`, and must continue from `run_step`."""

    own_step: int
    run_step: int

    @property
    def steps(self) -> int:
        """Negative if the run has gone back, for example to a checkpoint."""
        return self.run_step - self.own_step


class LoopState:
    def __init__(self, role: Role, data: DataPlace, schedules: Schedules, pacer: Pacer) -> None:
        self._program, self.data, self.schedules, self.pacer = role.program, data, schedules, pacer
        self.traits = role.traits
        self.final_model = FinalModel(role)
        self.scheduled_at = 0
        """The step that the schedulers have, during a call of the method and at the end of `join`."""
        self.received = Record()
        """The join metadata from a member."""
        self.stop_cause: StopCause | None = None
        """Why the framework ends its loop early. None: as with `break`."""
        self.end_connection: Callable[[Callable[[], None]], None] = lambda disconnect: disconnect()
        """Called after the last average. A callback disconnects later if an operator waits for its framework's checkpoint."""
        self.reported_step = 0
        """The run's step at the join or at the last `take_skipped`."""

    def take_skipped(self, run_step: int) -> Skipped:
        """A callback calls this after each step of its loop, with every method."""
        skipped, self.reported_step = Skipped(self.reported_step + 1, run_step), run_step
        return skipped

    def share(self, schedulers: Callable[[], list[Any]], counters: Callable[[], dict[str, Any]]) -> None:
        """Before `join`: newcomers get the framework's counters, and the progress of the schedulers that it steps itself."""
        self.schedules = self.schedules.with_schedulers(schedulers)
        self._program.add("counters", Scope.RUN, counters)

    def load_schedule(self, schedule: dict[str, Any]) -> None:
        """Moves the schedulers to a member's, if they can take its progress."""
        step = self.received.parts["step"]
        if self.schedules.load(schedule, step):
            self.scheduled_at = step

    def load_groups(self, first: int) -> None:
        """As `Schedules.load_groups`, with the schedule that this peer has received."""
        if "schedule" in self.received.parts:
            self.schedules.load_groups(self.received.parts["schedule"], first)
