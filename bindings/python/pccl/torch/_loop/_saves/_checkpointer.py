"""Defines the hooks through which a training loop saves its checkpoints and closes its connection."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple

from ..._trainer._record import Driver
from ..._trainer._status import TrainerStatus


class Ending(NamedTuple):
    """Describes to `Checkpointer.end` how the training loop ends."""

    is_orderly: bool
    """Whether the loop ends through `finish`, as opposed to an abrupt departure through `leave`."""
    is_shorter: bool
    """Whether this program is configured to train for less long than its run or another member."""
    close: Callable[[], None]
    """Disconnects this peer from the run."""


class Checkpointer:
    """The hooks that a `Loop` calls for checkpoints. This base class saves nothing, and leaves that to the user's program."""

    driver = Driver.PARTICIPANT

    def resume(self, data_hash: int, again: bool = False) -> None:
        """Loads the latest checkpoint, before the peer joins.

        `data_hash` identifies the data set, or is 0. `again` asks for a new load, because the directory has turned out to hold a
        later state."""

    def look_for_end(self) -> None:
        """Adopts the saved final model if the run turns out to have finished already. It is called right after the join."""

    def begin(self, received: dict[str, Any], has_state: bool) -> None:
        """Starts the periodic saves, once the peer has joined and restored its state.

        `received` is the program state that a member has sent, by name. `has_state` is true if this peer has loaded a
        checkpoint."""

    def note_weights(self) -> None:
        """Notes that the model now holds the trained weights, so that a later swap, as for an evaluation, can be detected."""

    def before_update(self) -> None:
        """Is called when the loop has entered the phase UPDATING, just before the model or the optimizers change."""

    def after_step(self, status: TrainerStatus) -> None:
        """Saves a checkpoint if one is due. The model, the optimizers and the schedulers are all at the same step here."""

    def before_validation(self) -> None:
        """Is called before a validation, in which the program can change its state in ways that no checkpoint must contain."""

    def before_repetition(self) -> None:
        """Is called before the program runs the loop body of a completed epoch again, to make up for a missed validation."""

    def end(self, ending: Ending) -> None:
        """Writes the last checkpoint, if there is one to write, and disconnects through `ending.close`."""
        ending.close()
