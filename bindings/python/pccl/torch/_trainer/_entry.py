"""Chooses the communicator or the island through which a program's processes enter a run."""

from __future__ import annotations

import sys
from types import SimpleNamespace
from typing import Any

import torch
import torch.distributed as dist

from ..._communicator import Communicator
from .._base._introspection import all_objects
from .._base._torch_private import is_flat_fsdp
from .._model._layouts._island import Island
from .._model._layouts._ownership import of_all, ownership_of, wrappers_in


def processes() -> int:
    return dist.get_world_size() if dist.is_available() and dist.is_initialized() else 1


def way_in(model: Any, master: str | None, communicator: Communicator | None, island: Island | None) -> Communicator | Island:
    """Returns the given communicator or island if it can be used, and otherwise a new one with the same arguments."""
    if sum(given is not None for given in (master, communicator, island)) > 1:
        raise TypeError("invalid argument: more than one of master, communicator and island is given. Pass one of them")
    if island is not None:
        return Island(**island._arguments) if island._closed else island
    arguments = dict(communicator._arguments) if communicator is not None else {"address": master}
    # Several processes form an island automatically, unless the program has assigned them peer groups or an island itself.
    if processes() > 1 and not arguments.pop("island", None) and not _uses_groups(arguments):
        arguments.pop("peer_group", None)
        return _island_of(model, arguments)
    if communicator is None:
        return Communicator(master)
    is_gone = communicator.closed and not communicator._closed_by_trainer
    return Communicator(**communicator._arguments) if is_gone else communicator


def _uses_groups(arguments: dict[str, Any]) -> bool:
    return len(set(of_all(arguments.get("peer_group", 0)))) > 1


def _stages_of(model: torch.nn.Module) -> tuple[int, ...]:
    """Returns the indices of the stages of torch.distributed.pipelining that run modules of this model.

    It searches all Python objects, because a module does not know its stage."""
    if (pipelining := sys.modules.get("torch.distributed.pipelining")) is None:
        return ()
    own = set(model.modules())
    base = pipelining.PipelineStage.__mro__[1]
    stages = [one for one in all_objects(lambda kind: type.__subclasscheck__(base, kind)) if hasattr(one, "stage_index")]
    return tuple(sorted({one.stage_index for one in stages if not own.isdisjoint(one.submod.modules())}))


def _island_of(model: torch.nn.Module, arguments: dict[str, Any]) -> Island:
    """Makes an island of all processes of torch.distributed, and infers from the model which are replicas and which are shards.

    Processes with unsharded tensors count as replicas only if nothing tells them apart. Without DDP, they must then prove it by
    making equal steps."""
    # Each process with tensors of its own is a shard, whatever else it shares.
    mesh: Any = None if ownership_of(model).own else _mesh_of(model)
    stages = _stages_of(model)
    doubts = False
    if isinstance(mesh, SimpleNamespace):
        wrappers = wrappers_in(model)
        group = tuple(dist.get_process_group_ranks(wrappers[0].process_group)) if wrappers else ()
        known = {name: one for name, one in model.named_parameters() if not torch.nn.parameter.is_lazy(one) and not one.is_meta}
        forms = of_all((stages, group, [(name, one.shape) for name, one in known.items()]))
        columns = sorted({tuple(rank for rank, other in enumerate(forms) if other == form) for form in forms})
        is_grid = len({len(column) for column in columns}) == 1
        mesh = SimpleNamespace(ndim=2, mesh=torch.tensor(columns, device="cpu").T) if is_grid else None
        doubts = is_grid and len(columns[0]) > 1 and not wrappers
    island = Island(arguments.pop("address"), mesh=mesh, **arguments)
    island._stage = stages
    island._doubts_replicas = doubts
    return island


def _mesh_of(model: torch.nn.Module) -> Any:
    """Returns the processes as a mesh of (replicas, shards), or None if each process holds a different part of the model."""
    sharded: list[Any] = [parameter for parameter in model.parameters() if hasattr(parameter, "device_mesh")]
    if not sharded:
        wrapped: list[Any] = [module for module in model.modules() if is_flat_fsdp(module)]
        is_flat = any(module.sharding_strategy.name != "NO_SHARD" for module in wrapped)
        return None if is_flat else SimpleNamespace(ndim=2, mesh=torch.arange(processes(), device="cpu").reshape(-1, 1))
    mesh = sharded[0].device_mesh
    is_hybrid = mesh.ndim == 2 and all(one.device_mesh == mesh and one.placements[0].is_replicate() for one in sharded)
    return mesh if is_hybrid and mesh.size() == processes() else None
