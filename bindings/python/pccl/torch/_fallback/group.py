"""The peers of one process group, as in ../_backend/group.h. After a loss, every call fails with the same reason. Thread-safe once it is formed."""

from __future__ import annotations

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

_TICKETS_KEY, _ANSWER_KEY, _GROUPS_KEY = "pccl/tickets", "pccl/answer", "pccl/groups"
"""A rank accepts only an address that rank 0 wrote after the rank drew its ticket. See group.cc."""
_LOST_AGAIN = "a rank was lost while the process group was formed. Form it with the ranks that are left"
_BETWEEN_UPDATES_S = 0.002
_LONGEST_PAUSE_S = 0.1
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
        self.predecessors = self.first_failure = 0
        self._lock = threading.Lock()
        self._why_over = ""
        try:
            hosts = rank == 0 and not master
            master = self._host_master(store) if hosts else master or self._find_master(store, deadline, hopeless)
            self.library = Communicator(master)._communicator
            try:
                self._join(size, deadline, hopeless, self._offer_master(store, master) if hosts else lambda: None)
                if hosts:
                    store.set(_ANSWER_KEY, "0")  # the join string is a secret
                self._order_by_rank(size, handle, deadline)
            except BaseException:
                self.library.close()
                raise
        except PCCLTimeoutError:
            raise deadline.error("joining the process group") from None
        except PCCLError as error:
            raise dist.DistBackendError(f"joining the process group failed at rank {rank}: {error.message}") from None

    def _host_master(self, store: Any) -> str:
        while isinstance(store, c10d.PrefixStore):
            store = store.underlying_store
        return host_master(store.host if isinstance(store, c10d.TCPStore) else "")

    def _offer_master(self, store: Any, master: str) -> Callable[[], None]:
        """Returns a function that answers the tickets that were drawn since its last call."""
        self.predecessors, answered = store.add(_GROUPS_KEY, 1) - 1, 0
        store.add(_TICKETS_KEY, 0)

        def answer() -> None:
            nonlocal answered
            if (highest := int(store.get(_TICKETS_KEY))) != answered:
                store.set(_ANSWER_KEY, f"{highest} {self.predecessors} {master}")
                answered = highest

        return answer

    def _find_master(self, store: Any, deadline: Deadline, hopeless: Callable[[], bool]) -> str:
        ticket, begin = store.add(_TICKETS_KEY, 1), time.monotonic()
        while not store.check([_ANSWER_KEY]) or int((answer := store.get(_ANSWER_KEY).decode().split())[0]) < ticket:
            if hopeless():
                raise dist.DistBackendError(_LOST_AGAIN)
            if not deadline.left_s():
                raise deadline.error("joining the process group")
            time.sleep(min(max((time.monotonic() - begin) / 10, _BETWEEN_UPDATES_S), _LONGEST_PAUSE_S))
        self.predecessors = int(answer[1])
        return str(answer[2])

    def _join(self, size: int, deadline: Deadline, hopeless: Callable[[], bool], answer: Callable[[], None]) -> None:
        answer()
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
            answer()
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
        self.name = self.ids[0].hex()
        self.library.set_member_order(self.ids)
        _, _, ordered, present, _ = self.library.equal_shard(size)
        # The group is formed, even if a rank has ended since. Its collectives then fail, because they name the former members.
        self.membership = ordered if present == size else shard[2]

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

    def why_cut_off(self) -> str:
        """The reason why this process has no master any more; "": it has one, and `survivors` is that master's list."""
        try:
            self.library.members()
        except PCCLError as error:
            return error.message
        return ""

    def cut_off_reason(self) -> int:
        """As `why_cut_off`, as a reason code."""
        try:
            self.library.members()
        except PCCLError as error:
            return error._reason
        return 0

    def note_failure(self, sequence: int) -> None:
        """Keeps the sequence number of the first collective that failed because the group had ended."""
        with self._lock:
            if self._why_over:
                self.first_failure = min(self.first_failure or sequence, sequence)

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
        if (lost := self.lost()) and self.why_cut_off():
            text += "this rank lost the master of the process group: "
        elif lost:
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
