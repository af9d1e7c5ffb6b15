"""The host memory that a peer may take for copies of its state. A copy that does not fit goes to a temporary file.

Memory is taken only when it is first written, so the processes of a host publish the sizes to which they will grow.
"""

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
from .._model import local_part
from .._state._trained import of_program

SMALL_BYTES = 16 << 20
"""A copy of this size needs no budget."""
_SHARE = 0.8
"""Of the spare memory. The rest is for the program's batches and activations."""
_WAIT_S = 60.0
_OUTER_BYTES = 16
"""For each trained parameter, with the averages in flight."""


def _size_of(process: str) -> tuple[str, int] | None:
    """The time of its start, and its bytes that are no files. None: it has ended, or the system does not tell."""
    with contextlib.suppress(OSError, TypeError):
        began = pathlib.Path(f"/proc/{process}/stat").read_bytes().rpartition(b")")[2].split()[19].decode()
        found: Any = re.search(rb"RssAnon:\s*(\d+)", pathlib.Path(f"/proc/{process}/status").read_bytes())
        return began, int(found[1]) << 10
    return None


def _folder() -> pathlib.Path | None:
    with contextlib.suppress(OSError, AttributeError):
        folder = pathlib.Path(f"/dev/shm/pccl-memory-{os.getuid()}-{os.stat('/proc/self/ns/pid').st_ino}")
        folder.mkdir(0o700, exist_ok=True)
        return folder if folder.lstat().st_uid == os.getuid() else None
    return None


def _withdraw(file: pathlib.Path, process: int) -> None:
    with contextlib.suppress(OSError):
        if process == os.getpid():  # or it is a fork
            file.unlink()


def growth_of(module: object, optimizers: list[Any], has_outer: bool) -> int:
    """The bytes that training will still fill: the outer state, and on the host the gradients and two moments.

    Among processes with copies of a parameter, only the first has its outer state."""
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
    def __init__(self, growth: int) -> None:
        own = _size_of("self")
        self._growth = growth
        self._base = own[1] if own else 0
        self._taken = 0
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
        """The bytes that each will still fill, and those of its copy."""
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
        """For a peer that starts. The others give up their copies between two steps."""
        until = time.monotonic() + _WAIT_S
        while any(taken > SMALL_BYTES for _, taken in self._others()) and self.spare() < 0 and time.monotonic() < until:
            time.sleep(0.1)

    def spare(self) -> float:
        """After all peers of this host have grown. It is negative if they do not fit."""
        if (free := _pccl.available_memory()) is None:
            return float("inf")
        own = self._base + self._growth + self._taken - (found[1] if (found := _size_of("self")) else self._base)
        return free - max(0, own) - sum(growth for growth, _ in self._others())

    def take(self, size: int) -> bool:
        """Replaces the earlier copy. It publishes the size first, so two processes never count on the same memory."""
        self._taken = size
        self._publish()
        if not (fits := self.spare() >= size * (1 / _SHARE - 1)):
            self.give_back()
        return fits

    def give_back(self) -> None:
        self._taken = 0
        self._publish()

    def limit(self) -> float:
        """For a copy, while there is none."""
        return max(0.0, _SHARE * self.spare())
