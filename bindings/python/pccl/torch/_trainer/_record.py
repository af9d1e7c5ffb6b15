"""Defines the record of a run, and the facts about a program's loop from which the C++ trainer makes that record."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any, NamedTuple

from ..._pccl import Driver as Driver
from ..._pccl import LoadedRecord, Setup
from ..._pccl import Phase as Phase
from ..._pccl import RunState as RunState
from ..._pccl import StopCause as StopCause
from ..._pccl import WeightUnit as WeightUnit


@dataclass(frozen=True)
class RunRecord:
    """The identity and progress of a run, as in src/base/lineage.h. All fields are 0 for a state that has never been in a run."""

    lineage: int
    """The run's id, which all states of one run share."""
    name: int
    """A hash of the training's name, or 0 if it has no name."""
    length: int
    """The run's length in inner steps, or 0 if it is not known."""
    outer_step: int
    step: int
    state: RunState
    rollbacks: int = 0
    """How often an operator has rolled the run back before this state. Earlier releases do not store it."""

    def as_setup(self) -> Setup:
        """Returns the `Setup` that tells a trainer the name, length, run state and number of roll-backs of its loaded
        checkpoint."""
        return Setup(record=LoadedRecord(name=self.name, length=self.length, state=self.state, rollbacks=self.rollbacks))


@dataclass(frozen=True, order=True)
class Position:
    """How far a peer's training has come. A position with more training compares as greater.

    Outer steps are not compared, because AutoDiLoCo makes them by the clock."""

    model: int
    """The steps or samples that the outer (averaged) model contains. It does not grow while a peer makes steps outside the
    run."""
    count: int
    """The progress in the C++ trainer's unit: samples if the peers share their epochs, and otherwise steps."""
    step: int = field(default=0, compare=False)
    epoch: int = field(default=0, compare=False)
    is_open: bool = field(default=False, compare=False)
    """Whether the saved state still lacks the effects of the code that follows this epoch's batches, such as a validation."""


class Outcome(NamedTuple):
    """What the end of the training means for a program's checkpoints, as in src/train/core/trainer_interface.h."""

    model: str
    """The standing of this peer's model: "open" if the run can continue from it, "final" if the run has finished with it, and
    "behind" if the run has continued or ended without this peer."""
    owes_save: bool
    """Whether an operator waits for this peer to save a checkpoint."""


@dataclass(frozen=True)
class RunFacts:
    """The state of the run as this process knows it. `RunFacts` in src/train/core/trainer_interface.h describes the fields."""

    record: RunRecord
    outcome: Outcome
    is_stopped: bool
    founding: int = 0
    has_trainers: bool = True
    is_finished: bool = False
    rollbacks: int = 0
    cut: str = ""

    @classmethod
    def of(cls, fields: dict[str, Any]) -> RunFacts:
        """Builds the facts from the dictionary that the C++ trainer returns."""
        nested: dict[str, Any] = {"record": RunRecord(**fields["record"]), "outcome": Outcome(**fields["outcome"])}
        return cls(**fields | nested)
