"""Decides which processes continue a process group after a loss. At most one group continues.

Each group has a name, and the store has one key for its successor, the group that replaces it. The first proposal that is written
there is the decision, and a process that is not in it must stop. A successor has a name before it is formed, so a failed
formation has a successor too.

A proposal has the members that the group's master lists. If the master is lost, it has the processes that send heartbeats
("signs") through the store. A thread sends them while a group of its process is broken, so a survivor counts before it calls
`reconfigure`."""

from __future__ import annotations

import atexit
import contextlib
import hashlib
import json
import os
import socket
import threading
import time
from collections.abc import Iterator
from typing import Any

import torch
import torch.distributed as dist

from ..._errors import Reason
from .._base._torch_private import group_tables

LOSS_SECONDS = 2.0
"""The time for which `reconfigure` waits for the master to report a lost rank, before it proposes the next group's members. A
collective can fail before that report, because its connection has closed."""
SILENCE_SECONDS = 10.0
"""A process that sends no heartbeat through the store for this time counts as lost, as it would at a master. The time used is at
most a quarter of the timeout, and at least 1 s."""
# PyTorch's type stubs lack the store classes, so they are reached through this untyped alias.
_c10d: Any = dist
_SIGN_SECONDS = 0.2
_LOOK_SECONDS = 0.05


def _left_out(why: str) -> Exception:
    return dist.DistBackendError(
        f"reconfigure failed: the process group continues without this process: {why}. End this process, or let the group "
        "admit it with reconfigure(handles=...)"
    )


def backend_of(group: dist.ProcessGroup) -> Any:
    """Returns the process group's backend for the CPU."""
    backend: Any = group._get_backend(torch.device("cpu"))
    # With TORCH_DISTRIBUTED_DEBUG=DETAIL, PyTorch puts a wrapper around the backend.
    return getattr(backend, "wrapped_pg", backend)


def store_of(group: dist.ProcessGroup) -> Any:
    """Returns the group's store without its PrefixStore wrappers, whose prefixes differ between processes with different
    histories."""
    store: Any = group.get_group_store()
    while isinstance(store, _c10d.PrefixStore):
        store = store.underlying_store
    return store


def has_ended(store: Any) -> bool:
    """Returns whether the store's machine refuses a connection, which proves that the store's server is gone.

    A machine that does not answer proves nothing, so the result is then False."""
    if isinstance(store, _c10d.TCPStore):
        try:
            socket.create_connection((store.host, store.port), timeout=1).close()
        except OSError as error:
            return isinstance(error, ConnectionRefusedError)
    return False


def _require_answer(store: Any, limit_s: float) -> None:
    """Raises DistStoreError unless the store answers within `limit_s` seconds.

    It asks in a thread, because a call of a TCPStore has no time limit if the server is paused or its machine is lost."""

    def ask() -> None:
        # An error can be ignored here, because the caller's next use of the store raises it again.
        with contextlib.suppress(RuntimeError):
            store.check(["pccl"])

    thread = threading.Thread(target=ask, name="pccl-store", daemon=True)
    thread.start()
    thread.join(limit_s)
    if thread.is_alive():
        raise dist.DistStoreError(f"it did not answer within {limit_s:g} s")


