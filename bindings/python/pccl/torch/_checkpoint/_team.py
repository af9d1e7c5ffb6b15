"""Coordinates the processes that write one checkpoint together.

They are the processes of an island, all processes of torch.distributed with the method `Local`, or a single process."""

from __future__ import annotations

import hashlib
from collections.abc import Callable
from typing import Any

import torch
import torch.distributed as dist

from .._base._groups import OTHER_PROCESSES, host_group, waiting_for
from .._model._layouts._island import Island, IslandError
from .._model._layouts._ownership import Ownership, ownership_of
from .._model._model import _tensors_of
from .._trainer import _entry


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
        ownership = ownership_of(module) if self.size > 1 else Ownership()
        self.ownership = ownership
        self.parts = 1
        """The number of shards of the model. The processes with the lowest `parts` ranks form the first replica."""
        if self._island:
            self.rank = self._island.replica * self._island.parts + self._island.part
            self.parts = self._island.parts
        elif self.size > 1:
            self.parts = self.size if _distributed(module) or ownership.own or _entry._mesh_of(module) is None else 1
        forms = self.each(lambda: self._forms(module, ownership))
        self.has_stages = any(one.keys() != forms[0].keys() for one in forms)
        """Whether the processes hold different parameters, as the stages of a pipeline do."""
        is_partial = self.parts == 1 and any(one.to_local().shape != one.shape for one in _distributed(module))
        known: dict[str, Any] = {}
        clashes = [name for one in forms for name, form in one.items() if known.setdefault(name, form) != form]
        if is_partial or clashes or (self.has_stages and self.parts == 1):
            raise ValueError(
                "invalid argument: checkpoint_dir cannot put this model together, because its processes have no copies or "
                f"DTensors of '{min(clashes or known)}'. Use DDP or FSDP2 (fully_shard), give the stages of a pipeline different "
                "names, or save `state_dict` in each process"
            )

    def _forms(self, module: torch.nn.Module, ownership: Ownership) -> dict[str, Any]:
        """Returns a description of each parameter, which must be equal in all processes that have a parameter of that name."""
        parameters = {one.name: one.tensor for one in _tensors_of(module) if one.kind != "buffer"}
        shared = [name for name in parameters if name not in ownership.loose]
        stage = hashlib.sha256(repr((self._island and self._island._stage, shared)).encode()).hexdigest()

        def form(name: str, tensor: Any) -> Any:
            if hasattr(tensor, "to_local"):
                # Within one replica, a mesh with other ranks belongs to another stage.
                return stage, list(tensor.shape), tensor.device_mesh.mesh.tolist() if self.parts == self.size else None
            # Without DDP or DTensors, nothing says how the shards of a plain tensor fit together.
            part = None if ownership.is_divided else self.rank % self.parts
            return stage, list(tensor.shape[name in ownership.own :]), part

        return {name: form(name, tensor) for name, tensor in parameters.items()}

    @property
    def is_first_replica(self) -> bool:
        return self.rank < self.parts


def _distributed(module: torch.nn.Module) -> list[Any]:
    return [one for one in module.parameters() if hasattr(one, "to_local")]
