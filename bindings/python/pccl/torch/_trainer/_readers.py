"""Finds the processes of one machine that read different batches of the data, which are called readers."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeVar

import torch
import torch.distributed as dist

from .._base._groups import OTHER_PROCESSES, waiting_for
from .._base._torch_private import is_flat_fsdp, is_fsdp, ranks_of_fsdp
from .._model._layouts._island import Island
from .._model._layouts._ownership import wrappers_in

_Value = TypeVar("_Value")


class Readers:
    """The processes of a machine that read different batches. This base class is for a single process, which is the only
    reader."""

    is_first = True
    """Whether this is the first of all processes of the machine."""

    def of_first(self, make: Callable[[], _Value]) -> _Value:
        """Returns what `make` returns in the machine's first process. All processes of an island must call it."""
        return make()

    def place(self) -> tuple[int, int]:
        """Returns this process's index among the machine's processes that read different batches, and the number of those."""
        return 0, 1

    def gather(self, own: _Value) -> list[_Value]:
        """Returns the value `own` of each process that reads its own batches, by index. All processes of an island must call
        it."""
        return [own]


class IslandReaders(Readers):
    """The processes of an island that read different batches: those among which FSDP or DDP averages, in each replica.

    Other parts of a model, such as the stages of a pipeline and the shards of a tensor-parallel layer, share a batch."""

    def __init__(self, island: Island, model: torch.nn.Module | None) -> None:
        self._island = island
        grid = island._grid
        wrappers = wrappers_in(model)
        if model is not None and any(map(is_flat_fsdp, model.modules())):
            ranks = grid[island.replica]
        elif model is not None and any(map(is_fsdp, model.modules())):
            ranks = ranks_of_fsdp(model)
        else:
            ranks = dist.get_process_group_ranks(wrappers[0].process_group) if wrappers else []
        ranks = ranks or [dist.get_rank()]
        if set(ranks) <= set(grid[island.replica]):
            ranks = [row[grid[island.replica].index(rank)] for row in grid for rank in ranks]
        self._ranks = ranks
        self.is_first = dist.get_rank() == 0

    def of_first(self, make: Callable[[], _Value]) -> _Value:
        value: list[Any] = [make() if self.is_first else None]
        with waiting_for(OTHER_PROCESSES):
            dist.broadcast_object_list(value, 0, group=self._island._all, device=torch.device("cpu"))
        result: _Value = value[0]
        return result

    def place(self) -> tuple[int, int]:
        return self._ranks.index(dist.get_rank()), len(self._ranks)

    def gather(self, own: _Value) -> list[_Value]:
        gathered = [own] * dist.get_world_size()
        with waiting_for(OTHER_PROCESSES):
            dist.all_gather_object(gathered, own, group=self._island._all)
        return [gathered[rank] for rank in self._ranks]
