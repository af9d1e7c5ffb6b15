"""Decides which checkpoints a framework must write and must not write, and reports them to the run."""

from __future__ import annotations

import contextlib
import warnings
import weakref
from collections.abc import Callable, Iterator

from .._loop._loop_state import Keeper, Loop
from .._training import _entry
from .._training._record import Driver
from .._training._status import TrainerStatus
from ._tally import Tally


class Saves(Keeper):
    def __init__(self, loop: Loop) -> None:
        """After the join, which follows the rules for a program that has chosen its checkpoint itself."""
        self._loop: Loop = weakref.proxy(loop)
        self.is_owed = False
        """An operator waits for a checkpoint. After a pause or a finish, the peer stays connected until it has reported that."""
        self.is_behind = False
        """The run has ended without this peer. Its files could replace better ones."""
        self._disconnect: Callable[[], None] | None = None
        self.tally: Tally | None = None
        loop.keeper = self
        if loop.in_run:
            loop.role.set_driver(Driver.DIRECTORY)

    def after_step(self, status: TrainerStatus) -> None:
        self.is_owed |= self._loop.method.status.save_requested
        if self.tally:
            self.tally.note_step(self._loop)

    def save_if_due(self, *kinds: str) -> None:
        """The framework can write these kinds of `ClockSaves` now."""

    def end(self, loop: Loop, is_orderly: bool) -> None:
        if not is_orderly:
            return loop.close(is_orderly)
        loop.stop()
        self._disconnect, outcome, island = loop.close, loop.role.outcome, loop.method._island
        self.is_behind = outcome.model == "behind" and not outcome.owes_save and not (island and island.parts > 1)
        self.is_owed = (self.is_owed or outcome.owes_save) and not self.is_behind
        if not self.is_owed:
            self.close()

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
            if not self._loop.in_run or _entry.processes() > 1:
                raise
            clean_up()
            self.report(f"{type(error).__name__}: {error}")
            warnings.warn(f"the checkpoint that an operator has asked for was not written: {error}", RuntimeWarning, stacklevel=3)

    def report(self, failure: str = "") -> None:
        if self._loop.in_run or self._disconnect is not None:
            self._loop.role.library.note_saved(self._loop.method.status.inner_steps, failure)
        self.is_owed = False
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
