"""Decides which checkpoints a framework must write and must not write, and reports them to the run."""

from __future__ import annotations

import contextlib
import warnings
import weakref
from collections.abc import Callable, Iterator
from typing import Any

from ..._pccl import Setup, StepReport
from .._directory._save_schedule import End, Stay, plan_end
from .._loop._checkpointer import Checkpointer, Ending
from .._loop._life import Event
from .._loop._loop_state import Loop
from .._training import _entry
from .._training._record import Driver
from .._training._role import Role
from .._training._status import TrainerStatus
from ._tally import Tally


class Saves(Checkpointer):
    """The join follows the rules for a program that has chosen its checkpoint itself."""

    def __init__(self, loop: Loop, role: Role, tally: Tally | None) -> None:
        self._loop: Loop = weakref.proxy(loop)
        self._role = role
        self.tally = tally
        self.is_owed = False
        """An operator waits for a checkpoint. After a pause or a finish, the peer stays connected until it has reported that."""
        self.is_behind = False
        """The run has ended without this peer. Its files could replace better ones."""
        self.has_saved_last = False
        """The peer has left and saved. A new best checkpoint would now delete the one that its autosave names."""
        self._disconnect: Callable[[], None] | None = None

    def begin(self, received: dict[str, Any], has_state: bool) -> None:
        self._role.set_up(Setup(driver=Driver.DIRECTORY))

    def after_step(self, status: TrainerStatus) -> None:
        self.is_owed |= self._role.status.save_requested
        if self.tally:
            self.tally.note_step()

    def save_if_due(self, *kinds: str) -> None:
        """The framework can write these kinds of `ClockSaves` now."""

    def save_before_validation(self) -> None:
        """The program has the run's model, and the framework can write a checkpoint."""

    def end(self, ending: Ending) -> None:
        self._end(ending, Stay(), self.is_owed, saves_final=False)

    def _end(self, ending: Ending, stay: Stay, is_ordered: bool, saves_final: bool) -> End:
        if not ending.is_orderly:
            ending.close()
            return End("none", False, self.is_behind)
        self._loop.report(Event.STOP)
        island = self._role.context.island
        end = plan_end(self._role.run.outcome, stay, is_ordered, has_shards=bool(island and island.parts > 1))
        self._disconnect = ending.close
        self.is_behind = end.is_behind
        self.is_owed = end.is_owed
        if not (end.stays_connected if saves_final else end.is_owed):
            self.close()
        return end

    @contextlib.contextmanager
    def writing(self, flaw: str = "") -> Iterator[None]:
        """Around each checkpoint. `flaw` says why the run cannot continue from it."""
        try:
            yield
        except Exception as error:
            self.report(f"{type(error).__name__}: {error}")
            raise
        if not flaw or self.is_owed:
            self.report(flaw)

    @contextlib.contextmanager
    def optional(self, clean_up: Callable[[], None] = lambda: None) -> Iterator[None]:
        """Around a checkpoint that only an operator has asked for. One of several processes would miss their barrier."""
        try:
            yield
        except Exception as error:
            if not self._loop.life.in_run or _entry.processes() > 1:
                raise
            clean_up()
            self.report(f"{type(error).__name__}: {error}")
            warnings.warn(f"the checkpoint that an operator has asked for was not written: {error}", RuntimeWarning, stacklevel=3)

    def _note_saved(self, failure: str) -> None:
        if self._loop.life.in_run or self._disconnect is not None:
            self._role.report(StepReport(saved_step=self._role.status.inner_steps, save_failure=failure))

    def report(self, failure: str = "") -> None:
        self._note_saved(failure)
        self.is_owed = False
        self.close()

    def close(self) -> None:
        disconnect = self._disconnect
        self._disconnect = None
        if disconnect is not None:
            disconnect()


def warn_of_kept(path: object) -> None:
    warnings.warn(
        f"{path} is not replaced: the run has ended without this peer, which lacks its last model. Use another path to save it",
        stacklevel=3,
    )