class _Signs:
    """The thread that sends this process's heartbeats through PyTorch's store while one of its process groups is broken.

    It does not use the store until a group has lost a rank or its master. The store of a healthy job can end before its last
    rank, and PyTorch prints a stack trace at the next use of it."""

    def __init__(self) -> None:
        self.pid = os.getpid()
        self.reconfiguring: dict[str, Any] = {}
        """The store of each call of `reconfigure` in progress, keyed by the handle that identifies this process in that group."""
        self.attempted: set[str] = set()
        """The names of the replacement groups that this process has tried to form. A rank that fails to form such a group leaves
        it without an error. So any rank that is missing from one of these groups means that the group must be replaced again."""
        self._own: dict[str, Any] = {}
        """The thread's own connections to the stores, by handle. A value is None if the connection has failed. The thread cannot
        share the program's connection, because a wait of the program blocks it."""
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._run, name="pccl-signs", daemon=True)
        self._thread.start()
        atexit.register(self._end)

    def _end(self) -> None:
        if self.pid == os.getpid():
            self._stop.set()
            self._thread.join(2)

    def _run(self) -> None:
        while not self._stop.wait(_SIGN_SECONDS):
            self._give(dict(self._broken()) | self.reconfiguring)

    def _broken(self) -> Iterator[tuple[str, Any]]:
        for group, (name, _) in group_tables().pg_map.copy().items():
            # An error means that the group uses "pccl" only for a device other than the CPU.
            with contextlib.suppress(RuntimeError, AttributeError):
                if "pccl" not in name or (membership := (backend := backend_of(group)).membership()) is None:
                    continue
                if membership.has_loss() or (membership.name in self.attempted and len(backend.survivors()) < backend.size()):
                    yield backend.handle(), store_of(group)

    def _give(self, stores: dict[str, Any]) -> None:
        self._own = {handle: own for handle, own in self._own.items() if handle in stores}
        for handle, store in stores.items():
            try:
                if handle not in self._own:
                    has_connection = isinstance(store, _c10d.TCPStore)
                    self._own[handle] = None if has_ended(store) else store.clone() if has_connection else store
                if self._own[handle] is not None:
                    self._own[handle].add(f"pccl/alive/{handle}", 1)
            # The thread ignores a lost store, because `reconfigure` reports it.
            except RuntimeError:
                self._own[handle] = None


_signs: _Signs | None = None


def give_signs() -> _Signs:
    """Returns the object that sends this process's heartbeats through the store. The first call in a process starts its
    thread."""
    global _signs
    if _signs is None or _signs.pid != os.getpid():
        _signs = _Signs()
    return _signs


def _successor_key(name: str) -> str:
    return f"pccl/successor/{name}"


def close(store: Any, membership: Any, handles: list[str]) -> None:
    """Records in the store that the old group gets no automatic successor, because the program has chosen the next members
    itself."""
    # Errors of the store are ignored, because a group of one process needs no store.
    with contextlib.suppress(RuntimeError):
        if len(handles) > 1 or not has_ended(store):
            store.compare_set(_successor_key(membership.name), "", json.dumps({"members": [], "unlisted": []}))


