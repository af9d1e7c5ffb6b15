"""How a program's processes enter a run: by which communicator or island, and with which stream of data."""

from __future__ import annotations

import contextlib
import time
from types import SimpleNamespace
from typing import Any

import torch
import torch.distributed as dist

from .._communicator import Communicator
from .._errors import PCCLError
from ._island import Island
from ._torch_private import is_flat_fsdp

_STREAM_TAG = 2**63 - 1
_STREAM_WAIT_S = 5.0
_STREAMS_PER_STEP = 1009
"""Each master numbers its peers from 1. A peer that joins a resumed run must not get a number that a checkpoint has."""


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


def choose_stream(entry: Communicator | Island, step: int, saved: int | None) -> int:
    """A number that no other peer of the run has, the same in all processes of an island. `saved` is that of the checkpoint with
    which the run begins at `step`."""
    if isinstance(entry, Communicator):
        if saved is not None and _is_first_with(entry, saved):
            return saved
        return int.from_bytes(entry.peer_id().bytes[8:], "big") - 1 + step * _STREAMS_PER_STEP
    chosen = torch.zeros(1, dtype=torch.int64, device="cpu")
    if entry.communicator is not None and entry.part == 0:
        chosen += choose_stream(entry.communicator, step, saved)
    entry._settle(dist.all_reduce(chosen, group=entry._all, async_op=True))
    return int(chosen)


def _is_first_with(communicator: Communicator, stream: int) -> bool:
    """Several peers can resume from copies of one checkpoint. A silent member has not resumed, and may be its author."""
    members, word = communicator.members(), str(stream).encode()
    earlier = members.index(communicator.peer_id())
    posts = []
    for later in members[earlier + 1 :]:
        with contextlib.suppress(PCCLError):  # it has left already
            posts.append(communicator.post(later, word, tag=_STREAM_TAG, timeout=_STREAM_WAIT_S))
    end = time.monotonic() + _STREAM_WAIT_S
    messages = [communicator.receive(_STREAM_TAG, timeout=max(0.0, end - time.monotonic())) for _ in range(earlier)]
    for post in posts:
        post.wait()
    return all(message is not None and bytes(message.data) != word for message in messages)
