"""Defines the components of a `Loop`, and the values that it exchanges with a framework's callback. No field is reassigned."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple, Protocol

from .._model._program_state import Attached
from .._model._schedules._schedule_pace import Pacer
from .._model._schedules._schedule_part import Schedules
from .._trainer._traits import Traits
from ._data_place import DataPlace
from ._shared_epochs import SharedEpochs


class Parts(NamedTuple):
    """The parts of a training loop that a framework's steps need too."""

    traits: Traits
    optimizers: list[Any]
    schedulers: list[Any]
    data: DataPlace
    shared: SharedEpochs | None


class Best(Protocol):
    """The interface to a framework's best validation metric, its early-stopping counter and its best weights."""

    lacking: dict[str, float]
    """The run's best metrics for which this peer has not received the weights. The peer's checkpoints store these metrics."""

    def offer(self) -> Attached: ...

    def take(self, offered: Attached) -> None: ...


@dataclass(frozen=True)
class Stepping:
    """Describes how a framework such as Lightning or Transformers makes its steps. Its callback fills this in before the join."""

    make_pacer: Callable[[list[Any], list[Any]], Pacer]
    """Creates the `Pacer`, which keeps the schedulers at the run's step, from the participant's optimizers and schedulers."""
    accumulation: int
    obstacle: str | None = None
    """The reason why the run must not divide the framework's gradient accumulation among its machines, or None if it can."""
    fewest_batches: int = 1
    """The smallest number of batches that a step can have when the run divides the accumulation."""
    clipping_remedy: str = ""
    """The advice that is logged for a program that clips gradients with its own code. It says what to do instead."""
    estimates_length: bool = False
    """Whether the run's length is only a lower bound, which the framework or another member can raise later."""
    validation_interval: float = 0.0
    """The number of epochs between two validations that choose a best model. It is 0 unless the program schedules its validations
    by steps or batches."""
    stops: Sequence[int] = ()
    """The intervals, in steps, at which the framework evaluates and saves."""
    redraws: bool = False
    """Whether the framework resumes by drawing the epoch's earlier batches again, and restores the random state only then."""
    schedulers: Callable[[], list[Any]] | None = None
    """Returns the framework's learning rate schedulers that were not passed to the participant."""
    counters: Callable[[int], dict[str, Any]] | None = None
    """Returns the framework's progress counters, which newcomers receive. Its argument is the step that the schedulers are at."""
    best: Best | None = None
    validates_at_join: bool = False
    """Whether the framework can end an epoch without having had a batch. A newcomer then takes part in a validation that the
    members have yet to make."""


class Joined(NamedTuple):
    """The results of a join that a framework's callback needs."""

    scheduled_at: int
    """The step at which the learning rate schedulers are after the join."""
    received: dict[str, Any]
    """The program state that a member has sent to this peer, such as its schedulers and counters, by name."""
    schedules: Schedules
    was_finished_by_order: bool
    """Whether an operator's command has finished the loaded run, and the program does not ask for a longer one now."""
