"""Machines that save into one folder find each other there, save in turn, and keep the checkpoints that any of them needs.

Each has a file with the names that it needs, and a lock that shows that it lives. Without locks, a machine sees no other.
"""

from __future__ import annotations

import contextlib
import pathlib
import secrets
from collections.abc import Iterator

from .._base._locks import Attempt, Lock

_PREFIX = "_pccl-needs-"
_TURN_S = 120
"""Transformers uploads no file that begins with an underscore. A machine can sleep in its turn."""


def _lock(path: pathlib.Path) -> Lock:
    return Lock(f"{path}.lock")


def _remove(path: pathlib.Path) -> None:
    for one in (path, pathlib.Path(f"{path}.lock")):
        with contextlib.suppress(OSError):
            one.unlink()


class Neighbours:
    def __init__(self, folder: str) -> None:
        self._own = pathlib.Path(folder, _PREFIX + secrets.token_hex(8))
        self._turn = pathlib.Path(folder, "_pccl-turn")
        self._alive = _lock(self._own)
        self.were_seen = False

    @contextlib.contextmanager
    def turn(self) -> Iterator[None]:
        with contextlib.suppress(OSError):
            self._turn.parent.mkdir(parents=True, exist_ok=True)
        (lock := _lock(self._turn)).take(_TURN_S)
        try:
            yield
        finally:
            lock.release()

    def claim(self, names: list[str]) -> None:
        """In this machine's turn."""
        with contextlib.suppress(OSError):
            if self._alive.take() is Attempt.TAKEN:
                self._own.write_text("\n".join(names), encoding="utf-8")

    def needed(self) -> set[str]:
        """By the other machines. Empty if there is none."""
        names: set[str] = set()
        for path in self._own.parent.glob(f"{_PREFIX}*"):
            if path == self._own or path.suffix:
                continue
            if (attempt := _lock(path).look()) is Attempt.TAKEN:
                _remove(path)
            elif attempt is Attempt.BUSY:
                with contextlib.suppress(OSError):
                    names |= set(path.read_text(encoding="utf-8").split("\n"))
        self.were_seen |= bool(names)
        return names

    def close(self) -> None:
        self._alive.release()
        _remove(self._own)
        if not self.needed():
            _remove(self._turn)
