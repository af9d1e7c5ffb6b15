"""The peers of one process group, as in ../_backend/group.h. After a loss, every call fails with the same reason. Thread-safe once it is formed."""

from __future__ import annotations

import contextlib
import datetime
import itertools
import logging
import socket
import struct
import threading
import time
from collections.abc import Callable
from typing import Any

import torch.distributed as dist
from torch._C import _distributed_c10d as c10d

from ..._communicator import Communicator
from ..._descriptors import reduce_spec
from ..._enums import Attribute, ReduceOp, Result
from ..._errors import PCCLError, PCCLTimeoutError
from ..._group_masters import host_master
from ..._tensors import view

_MASTER_KEY = "pccl/master"
_LOST_AGAIN = "a rank was lost while the process group was formed. Form it with the ranks that are left"
_BETWEEN_UPDATES_S = 0.002
_SEAT = struct.Struct("=i32s68s")
"""The rank, handle and host name of a member: `Seat` of group.cc."""


class Deadline:
    """The time at which a call must have ended."""

    def __init__(self, limit: datetime.timedelta) -> None:
        self.length_ms = round(limit.total_seconds() * 1000)
        self._at = time.monotonic() + limit.total_seconds()

    def left_s(self) -> float:
        return max(self._at - time.monotonic(), 0.0)

    def error(self, call: str) -> Exception:
        return dist.DistBackendError(f"{call} Timed out waiting {self.length_ms} ms: not all ranks that it needs have made the call")


class Group:
    """The constructor returns when all ranks have come. It fails as soon as `hopeless` returns True. `master`: "" if rank 0 starts one."""

    def __init__(self, store: Any, rank: int, size: int, master: str, handle: str, deadline: Deadline, hopeless: Callable[[], bool]) -> None:
        self.rank = rank
        self.ids: list[bytes] = []
        self.tags = itertools.count()
        self.abort_hooks: dict[int, Callable[[], None]] = {}
        self.receiving: dict[int, object] = {}
        """The tensors of receives that have not succeeded. The library can use them until this peer has left."""
        self.aborted = False
        self._lock = threading.Lock()
        self._why_over = ""
        try:
            self.library = Communicator(master or self._find_master(store, deadline, hopeless))._communicator
            try:
                self._join(size, deadline, hopeless)
                # A later group can have the same key. All ranks have read it, and none can return before the all-gather.
                if rank == 0 and not master:
                    with contextlib.suppress(RuntimeError):  # not every store can delete
                        store.delete_key(_MASTER_KEY)
                self._order_by_rank(size, handle, deadline)
            except BaseException:
                self.library.close()
                raise
        except PCCLTimeoutError:
            raise deadline.error("joining the process group") from None
        except PCCLError as error:
            raise dist.DistBackendError(f"joining the process group failed at rank {rank}: {error.message}") from None

    def _find_master(self, store: Any, deadline: Deadline, hopeless: Callable[[], bool]) -> str:
        if self.rank == 0:
            inner = store
            while isinstance(inner, c10d.PrefixStore):
                inner = inner.underlying_store
            store.set(_MASTER_KEY, host_master(inner.host if isinstance(inner, c10d.TCPStore) else ""))
        while not store.check([_MASTER_KEY]):
            if hopeless():
                raise dist.DistBackendError(_LOST_AGAIN)
            if not deadline.left_s():
                raise deadline.error("joining the process group")
            time.sleep(5 * _BETWEEN_UPDATES_S)
        return str(store.get(_MASTER_KEY).decode())

    def _join(self, size: int, deadline: Deadline, hopeless: Callable[[], bool]) -> None:
        self.library.connect(deadline.left_s())
        while (present := self.library.get_attribute(Attribute.GLOBAL_WORLD_SIZE)) != size:
            if present > size:
                raise dist.DistBackendError(
                    f"the process group has {size} ranks, but {present} peers joined its run. Use a master that serves this process group alone"
                )
            if not deadline.left_s():
                raise dist.DistBackendError(
                    f"only {present} of {size} ranks joined the process group before its timeout of {deadline.length_ms} ms passed. "
                    "Check that all ranks run and can reach one another"
                )
            if hopeless():
                raise dist.DistBackendError(_LOST_AGAIN)
            time.sleep(_BETWEEN_UPDATES_S)
            self.library.update_topology(deadline.left_s())

    def _order_by_rank(self, size: int, handle: str, deadline: Deadline) -> None:
        own, everyone = _SEAT.pack(self.rank, handle.encode(), socket.gethostname().encode()), bytearray(size * _SEAT.size)
        shard, joined = self.library.equal_shard(len(everyone)), self.library.members()
        if len(joined) != size:
            raise dist.DistBackendError(_LOST_AGAIN)
        spec = reduce_spec(ReduceOp.SUM, 0, None, None)
        self.library.all_gather(view(own, "seat"), view(everyone, "seats", writable=True), spec, len(everyone), shard, deadline.left_s())
        ranks, self._handles, self._hosts, ids = zip(*sorted((*seat, peer) for seat, peer in zip(_SEAT.iter_unpack(everyone), joined)))
        if ranks != tuple(range(size)):
            raise dist.DistBackendError(f"processes joined the process group with the ranks {ranks}. Give each process a rank of its own")
        self.ids = list(ids)
        self.library.set_member_order(self.ids)
        _, _, self.membership, present, _ = self.library.equal_shard(size)
        if present != size:
            raise dist.DistBackendError(_LOST_AGAIN)

    def id_of(self, rank: int) -> bytes:
        if not 0 <= rank < len(self.ids):
            raise ValueError(f"pccl: the process group has no rank {rank}. Pass one from 0 to {len(self.ids) - 1}")
        return self.ids[rank]

    def handle_of(self, rank: int) -> str:
        return str(self._handles[rank].decode())

    def survivors(self) -> list[int]:
        try:
            members = set(self.library.members())
        except PCCLError:
            return [self.rank]
        return [rank for rank, peer in enumerate(self.ids) if peer in members]

    def lost(self) -> list[int]:
        return sorted(set(range(len(self.ids))) - set(self.survivors()))

    def check_whole(self) -> None:
        if self._why_over:
            raise dist.DistBackendError(self._why_over)

    def failure(self, error: PCCLError, call: str) -> Exception:
        """The exception for a failed call of the library. Ends the group if a rank was lost."""
        if self.library.closed:
            return dist.DistBackendError(f"{call} had not ended when the process group was destroyed")
        text = f"{call} failed at rank {self.rank}: "
        if lost := self.lost():
            plural = "s" * (len(lost) > 1)
            hosts = b", ".join(self._hosts[rank].rstrip(b"\0") for rank in lost).decode(errors="replace")
            text += f"rank{plural} {', '.join(map(str, lost))} of the process group lost (host{plural} {hosts}): "
        text += error.message
        if lost or error.result in (Result.RANK_CONNECTION_LOST, Result.MASTER_CONNECTION_FAILED, Result.TOO_FEW_PEERS):
            self._end(f"the process group has ended: {text}")
        return dist.DistBackendError(text)

    def abort(self) -> None:
        """Ends the group, and all calls in flight at all members."""
        if not self.library.closed:
            self._end(f"the process group was aborted at rank {self.rank}")
            self.aborted = True
            self.library.abort()

    def _end(self, why: str) -> None:
        with self._lock:
            if self._why_over:
                return
            self._why_over = why
        for number, hook in sorted(self.abort_hooks.items()):
            try:
                hook()
            except Exception as error:
                logging.getLogger("pccl").warning("pccl: abort hook %d failed: %s", number, error)
