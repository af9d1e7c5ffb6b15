"""Limits the host memory that a peer takes for a copy of its training state. A copy that does not fit goes to a temporary file.

The system allocates memory only when it is first written. So the processes of a host publish the sizes to which they will
grow."""

from __future__ import annotations

import contextlib
import os
import pathlib
import re
import secrets
import time
import weakref
from typing import Any

import torch
import torch.distributed as dist

from ... import _pccl
from .._model._model import local_part
from .._model._trained import of_program

SMALL_BYTES = 16 << 20
"""A copy of the training state up to this size is always kept in memory, without a check of the memory budget."""
_SHARE = 0.8
"""The fraction of the spare host memory that a copy of the state may take. The rest is for batches and activations."""
_WAIT_S = 60.0
_OUTER_BYTES = 16
"""The bytes that the outer optimizer's state needs for each trained element, including the averages in flight."""


def _size_of(process: str) -> tuple[str, int] | None:
    """Returns the start time of a process, and its resident bytes that no file backs.

    Returns None if the process has ended, or if the system does not provide these values."""
    with contextlib.suppress(OSError, TypeError):
        began = pathlib.Path(f"/proc/{process}/stat").read_bytes().rpartition(b")")[2].split()[19].decode()
        found: Any = re.search(rb"RssAnon:\s*(\d+)", pathlib.Path(f"/proc/{process}/status").read_bytes())
        return began, int(found[1]) << 10
    return None


def _folder() -> pathlib.Path | None:
    """Returns the folder in which this user's processes publish their memory needs, or None if it cannot be used."""
    with contextlib.suppress(OSError, AttributeError):
        folder = pathlib.Path(f"/dev/shm/pccl-memory-{os.getuid()}-{os.stat('/proc/self/ns/pid').st_ino}")
        folder.mkdir(0o700, exist_ok=True)
        return folder if folder.lstat().st_uid == os.getuid() else None
    return None


def _withdraw(file: pathlib.Path, process: int) -> None:
    """Deletes the file in which `process` has published its memory needs."""
    with contextlib.suppress(OSError):
        # A forked child must not delete its parent's file.
        if process == os.getpid():
            file.unlink()


def growth_of(module: object, optimizers: list[Any], has_outer: bool) -> int:
    """Returns the bytes of host memory that training will still allocate.

    They hold the outer optimizer's state, and the gradient and two moments of each parameter on the CPU. If several processes
    have copies of a parameter, only the first has its outer state."""
    tensors = of_program(module, optimizers)
    is_first = not (dist.is_available() and dist.is_initialized()) or dist.get_rank() == 0
    with_state = {id(one) for optimizer in optimizers for one in getattr(optimizer, "state", ())}

    def growth(tensor: torch.Tensor) -> int:
        local = local_part(tensor)
        copies = (tensor.is_leaf and tensor.grad is None) + 2 * (id(tensor) not in with_state)
        return (
            _OUTER_BYTES * local.numel() * (has_outer and (is_first or hasattr(tensor, "to_local")))
            + copies * local.nbytes * local.is_cpu
        )

    return sum(map(growth, tensors))


class Budget:
    """Decides whether a copy of the training state fits into host memory once all peers of this host have reached full size."""

    def __init__(self, growth: int) -> None:
        own = _size_of("self")
        self._growth = growth
        """The bytes that training will allocate in addition to `_base`."""
        self._base = own[1] if own else 0
        """The resident bytes of this process when the budget was created."""
        self._taken = 0
        """The bytes that are reserved for this process's copy of the training state."""
        self._file: pathlib.Path | None = None
        if own and growth > SMALL_BYTES and (folder := _folder()):
            self._file = folder / f"{os.getpid()}-{own[0]}-{secrets.token_hex(4)}"
            weakref.finalize(self, _withdraw, self._file, os.getpid())
        self._publish()

    def close(self) -> None:
        if self._file:
            _withdraw(self._file, os.getpid())
        self._file = None

    def _publish(self) -> None:
        with contextlib.suppress(OSError):
            if self._file:
                (new := self._file.with_suffix(".new")).write_text(f"{self._base + self._growth + self._taken} {self._taken}")
                new.replace(self._file)

    def _others(self) -> list[tuple[int, int]]:
        """Returns a pair for each other peer of this host: the bytes that it will still allocate, and the bytes that it has
        reserved for a copy of its state. Deletes the files of processes that have ended."""
        others = []
        for file in self._file.parent.glob("*-*-*") if self._file else ():
            with contextlib.suppress(OSError, ValueError):
                process, began, _ = file.name.split("-")
                if (found := _size_of(process)) is None or found[0] != began:
                    file.unlink()
                elif file != self._file and not file.suffix:
                    size, taken = map(int, file.read_text().split())
                    others.append((max(0, size - found[1]), taken))
        return others

    def await_room(self) -> None:
        """Makes a starting peer wait, for at most a minute, while memory is short and other peers of this host hold copies of
        their states. Those peers free their copies between two steps."""
        until = time.monotonic() + _WAIT_S
        while any(taken > SMALL_BYTES for _, taken in self._others()) and self.spare() < 0 and time.monotonic() < until:
            time.sleep(0.1)

    def spare(self) -> float:
        """Returns the bytes that will be free once all peers of this host have reached full size. The result is negative if the
        peers do not fit into memory."""
        if (free := _pccl.available_memory()) is None:
            return float("inf")
        own = self._base + self._growth + self._taken - (found[1] if (found := _size_of("self")) else self._base)
        return free - max(0, own) - sum(growth for growth, _ in self._others())

    def take(self, size: int) -> bool:
        """Reserves `size` bytes for a copy of the state, in place of the earlier reservation. Returns whether they fit.

        It publishes the size before it checks, so two processes never count on the same memory."""
        self._taken = size
        self._publish()
        if not (fits := self.spare() >= size * (1 / _SHARE - 1)):
            self.give_back()
        return fits

    def give_back(self) -> None:
        self._taken = 0
        self._publish()

    def limit(self) -> float:
        """Returns the most bytes that a copy of the state may take. Call it only while no memory is reserved for a copy."""
        return max(0.0, _SHARE * self.spare())
