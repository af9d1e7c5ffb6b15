"""What a `Loop` is made of, and what it exchanges with a framework's callback. None of these values changes."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple, Protocol

from .._state._program_state import Attached
from .._state._schedule_pace import Pacer
from .._state._schedule_part import Schedules
from .._trainer import Trainer
from ._data_place import DataPlace
from ._final_model import FinalModel
from ._registered import Registered
from ._shared_epochs import SharedEpochs


class Parts(NamedTuple):
    method: Trainer
    optimizers: list[Any]
    schedulers: list[Any]
    data: DataPlace
    shared: SharedEpochs | None
    registered: Registered
    final_model: FinalModel


class Best(Protocol):
    """A framework's best metric, its patience and its best weights."""

    lacking: dict[str, float]
    """The run's best metrics whose weights this peer has not received. Its checkpoints keep them."""

    def offer(self) -> Attached: ...

    def take(self, offered: Attached) -> None: ...


@dataclass(frozen=True)
class Stepping:
    """How a framework makes its steps."""

    make_pacer: Callable[[list[Any], list[Any]], Pacer]
    """Gets the participant's optimizers and schedulers."""
    accumulation: int
    obstacle: str | None = None
    """Why the run must not divide that number."""
    fewest_batches: int = 1
    """A divided step needs at least this many."""
    clipping_remedy: str = ""
    """Tells a program that clips by its own code what to do instead."""
    estimates_length: bool = False
    """The run's length is a lower bound, which the framework or another member can raise."""
    validation_interval: float = 0.0
    """The epochs between two validations that choose a best model, if the program counts steps or batches for them."""
    stops: Sequence[int] = ()
    """The intervals at which it evaluates and saves."""
    redraws: bool = False
    """To resume, it draws the epoch's earlier batches again, and restores the random numbers only then."""
    schedulers: Callable[[], list[Any]] | None = None
    """Those that the participant does not have."""
    counters: Callable[[int], dict[str, Any]] | None = None
    """For newcomers. It gets the step that the schedulers have."""
    best: Best | None = None
    validates_at_join: bool = False
    """It can end an epoch without a batch, so it takes part in a validation that the members have yet to make."""


class Joined(NamedTuple):
    scheduled_at: int
    """The step that the schedulers have after the join."""
    received: dict[str, Any]
    """The parts of a member's record."""
    schedules: Schedules
    was_finished_by_order: bool
    """An operator has finished the loaded run, and the program asks for no greater length."""
