"""Brings the ranks of a new process group together through PyTorch's store.

The store can hold the keys of an earlier group, for example after a restart. So each rank except rank 0 draws a ticket from a
counter, and accepts only an answer that rank 0 wrote after that. The answer has the group's number at the master, which is also
part of all later keys.

The store has no encryption. So the ranks exchange public keys, and rank 0 encrypts the master's join string for each of them."""

from __future__ import annotations

import contextlib
import datetime
import hashlib
import json
import operator
import secrets
import time
from collections.abc import Callable, Iterator
from typing import Any

import torch.distributed as dist

from ... import _pccl
from ..._messages import without_secrets, word_variable
from . import _job_master

_TICKETS = "pccl/tickets"
_ANSWER = "pccl/answer"
_GROUPS = "pccl/groups"
_SHORTEST_PAUSE_S = 0.002
_LONGEST_PAUSE_S = 0.1
_LEAST_SILENCE_S = 10
_USUAL_SILENCE_S = 60
_RANKS_NAMED = 8
_WITHOUT_STORE_S = 10
"""The seconds for which a joining rank keeps waiting after PyTorch's store has ended. The store's process can have formed the
group and exited, and this rank's join then completes soon."""

Join = Callable[[str, int, int, int, Callable[[], None]], str]
"""A function that joins a process group, given a join string, the group's number, the global rank, and the milliseconds after
which a silent rank is lost. It returns the reason of a failure, or "". It calls its last argument while it waits, and passes on
any exception from that call."""


def silence_s(timeout: datetime.timedelta, reconfigures: bool) -> float:
    """Returns the seconds after which a silent rank counts as lost: PCCL_TORCH_SILENCE if it is set, and otherwise a default."""
    if not (text := word_variable("PCCL_TORCH_SILENCE")):
        return _LEAST_SILENCE_S if reconfigures else max(min(_USUAL_SILENCE_S, timeout.total_seconds() / 2), _LEAST_SILENCE_S)
    with contextlib.suppress(ValueError):
        if 2 <= (seconds := float(text.removesuffix("s"))) <= 3600:
            return seconds
    raise ValueError(
        f'invalid configuration: PCCL_TORCH_SILENCE is "{without_secrets(text)}". Set a number of seconds from 2 to 3600'
    )


def _masked(text: bytes, key: _pccl.Key, other: bytes) -> bytes:
    """Encrypts or decrypts one message between the owners of `key` and of the public key `other`."""
    pad = hashlib.shake_256(key.secret_with(other)).digest(len(text))
    return bytes(map(operator.xor, text, pad))


