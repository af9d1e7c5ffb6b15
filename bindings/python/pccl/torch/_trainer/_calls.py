"""Declares the calls of the C++ trainer that the layers above may make, in groups by their purpose.

A part asks for the group that it needs. No group leads to the model or to any other object."""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

import torch

from ..._pccl import OuterCopy, Setup, StepReport
from .._base._unfinished import end_without_export
from .._model._layouts._island import Island
from .._model._layouts._transfer import Allocator, State
from .._model._model import Additions, Mirror
from .._model._program_state import Record
from ._record import Phase, RunFacts
from ._status import TrainerStatus

Taken = tuple[list[tuple[int, int]], list[tuple[int, int]], int, int, int, int, float]
"""The result of a request for samples: the ranges (first, count) of sample indices that the program has taken, the ranges that
will probably follow, the run's count of samples, the id of its shuffle algorithm, the batches of the next step (the status's
`accumulation`), the most samples for which a member has asked, and the status's `epoch`."""


class RunCalls(Protocol):
    """Passes facts to the C++ trainer, and reads the state of the run. Its header trainer_interface.h describes the fields."""

    def set_up(self, setup: Setup) -> None: ...

    def report(self, report: StepReport) -> None: ...

    @property
    def run(self) -> RunFacts: ...

    @property
    def status(self) -> TrainerStatus: ...

    @property
    def phase(self) -> Phase: ...

    @property
    def is_closed(self) -> bool: ...


class LoopCalls(RunCalls, Protocol):
    """Adds the calls that a training loop makes between its steps."""

    def introduction(self) -> tuple[Record, int]: ...

    def synchronize(self, limit: float | None) -> TrainerStatus: ...

    def take_samples(self, epoch: int, most: int, ahead: int, waits: bool = False) -> Taken: ...

    def take_shards(self, count: int, key: int, wanted: int) -> tuple[list[tuple[int, int]], bool]: ...

    def await_shards(self, count: int, key: int, wanted: int, returns_samples: bool) -> None: ...

    def can_return_from(self, error: BaseException) -> bool: ...


class EndCalls(RunCalls, Protocol):
    """Adds the calls with which saved checkpoints decide about the end of a run."""

    def take_final_model(self, count: int) -> None: ...

    def confirm_end(self) -> bool: ...

    def note_other_end(self) -> None: ...


class TensorCalls(Protocol):
    """Tells the C++ trainer about the program's tensors."""

    @property
    def phase(self) -> Phase: ...

    def include(self, additions: Additions) -> None: ...

    def carry(self, find: Callable[[], dict[str, torch.Tensor]]) -> None: ...

    def fetch(self, look: bool = True) -> None: ...

    def relocate(self, mirror: Mirror) -> None: ...


class StateCalls(Protocol):
    """Copies the outer state out of the C++ trainer and into it."""

    def set_up(self, setup: Setup) -> None: ...

    def is_due(self) -> bool: ...

    def snapshot(self, room: Allocator, wants: Callable[[str], bool] = ...) -> None: ...

    def begin_snapshot(self, room: Allocator, wants: Callable[[str], bool]) -> OuterCopy | None: ...

    def set_departure_room(self, room: Allocator) -> None: ...

    def load_snapshot(self, state: State, is_resharded: bool, names: list[str] | None) -> None: ...

    def load_steps(self, outer_steps: int, inner_steps: int) -> None: ...


def can_continue(calls: RunCalls) -> bool:
    """Returns whether a restart can continue the run that this peer has left."""
    return calls.run.outcome.model == "open"


def end_if_left(calls: RunCalls, island: Island | None = None) -> None:
    """Raises `Unfinished` if this peer has left its run without the final model.

    It first waits for the other processes of `island`, which can still be saving, because a launcher ends all of them when the
    first one fails."""
    if calls.status.left and not calls.status.run_finished:
        if island is not None:
            island._await_others()
        end_without_export(can_continue(calls))
