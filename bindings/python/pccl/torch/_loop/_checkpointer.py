"""The part of a loop that saves its checkpoints and ends its connection."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple

from .._training._record import Driver
from .._training._status import TrainerStatus


class Ending(NamedTuple):
    is_orderly: bool
    is_shorter: bool
    """The program's length is below that of its run or of a member."""
    close: Callable[[], None]


class Checkpointer:
    """With this base class, the program saves."""

    driver = Driver.PARTICIPANT

    def resume(self, data_hash: int, again: bool = False) -> None:
        """Before the join."""

    def look_for_end(self) -> None:
        """After the join: takes the final model of a run that has finished."""

    def begin(self, received: dict[str, Any], has_state: bool) -> None:
        """After the restore. `received` has the parts of a member's record."""

    def note_weights(self) -> None:
        """The model has the trained weights."""

    def before_update(self) -> None:
        """The loop's phase has changed, and the parts have not."""

    def after_step(self, status: TrainerStatus) -> None:
        """All parts are at one step."""

    def before_validation(self) -> None:
        """The program can now change its parts in ways that no checkpoint must have."""

    def before_repetition(self) -> None:
        """The program will run the body of a completed epoch again."""

    def end(self, ending: Ending) -> None:
        ending.close()