class Meeting:
    """One rank's part in the rendezvous of a new process group.

    `ranks` has the global rank of each member, and is empty for the default group. It is None if this process knows only its own
    global rank. `hopeless` returns whether a rank was lost, so that the group can no longer be formed."""

    def __init__(
        self,
        store: Any,
        rank: int,
        size: int,
        ranks: list[int] | None,
        timeout: datetime.timedelta,
        hopeless: Callable[[], bool],
    ) -> None:
        self._store = store
        self._rank = rank
        self._size = size
        self._hopeless = hopeless
        self._ranks = None if ranks is None else ranks or list(range(size))
        self._global_rank = dist.get_rank() if self._ranks is None else self._ranks[rank]
        self._timeout = timeout
        self._begin = time.monotonic()
        self._number = 0
        """The random number that identifies the group at the master. It is 0 until it is known, and stays 0 if the ranks do not
        meet in PyTorch's store."""
        self._predecessors = 0
        self._has_ticket = False
        self._store_ended_at: float | None = None

    def hold(self, master: str, reconfigures: bool, in_use: list[str], join: Join) -> int:
        """Agrees on a master with the other ranks, and joins the group. Returns how many earlier groups have used these store
        keys.

        `master` is the master that the group's options name, or "". `_job_master.offer` describes `in_use`."""
        try:
            silence_ms = round(1000 * silence_s(self._timeout, reconfigures))
            advice = ""
            # The ranks need a common store only if the options name no master.
            if not master:
                # Drop the masters that do not answer. A group with a longer timeout may not have noticed the loss of its master
                # yet.
                if reconfigures and self._rank == 0:
                    in_use = _job_master.that_answer(in_use)
                offer = self._invite(in_use) if self._rank == 0 else self._accept()
                master = _job_master.named_master() or (_job_master.reach(offer, self._store) if offer else "")
                if not master or bool(offer) == bool(_job_master.named_master()):
                    raise self._error("PCCL_TORCH_MASTER is set for only some ranks. Set it for all, or for none")
                advice = (
                    ". Rank 0 has started that master. Open its port, or name another one in PCCL_TORCH_MASTER" if offer else ""
                )
            if why := join(master, self._number, self._global_rank, silence_ms, self._check):
                why, asks, _ = why.partition("; is pccl-master running there?")
                is_unreached = asks or why.startswith("no answer from the master")
                raise self._error(why.partition("; call pcclConnect")[0] + (advice if is_unreached else ""))
        except BaseException as error:
            with contextlib.suppress(RuntimeError):
                if self._number and not self._store_ended_at and time.monotonic() < self._begin + self._timeout.total_seconds():
                    self._store.compare_set(self._key("failure"), "", without_secrets(str(error) or repr(error)))
            raise
        return self._predecessors

    def _key(self, name: str | int) -> str:
        return f"pccl/{self._number}/{name}"

    def _error(self, why: str) -> Exception:
        return dist.DistBackendError(f"joining the process group failed at rank {self._global_rank}: {why}")

    def _looks(self) -> Iterator[None]:
        """Yields once for each poll of the store, with growing pauses. Raises after the timeout or the loss of a rank."""
        while True:
            yield
            self._check_time()
            time.sleep(min(max((time.monotonic() - self._begin) / 10, _SHORTEST_PAUSE_S), _LONGEST_PAUSE_S))

    def _invite(self, in_use: list[str]) -> _job_master.Offer | None:
        world_size = max(dist.get_world_size() if dist.is_initialized() else 0, self._size)
        offer = None if _job_master.named_master() else _job_master.offer(self._store, world_size, in_use)
        self._predecessors = self._store.add(_GROUPS, 1) - 1
        self._number = 1 + secrets.randbelow((1 << 32) - 1)
        key = _pccl.Key()
        answered = 0
        # Rank 0 keeps answering after a rank has failed, because a later rank needs the group's number to learn of that failure.
        try:
            for _ in self._looks():
                if self._store.add(self._key("count"), 0) >= self._size - 1:
                    break
                if (highest := self._store.add(_TICKETS, 0)) != answered:
                    answered = highest
                    public = key.public.hex() if offer else ""
                    self._store.set(_ANSWER, json.dumps([answered, self._predecessors, self._number, public]))
        finally:
            self._store.set(_ANSWER, "[0]")
        if offer and (ranks := range(1, self._size)):
            publics = self._await([self._key(f"public/{rank}") for rank in ranks])
            sealed = [_masked(json.dumps(offer).encode(), key, public) for public in publics]
            self._store.multi_set([self._key(f"offer/{rank}") for rank in ranks], sealed)
        return offer

    def _await(self, keys: list[str]) -> list[bytes]:
        for _ in self._looks():
            if self._store.check(keys):
                break
            self._check()
        return list(map(bytes, self._store.multi_get(keys)))

    def _accept(self) -> _job_master.Offer | None:
        ticket = self._store.add(_TICKETS, 1)
        self._has_ticket = True
        for _ in self._looks():
            if self._store.check([_ANSWER]) and (answer := json.loads(self._store.get(_ANSWER)))[0] >= ticket:
                break
        _, self._predecessors, self._number, public = answer
        is_second = self._store.add(self._key(self._rank), 1) > 1
        key = _pccl.Key()
        if public and not is_second:
            self._store.set(self._key(f"public/{self._rank}"), key.public)
        self._store.add(self._key("count"), 1)
        if is_second:
            raise self._error("another process has the same rank. Give each process a rank of its own")
        if not public:
            return None
        (sealed,) = self._await([self._key(f"offer/{self._rank}")])
        return _job_master.Offer(*json.loads(_masked(sealed, key, bytes.fromhex(public))))

    def _check(self) -> None:
        """Raises if it is useless to wait for the group any longer: a rank has failed, the store is gone, or the time is up."""
        try:
            has_failed = self._number and not self._store_ended_at and self._store.check([self._key("failure")])
            failure = self._store.get(self._key("failure")) if has_failed else b""
        except RuntimeError:
            failure = b""
            self._store_ended_at = time.monotonic()
        if failure:
            raise dist.DistBackendError(failure.decode())
        if self._store_ended_at and time.monotonic() > self._store_ended_at + _WITHOUT_STORE_S:
            raise self._error("the store has ended. The errors of its process, usually rank 0, have the reason")
        self._check_time()

    def _check_time(self) -> None:
        if self._hopeless():
            raise self._error("a rank was lost while the process group was formed. Form it with the ranks that are left")
        if time.monotonic() >= self._begin + self._timeout.total_seconds():
            waited_ms = round(self._timeout.total_seconds() * 1000)
            raise dist.DistBackendError(f"joining the process group Timed out waiting {waited_ms} ms: {self._missing()}")

    def _missing(self) -> str:
        missing = [0] if self._has_ticket and not self._number else []
        with contextlib.suppress(RuntimeError):
            missing += [rank for rank in range(1, self._size) if self._number and not self._store.check([self._key(rank)])]
        if not missing:
            alone = "" if self._number else ", and that no other process group uses the master of the options"
            return f"not all ranks have reached the master and one another. Check that all of them run{alone}"
        names = ", ".join(str(self._ranks[rank] if self._ranks else rank) for rank in missing[:_RANKS_NAMED])
        names += f" and {len(missing) - _RANKS_NAMED} more" * (len(missing) > _RANKS_NAMED)
        names += " of the group" * (self._ranks is None)
        return f"ranks {names} have not come" if len(missing) > 1 else f"rank {names} has not come"
