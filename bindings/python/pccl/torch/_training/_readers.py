"""Finds the processes of one machine that read different batches of the data, which are called readers."""

from __future__ import annotations

from typing import TypeVar

import torch
import torch.distributed as dist

from .._base._groups import OTHER_PROCESSES, waiting_for
from .._base._torch_private import is_flat_fsdp, is_fsdp, ranks_of_fsdp
from .._island import Island

_Value = TypeVar("_Value")


class Readers:
    """The processes of a machine that read different batches. This base class is for a single process, which is the only
    reader."""

    def place(self) -> tuple[int, int]:
        """Returns this process's index among the machine's processes that read different batches, and the number of those."""
        return 0, 1

    def gather(self, own: _Value) -> list[_Value]:
        """Returns the value `own` of each process that reads its own batches, by index. All processes of an island must call
        it."""
        return [own]


class IslandReaders(Readers):
    """The processes of an island that read different batches: its replicas and the shards of FSDP.

    Other parts of a model, such as the stages of a pipeline, share a batch."""

    def __init__(self, island: Island, model: torch.nn.Module | None) -> None:
        self._island = island
        self._is_fsdp = model is not None and any(is_fsdp(one) or is_flat_fsdp(one) for one in model.modules())
        self._ranks = ranks_of_fsdp(model) if self._is_fsdp and island.replicas == 1 else []

    def place(self) -> tuple[int, int]:
        island = self._island
        if self._ranks:
            return self._ranks.index(dist.get_rank()), len(self._ranks)
        if self._is_fsdp:
            return island.replica * island.parts + island.part, island.replicas * island.parts
        return island.replica, island.replicas

    def gather(self, own: _Value) -> list[_Value]:
        island = self._island
        gathered = [(0, 0, own)] * dist.get_world_size()
        with waiting_for(OTHER_PROCESSES):
            dist.all_gather_object(gathered, (island.replica, island.part, own), group=island._all)
        if self._ranks:
            return [gathered[rank][2] for rank in self._ranks]
        return [value for _, part, value in sorted(gathered, key=lambda one: one[:2]) if self._is_fsdp or part == island.part]
