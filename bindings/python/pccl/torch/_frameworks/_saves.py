"""Decides which checkpoints a framework must write and must not write, and reports them to the run."""

from __future__ import annotations

import contextlib
import enum
import os
import warnings
import weakref
from collections.abc import Callable, Iterator

from .._loop._participant import Participant
from .._training import _entry
from .._training._record import Driver, RunState, StopCause


class Duty(enum.Enum):
    NONE = enum.auto()
    SAVE = enum.auto()
    """An operator waits for a checkpoint. After a pause or a finish, the peer stays connected until it has reported that."""
    REFRAIN = enum.auto()
    """The run has ended without this peer. Its files could replace better ones."""


class Saves:
    def __init__(self, peer: Participant) -> None:
        """After the join, which follows the rules for a program that has chosen its checkpoint itself."""
        self._peer: Participant = weakref.proxy(peer)
        self.duty = Duty.NONE
        self._disconnect: Callable[[], None] | None = None
        peer._loop.end_connection = self._after_training
        if peer.in_run:
            peer._role.set_driver(Driver.DIRECTORY)

    def after_step(self) -> None:
        if self._peer.in_run and self._peer.status.save_requested:
            self.duty = Duty.SAVE

    def _after_training(self, disconnect: Callable[[], None]) -> None:
        self._disconnect, peer = disconnect, self._peer
        if peer._role.record.state is RunState.PAUSED or peer.status.run_finished or peer.status.save_requested:
            self.duty = Duty.SAVE
        elif peer.status.left and self._has_missed_end():
            self.duty = Duty.REFRAIN
        if self.duty is not Duty.SAVE:
            self.close()

    def _has_missed_end(self) -> bool:
        """An island of several parts raises instead."""
        island, has_missed = self._peer.method._island, not self._has_left_on_purpose()
        if island is None:
            return has_missed
        return island.parts == 1 and bool(island.share_object(has_missed) if island.replicas > 1 else has_missed)

    def _has_left_on_purpose(self) -> bool:
        peer, communicator = self._peer, self._peer.method.communicator
        if peer._loop.stop_cause is StopCause.SIGNAL:
            return True
        return communicator is None or communicator.leave_requested or os.path.exists(os.environ.get("PCCL_LEAVE_FILE", ""))

    @contextlib.contextmanager
    def writing(self, flaw: str = "") -> Iterator[None]:
        """Around each checkpoint. `flaw` says why the run cannot continue from it."""
        try:
            yield
        except Exception as error:
            self.report(f"{type(error).__name__}: {error}")
            raise
        if not flaw or self.duty is Duty.SAVE:
            self.report(flaw)

    @contextlib.contextmanager
    def optional(self, clean_up: Callable[[], None] = lambda: None) -> Iterator[None]:
        """Around a checkpoint that only an operator has asked for. One of several processes would miss their barrier."""
        try:
            yield
        except Exception as error:
            if not self._peer.in_run or _entry.processes() > 1:
                raise
            clean_up()
            self.report(f"{type(error).__name__}: {error}")
            warnings.warn(f"the checkpoint that an operator has asked for was not written: {error}", RuntimeWarning, stacklevel=3)

    def report(self, failure: str = "") -> None:
        if self._peer.in_run or self._disconnect is not None:
            self._peer._role.library.note_saved(
                self._peer.status.inner_steps if self._peer._epochs else self._peer.steps, failure
            )
        if self.duty is Duty.SAVE:
            self.duty = Duty.NONE
        self.close()

    def close(self) -> None:
        disconnect, self._disconnect = self._disconnect, None
        if disconnect is not None:
            disconnect()


def warn_of_kept(path: object) -> None:
    warnings.warn(
        f"{path} is not replaced: the run has ended without this peer, which lacks its last model. Use another path to save it",
        stacklevel=3,
    )
