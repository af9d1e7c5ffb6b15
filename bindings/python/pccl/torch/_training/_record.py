"""The record of a run, and the facts about a program's loop from which the library makes it."""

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
    """As in src/base/lineage.h. All fields are 0 for a state that no run has had."""

    lineage: int
    name: int
    """A hash of the training's name. 0: it has none."""
    length: int
    outer_step: int
    step: int
    state: RunState
    rollbacks: int = 0
    """How often an operator has rolled the run back before this state. Earlier releases do not store it."""

    def as_setup(self) -> Setup:
        """Tells a trainer that its loaded state has this name, length, state and number of roll-backs."""
        return Setup(record=LoadedRecord(name=self.name, length=self.length, state=self.state, rollbacks=self.rollbacks))


@dataclass(frozen=True, order=True)
class Position:
    """A further one is greater. Outer steps cannot decide that: AutoDiLoCo makes them by the clock."""

    model: int
    """The count that the outer model contains. It stays while a peer makes steps outside the run."""
    count: int
    """As the library counts: samples in shared epochs, and otherwise steps."""
    step: int = field(default=0, compare=False)
    epoch: int = field(default=0, compare=False)
    is_open: bool = field(default=False, compare=False)
    """The program's parts lack the effects of its code after the batches of that epoch."""


class Outcome(NamedTuple):
    """As in src/train/trainer_interface.h. `model` is "open", "final" or "behind"."""

    model: str
    owes_save: bool


@dataclass(frozen=True)
class RunFacts:
    """The state of the run as this process knows it. `RunFacts` in src/train/trainer_interface.h describes the fields."""

    record: RunRecord
    outcome: Outcome
    is_stopped: bool
    founding: int = 0
    has_trainers: bool = True
    is_finished: bool = False
    rollbacks: int = 0
    cut: str = ""
    is_closed: bool = False
    """This process's trainer in the library is closed."""
    is_recut: bool = False
    """This machine's own shards are not the run's parts."""

    @classmethod
    def of(cls, fields: dict[str, Any], **more: Any) -> RunFacts:
        """Takes the library's fields."""
        nested: dict[str, Any] = {"record": RunRecord(**fields["record"]), "outcome": Outcome(**fields["outcome"])}
        return cls(**fields | more | nested)
