"""How a program's processes enter a run: by which communicator or island."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import torch
import torch.distributed as dist

from ..._communicator import Communicator
from .._base._torch_private import is_flat_fsdp
from .._island import Island


def processes() -> int:
    return dist.get_world_size() if dist.is_available() and dist.is_initialized() else 1


def way_in(model: Any, master: str | None, communicator: Communicator | None, island: Island | None) -> Communicator | Island:
    """The given communicator or island if it can be used, or else a new one with the same arguments."""
    if sum(given is not None for given in (master, communicator, island)) > 1:
        raise TypeError("invalid argument: more than one of master, communicator and island is given. Pass one of them")
    if island is not None:
        return Island(**island._arguments) if island._closed else island
    arguments = dict(communicator._arguments) if communicator is not None else {"address": master}
    # With groups or an island, the program has given each process a place of its own.
    if processes() > 1 and not arguments.pop("island", None) and not _uses_groups(arguments):
        arguments.pop("peer_group", None)
        return Island(arguments.pop("address"), mesh=_mesh_of(model), **arguments)
    if communicator is None:
        return Communicator(master)
    is_gone = communicator.closed and not communicator._closed_by_trainer
    return Communicator(**communicator._arguments) if is_gone else communicator


def _uses_groups(arguments: dict[str, Any]) -> bool:
    groups: list[Any] = [None] * processes()
    dist.all_gather_object(groups, arguments.get("peer_group", 0))
    return len(set(groups)) > 1


def _mesh_of(model: torch.nn.Module) -> Any:
    """The processes as (replicas, shards). None: each has another part of the model."""
    sharded: list[Any] = [parameter for parameter in model.parameters() if hasattr(parameter, "device_mesh")]
    if not sharded:
        wrapped: list[Any] = [module for module in model.modules() if is_flat_fsdp(module)]
        is_flat = any(module.sharding_strategy.name != "NO_SHARD" for module in wrapped)
        return None if is_flat else SimpleNamespace(ndim=2, mesh=torch.arange(processes(), device="cpu").reshape(-1, 1))
    mesh = sharded[0].device_mesh
    is_hybrid = mesh.ndim == 2 and all(one.device_mesh == mesh and one.placements[0].is_replicate() for one in sharded)
    return mesh if is_hybrid and mesh.size() == processes() else None
