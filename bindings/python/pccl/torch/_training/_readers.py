"""The processes of one machine that read different batches of the data."""

from __future__ import annotations

from typing import TypeVar

import torch
import torch.distributed as dist

from .._base._groups import OTHER_PROCESSES, waiting_for
from .._base._torch_private import is_flat_fsdp, is_fsdp, ranks_of_fsdp
from .._island import Island

_Value = TypeVar("_Value")


class Readers:
    """A process without an island is the only reader of its machine."""

    def place(self) -> tuple[int, int]:
        """Returns this process's number among the readers, and their count."""
        return 0, 1

    def gather(self, own: _Value) -> list[_Value]:
        """Returns the value of each reader, ordered by their numbers. All processes of an island must call it."""
        return [own]


class IslandReaders(Readers):
    """Replicas and the shards of FSDP read different batches. Other parts, such as the stages of a pipeline, share a batch."""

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
