"""The peers of one process group, as in ../_backend/group.h. After a loss, every call fails with the same reason. Thread-safe once it is formed."""

from __future__ import annotations

import datetime
import itertools
import logging
import threading
import time
import weakref
from collections.abc import Callable

import torch.distributed as dist

from ..._communicator import Communicator
from ..._descriptors import QuantizationOptions
from ..._enums import Result
from ..._errors import PCCLError
from .._process_group._meeting import Meeting

_formed: weakref.WeakSet[Group] = weakref.WeakSet()


class Deadline:
    """The time at which a call must have ended."""

    def __init__(self, limit: datetime.timedelta) -> None:
        self.length_ms = round(limit.total_seconds() * 1000)
        self._at = time.monotonic() + limit.total_seconds()

    def left_s(self) -> float:
        return max(self._at - time.monotonic(), 0.0)

    def error(self, call: str, awaited: str) -> Exception:
        return dist.DistBackendError(f"{call} Timed out waiting {self.length_ms} ms for {awaited}")


class Group:
    """The constructor returns when all ranks have come. `master` and `reconfigures` are those of the options."""

    def __init__(self, meeting: Meeting, rank: int, size: int, master: str, handle: str, reconfigures: bool) -> None:
        self.rank = rank
        self.quantization: QuantizationOptions | None = None
        self.ids: list[bytes] = []
        self.tags = itertools.count()
        self.abort_hooks: dict[int, Callable[[], None]] = {}
        self.receiving: dict[int, object] = {}
        """The tensors of receives that have not succeeded. The library can use them until this peer has left."""
        self.aborted = False
        self.first_failure = 0
        self._lock = threading.Lock()
        self._why_over = self._master = ""

        def join(master: str, number: int, global_rank: int, silence_ms: int, check: Callable[[], None]) -> str:
            self._master, self._global_rank = master, global_rank
            try:
                self.library = Communicator(master, number, name=f"rank {global_rank}")._communicator
                try:
                    self.membership, ranks = self.library.join_process_group(rank, size, global_rank, silence_ms, handle, check)
                except BaseException:
                    self.library.close()
                    raise
            except PCCLError as error:
                return error.message
            self.ids, self._handles, self.names = [one[0] for one in ranks], [one[1] for one in ranks], [one[2] for one in ranks]
            return ""

        in_use = [group._master for group in list(_formed) if not group.why_cut_off()]
        self.predecessors = meeting.hold(master, reconfigures, in_use, "", join)
        self.name = self.ids[0].hex()
        _formed.add(self)

    def id_of(self, rank: int) -> bytes:
        if not 0 <= rank < len(self.ids):
            raise ValueError(f"pccl: the process group has no rank {rank}. Pass one from 0 to {len(self.ids) - 1}")
        return self.ids[rank]

    def handle_of(self, rank: int) -> str:
        return str(self._handles[rank])

    def survivors(self) -> list[int]:
        try:
            members = set(self.library.members())
        except PCCLError:
            return [self.rank]
        return [rank for rank, peer in enumerate(self.ids) if peer in members]

    def has_loss(self) -> bool:
        """True if the master or a rank was lost. A rank that has left in order is not lost."""
        return self.library.has_lost_rank()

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
        lost, text = self.lost(), self.library.explain_failure(call, error.message, 0)
        if lost or error.result in (Result.RANK_CONNECTION_LOST, Result.MASTER_CONNECTION_FAILED, Result.TOO_FEW_PEERS):
            self._end(f"the process group has ended: {text}")
        return dist.DistBackendError(text)

    def timeout(self, call: str, deadline: Deadline) -> Exception:
        """Aborts a collective at its deadline. The exception names the ranks that have not made it."""
        self.abort()
        try:
            return dist.DistBackendError(self.library.explain_failure(call, None, deadline.length_ms))
        except PCCLError as error:
            return self.failure(error, call)

    def abort(self) -> None:
        """Ends the group, and all calls in flight at all members."""
        if not self.library.closed:
            self._end(f"the process group was aborted at rank {self._global_rank}")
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