class Succession:
    """The chain of groups that replace a broken process group, as one process sees it.

    `membership` is the last group that the process was in, and `own` is the handle that identifies the process."""

    def __init__(self, store: Any, membership: Any, size: int, own: str, limit_s: float) -> None:
        self._store = store
        self._membership = membership
        self._own = own
        self._deadline = time.monotonic() + limit_s
        self._silence_s = max(min(SILENCE_SECONDS, limit_s / 4), 5 * _SIGN_SECONDS)
        self.name: str = membership.name
        self.members: list[str] = [membership.handle_of(rank) for rank in range(size)]
        self._unlisted: set[str] = set()
        """The handles of the members that can be alive although the master does not list them. Their heartbeats decide."""
        self._heard: dict[str, tuple[int, float, bool]] = {}
        """The heartbeats seen from each member, by handle: their count, the time at which the count last changed or was first
        read, and whether it has ever changed."""
        self._next_look = 0.0

    def _listed(self) -> set[str] | None:
        """Returns the handles of the members that the master lists as alive, or None if this process has lost its master."""
        listed = {self._membership.handle_of(rank) for rank in self._membership.survivors()}
        return None if self._membership.why_cut_off() else listed

    def mark(self, outcome: str) -> None:
        """Records in the store that this process has "formed" the present group, or has "failed" to.

        One attempt to form a group can succeed at some processes and fail at others."""
        self._store.set(f"pccl/{outcome}/{self.name}/{self._own}", "1")

    def _has_other_outcome(self, handle: str) -> bool:
        outcome = "failed" if self._membership.name == self.name else "formed"
        return bool(self._store.check([f"pccl/{outcome}/{self.name}/{handle}"]))

    def _gives_signs(self, handle: str) -> bool | None:
        """Returns whether this member sends heartbeats through the store, or None if it is too early to tell."""
        now = time.monotonic()
        signs = self._store.add(f"pccl/alive/{handle}", 0)
        before, since, changed = self._heard.setdefault(handle, (signs, now, False))
        if signs != before:
            self._heard[handle] = signs, time.monotonic(), True
            return True
        return False if now - since > self._silence_s else changed or None

    def _verdicts(self) -> dict[str, bool | None]:
        """Returns whether each member is alive, by its handle. The value is None for a member whose fate is not known yet."""
        listed = self._listed()
        verdicts = dict[str, bool | None]()
        for handle in self.members:
            if handle == self._own or handle in (listed or ()):
                verdicts[handle] = True
            elif listed is None or handle in self._unlisted or self._has_other_outcome(handle):
                self._unlisted.add(handle)
                verdicts[handle] = self._gives_signs(handle)
            else:
                verdicts[handle] = False
        return verdicts

    def _is_decided(self) -> bool:
        return bool(self._store.check([_successor_key(self.name)]))

    def proposal(self, wait_s: float) -> list[str]:
        """Returns the handles for the next group: those already decided in the store, or else those of the living members.

        It waits up to `wait_s` seconds for the master to report a loss."""
        _require_answer(self._store, 3 * self._silence_s)
        begin = time.monotonic()
        while not self._is_decided():
            verdicts = self._verdicts()
            now = time.monotonic()
            if None not in verdicts.values() and (self._unlisted or not all(verdicts.values()) or now - begin >= wait_s):
                return [handle for handle in self.members if verdicts[handle]]
            if now > self._deadline and None in verdicts.values():
                raise dist.DistBackendError(
                    "reconfigure failed: the master of the process group is lost, and the timeout passed before the survivors "
                    f"were known. Pass a timeout of more than {self._silence_s:g} s"
                )
            time.sleep(_LOOK_SECONDS if self._unlisted else 0.002)
        return list(json.loads(self._store.get(_successor_key(self.name)))["members"])

    def advance(self) -> None:
        """Agrees with the other processes on the next group, and makes it the present one.

        Raises DistBackendError if this process is not in that group."""
        if self._membership.cut_off_reason() == Reason.REMOVED:
            cause = dist.DistBackendError(self._membership.why_cut_off())
            raise _left_out("the master has removed it, or was out of reach for too long") from cause
        members = self.proposal(LOSS_SECONDS)
        proposed = json.dumps({"members": members, "unlisted": [handle for handle in members if handle in self._unlisted]})
        text: bytes = self._store.compare_set(_successor_key(self.name), "", proposed)
        decision = json.loads(text)
        if self._own not in decision["members"]:
            raise _left_out("the other ranks have formed a group while it did not answer")
        self.name = hashlib.sha256(self.name.encode() + text).hexdigest()
        self.members = decision["members"]
        self._unlisted.update(decision["unlisted"])

    def hopeless(self) -> bool:
        """Returns whether the present group can no longer be formed, because a member is lost or a successor is already
        decided."""
        if time.monotonic() < self._next_look:
            return False
        self._next_look = time.monotonic() + _LOOK_SECONDS
        return self._is_decided() or False in self._verdicts().values()

    def is_last(self, wait_s: float) -> bool:
        """Returns whether no other process can continue the group.

        That is the case if the master lists only this process within `wait_s` seconds, and the store has ended."""
        end = time.monotonic() + wait_s
        while len(listed := self._listed() or ()) > 1 and time.monotonic() < end:
            time.sleep(0.002)
        return len(listed) == 1 and self.name == self._membership.name and has_ended(self._store)
