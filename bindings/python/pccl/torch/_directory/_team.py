"""Coordinates the processes that write one checkpoint together.

They are the processes of an island, all processes of torch.distributed with the method `Local`, or a single process."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import torch
import torch.distributed as dist

from .._base._groups import OTHER_PROCESSES, host_group, waiting_for
from .._island import Island, IslandError
from .._training import _entry


class Processes:
    """Runs collectives on the host among the processes that write one checkpoint together."""

    def __init__(self, size: int, island: Island | None = None) -> None:
        self.size = size
        self.rank = dist.get_rank() if size > 1 else 0
        self._island = island
        # Checkpoints get their own process group, because the threads of the C++ trainer use the island's groups.
        self._group = host_group() if size > 1 else None

    def each(self, work: Callable[[], Any], waits_for: str = OTHER_PROCESSES) -> list[Any]:
        """Calls `work` in every process, and returns all results by rank. If it raises in one process, all processes raise."""
        if self._group is None:
            return [work()]
        outcomes: list[Any] = [None] * self.size

        def gather(result: Any, failure: str) -> None:
            with waiting_for(waits_for, self._island.communicator if self._island else None):
                dist.all_gather_object(outcomes, (self.rank, result, failure), group=self._group)

        try:
            result = work()
        except Exception as error:
            gather(None, f"{type(error).__name__}: {error}")
            raise
        gather(result, "")
        for rank, _, failure in outcomes:
            if failure:
                raise IslandError(f"process {rank} of this island cannot use its checkpoints: {failure}")
        return [result for _, result, _ in sorted(outcomes)]

    def first(self, work: Callable[[], Any]) -> Any:
        """Calls `work` only in rank 0, and returns its result in every process."""
        return self.each(work if self.rank == 0 else lambda: None, "the first process, which reads or writes a checkpoint")[0]

    def least(self, *values: int) -> list[int]:
        """Returns the minimum of each value over all processes."""
        if self._group is None:
            return list(values)
        tensor = torch.tensor(values, dtype=torch.int64, device="cpu")
        work: Any = dist.all_reduce(tensor, op=dist.ReduceOp.MIN, group=self._group, async_op=True)
        self._island._settle(work) if self._island else work.wait()
        return tensor.tolist()


class Team(Processes):
    """The processes that write one checkpoint together, and the division of the model among them into shards and replicas."""

    def __init__(self, module: torch.nn.Module, entry: object) -> None:
        island = entry if isinstance(entry, Island) else None
        super().__init__(_entry.processes() if island or entry is None else 1, island)
        is_sharded = bool(_distributed(module))
        self.parts = 1
        """The number of shards of the model. The processes with the lowest `parts` ranks form the first replica."""
        if self._island:
            self.rank = self._island.replica * self._island.parts + self._island.part
            self.parts = self._island.parts
        elif self.size > 1:
            self.parts = self.size if is_sharded or _entry._mesh_of(module) is None else 1
        forms = self.each(lambda: [(name, list(one.shape)) for name, one in module.named_parameters()])
        is_partial = self.parts == 1 and any(one.to_local().shape != one.shape for one in _distributed(module))
        if (self.parts > 1 and not is_sharded) or is_partial or any(one != forms[0] for one in forms):
            raise ValueError(
                "invalid argument: checkpoint_dir cannot put this model together, because its processes are not one island with "
                "copies or DTensors of the same parameters. Use DDP or FSDP2 (fully_shard), or save `state_dict` in each process"
            )

    @property
    def is_first_replica(self) -> bool:
        return self.rank < self.parts


def _distributed(module: torch.nn.Module) -> list[Any]:
    return [one for one in module.parameters() if hasattr(one, "to_local")]
