"""Decides which checkpoints a framework must write and must not write, and reports them to the run."""

from __future__ import annotations

import contextlib
import warnings
import weakref
from collections.abc import Callable, Iterator
from typing import Any

from ...._pccl import Setup, StepReport
from ..._checkpoint._save_schedule import End, Stay, plan_end
from ..._trainer import _entry
from ..._trainer._calls import EndCalls
from ..._trainer._record import Driver
from ..._trainer._status import TrainerStatus
from .._life import Event
from .._loop_state import Loop
from ._checkpointer import Checkpointer, Ending


class Saves(Checkpointer):
    """Tracks which checkpoints a framework must write or must not write, and reports its saves to the run.

    The peer joins by the rules for a program that has chosen and loaded its checkpoint itself."""

    def __init__(self, loop: Loop, calls: EndCalls, has_shards: bool, on_step: Callable[[], None]) -> None:
        self._loop: Loop = weakref.proxy(loop)
        self._calls = calls
        self._has_shards = has_shards
        self._on_step = on_step
        self.is_owed = False
        """Whether an operator waits for a checkpoint from this peer.

        After a command to pause or finish, the peer stays connected until it has reported that checkpoint."""
        self.is_behind = False
        """Whether the run has ended without this peer. Its model is then outdated, and its files could replace better ones.

        It stays False at the loop's end for a peer that must still save, because it owes a save or holds a shard."""
        self.has_saved_last = False
        """Whether the peer has left the run and written its last autosave.

        A new best checkpoint must not be written then, because that would delete the one to which the autosave refers."""
        self._disconnect: Callable[[], None] | None = None

    def begin(self, received: dict[str, Any], has_state: bool) -> None:
        self._calls.set_up(Setup(driver=Driver.DIRECTORY))

    def after_step(self, status: TrainerStatus) -> None:
        self.is_owed |= self._calls.status.save_requested
        self._on_step()

    def save_if_due(self, *kinds: str) -> None:
        """Writes an autosave if one of these `kinds` ("regular", "last", "final") is due. Only `ClockSaves` implements this."""

    def save_before_validation(self) -> None:
        """Gives `ClockSaves` a chance to save before a validation, when the model is the run's and the framework can write."""

    def end(self, ending: Ending) -> None:
        self._end(ending, Stay(), self.is_owed, saves_final=False)

    def _end(self, ending: Ending, stay: Stay, is_ordered: bool, saves_final: bool) -> End:
        if not ending.is_orderly:
            ending.close()
            return End("none", False, self.is_behind)
        self._loop.report(Event.STOP)
        end = plan_end(self._calls.run.outcome, stay, is_ordered, self._has_shards)
        self._disconnect = ending.close
        self.is_behind = end.is_behind
        self.is_owed = end.is_owed
        if not (end.stays_connected if saves_final else end.is_owed):
            self.close()
        return end

    @contextlib.contextmanager
    def writing(self, flaw: str = "") -> Iterator[None]:
        """Wraps the writing of a checkpoint, and reports its success or failure to the run.

        A non-empty `flaw` says why the run could not resume from this checkpoint."""
        try:
            yield
        except Exception as error:
            self.report(f"{type(error).__name__}: {error}")
            raise
        if not flaw or self.is_owed:
            self.report(flaw)

    @contextlib.contextmanager
    def optional(self, clean_up: Callable[[], None] = lambda: None) -> Iterator[None]:
        """Wraps a checkpoint that only an operator has asked for, and turns a failure into a warning, so that training continues.

        The error is raised if the peer is no longer in the run, or if it has several processes, because the failed one would miss
        the barrier in which the others wait."""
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
            self._calls.report(StepReport(saved_step=self._calls.status.inner_steps, save_failure=failure))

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
