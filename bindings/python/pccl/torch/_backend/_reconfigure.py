"""Continues a program of torch.distributed with other processes."""

from __future__ import annotations

import contextlib
import datetime
import hashlib
import time
from collections.abc import Callable, Sequence
from typing import Any

import torch.distributed as dist

from ..._arguments import seconds
from .._base._torch_private import default_group, group_tables, reconfigure_group, require_reconfigure
from ._succession import LOSS_SECONDS, Succession, backend_of, close, give_signs, store_of

_ATTEMPTS = 3
"""How often `reconfigure` tries to form a group with the same members."""


def _backend(group: dist.ProcessGroup) -> Any:
    backend = backend_of(group)
    if not hasattr(backend, "survivors"):
        raise TypeError('invalid argument: group was not made with "pccl". Pass one that was')
    return backend


def survivors(group: dist.ProcessGroup | None = None) -> list[int]:
    """The ranks of a process group that have not been lost. None: the default group. If the group's master is lost, this takes up to 10 s."""
    group = group or default_group()
    backend = _backend(group)
    ranks, membership = list(backend.survivors()), backend.membership()
    if membership is None or not membership.why_cut_off():
        return ranks
    limit = backend.options._timeout.total_seconds()
    alive = Succession(store_of(group), membership, group.size(), backend.handle(), limit).proposal(0)
    return [rank for rank in range(group.size()) if membership.handle_of(rank) in alive]


def reconfigure_handle(group: dist.ProcessGroup | None = None) -> str:
    """Names this process in `reconfigure`."""
    return str(_backend(group or default_group()).handle())


def reconfigure(
    group: dist.ProcessGroup | None = None,
    *,
    handles: Sequence[str] | None = None,
    uuid: int | None = None,
    timeout: float | None = None,
) -> dist.ProcessGroup:
    """Gives the default process group other members, after a loss or to admit processes. All of the new members make this call.

    Without `handles`, the members are the survivors of the group, in their order. To admit processes, to merge groups or to divide one, pass the
    `reconfigure_handle` of each member, in the order of the new ranks, and a `uuid` that was not used before. The processes need a common store
    that outlives the lost ones.

    Without `handles`, at most one group continues. A process that the others have left out, for example after a pause, gets a DistBackendError.

    The group keeps its identity, and so do models that were wrapped with it. But wrap a model again after a failed backward pass, because DDP
    can divide one more gradient by the old world size. Returns the group.
    """
    require_reconfigure()
    group = group or default_group()
    backend = _backend(group)
    limit = seconds(timeout)
    limit = backend.options._timeout.total_seconds() if limit is None else limit
    deadline = time.monotonic() + limit
    membership = backend.membership()  # held until the end: the others learn from the old group who survived
    store, own = store_of(group), backend.handle()
    if handles is not None:  # a process that has left the group can be among them
        members = list(handles)
        _form(group, members, _number(members) if uuid is None else uuid, deadline)
        if membership is not None:
            close(store, membership, members)
        if group is dist.group.WORLD:  # PyTorch names new groups by this count, and the members can have different ones
            group_tables().group_count = _number([*members, str(uuid)]) >> 16
        return group
    if membership is None:  # a group of one
        _form(group, [own], _number([own, str(time.monotonic_ns())]), deadline)
        return group
    signs = give_signs()
    signs.reconfiguring[own] = store
    succession = Succession(store, membership, group.size(), own, limit)
    try:
        if not succession.is_last(0):
            _continue(group, succession, deadline, store, membership)
            return group
    except (dist.DistNetworkError, dist.DistStoreError) as error:
        if not succession.is_last(LOSS_SECONDS):
            raise dist.DistBackendError(
                f"reconfigure failed: the survivors cannot agree on one group, because the store is lost ({str(error).splitlines()[0]}). "
                "Restart all ranks. To survive the loss of any rank, run the store on a machine without ranks"
            ) from error
    finally:
        signs.reconfiguring.pop(own, None)
    _form(group, [own], _number([succession.name]), deadline)
    return group


def _continue(group: dist.ProcessGroup, succession: Succession, deadline: float, store: Any, membership: Any) -> None:
    """Forms the successors of a group, until one formation succeeds."""
    sizes: list[int] = []
    while True:
        succession.advance()
        if succession.name in give_signs().attempted:  # a later call continues with its successor
            continue
        give_signs().attempted.add(succession.name)
        sizes.append(len(succession.members))
        # A master makes a collective fail at all survivors or at none. Without it, the survivors must compare.
        failure = membership.first_failure if membership.why_cut_off() else 0
        key = f"pccl/first failure/{succession.name}"
        if failure and int(store.compare_set(key, "", str(failure))) != failure:
            store.set(f"{key}/differs", "1")
        try:
            _form(group, succession.members, _number([succession.name]), deadline, succession.hopeless)
        except dist.DistBackendError:
            succession.mark("failed")
            if time.monotonic() >= deadline or sizes.count(sizes[-1]) == _ATTEMPTS:
                raise
            continue
        with contextlib.suppress(dist.DistNetworkError):  # the group works without the store
            if formed := _backend(group).membership():
                formed.name = succession.name
                succession.mark("formed")
            if failure and store.check([f"{key}/differs"]):
                raise dist.DistBackendError(
                    "pccl: the master of the process group was lost during a collective that succeeded at some survivors and failed at others, "
                    "so they would repeat different calls. The group works again: catch this error, and broadcast the step and the model from rank 0"
                )
        return


def _number(handles: list[str]) -> int:
    return int.from_bytes(hashlib.sha256("".join(handles).encode()).digest()[:7], "big")


def _left(deadline: float) -> datetime.timedelta:
    return datetime.timedelta(seconds=max(deadline - time.monotonic(), 0.001))


def _form(group: dist.ProcessGroup, handles: list[str], uuid: int, deadline: float, hopeless: Callable[[], bool] | None = None) -> None:
    """Gives `group` the processes with these handles before the deadline. `uuid` identifies the attempt. The attempt fails as soon as
    `hopeless` returns True."""
    backend = _backend(group)
    old = backend.membership()
    before = [old.handle_of(rank) for rank in range(group.size())] if old else [backend.handle()]
    backend.options.give_up_when(hopeless)
    try:
        reconfigure_group(group, uuid, handles, _left(deadline))
    finally:
        backend.options.give_up_when(None)
    _renumber(group, {rank: handles.index(handle) for rank, handle in enumerate(before) if handle in handles})


def _renumber(group: dist.ProcessGroup, new: dict[int, int]) -> None:
    """Updates PyTorch's tables from ranks of the default group to ranks of each group. `new` has the new rank of each old one that stays."""
    tables = group_tables().pg_group_ranks
    if group is dist.group.WORLD:
        for other, table in list(tables.items()):
            tables[other] = {new[rank]: inner for rank, inner in table.items() if rank in new}
        tables[group] = {rank: rank for rank in range(group.size())}
    elif group in tables:
        tables[group] = {rank: new[inner] for rank, inner in tables[group].items() if inner in new}
