"""Coordinates machines that save into one folder: they save one at a time, and keep the checkpoints that any of them needs.

Each machine has a file with the names of the checkpoints that it needs, and holds a lock that shows that it is alive. On a file
system without locks, a machine sees no other."""

from __future__ import annotations

import contextlib
import pathlib
import secrets
from collections.abc import Iterator

from ..._base._locks import Attempt, Lock

_PREFIX = "_pccl-needs-"
"""The prefix of each machine's file. It begins with an underscore, because Transformers uploads no such file to the Hub."""
_TURN_S = 120
"""The longest wait, in seconds, for the lock that lets one machine save at a time. Its holder can have gone to sleep."""


def _lock(path: pathlib.Path) -> Lock:
    return Lock(f"{path}.lock")


def _remove(path: pathlib.Path) -> None:
    for one in (path, pathlib.Path(f"{path}.lock")):
        with contextlib.suppress(OSError):
            one.unlink()


class Neighbours:
    """This machine's view of the other machines that save checkpoints into the same folder."""

    def __init__(self, folder: str) -> None:
        self._own = pathlib.Path(folder, _PREFIX + secrets.token_hex(8))
        self._turn = pathlib.Path(folder, "_pccl-turn")
        self._alive = _lock(self._own)
        self.were_seen = False
        """Whether another machine has ever been seen to need a checkpoint in this folder."""

    @contextlib.contextmanager
    def turn(self) -> Iterator[None]:
        """Holds the folder's lock during the block, so that only one machine at a time works on the checkpoints."""
        with contextlib.suppress(OSError):
            self._turn.parent.mkdir(parents=True, exist_ok=True)
        (lock := _lock(self._turn)).take(_TURN_S)
        try:
            yield
        finally:
            lock.release()

    def claim(self, names: list[str]) -> None:
        """Tells the other machines the names of the checkpoints that this machine needs. Call it inside `turn()`."""
        with contextlib.suppress(OSError):
            if self._alive.take() is Attempt.TAKEN:
                self._own.write_text("\n".join(names), encoding="utf-8")

    def needed(self) -> set[str]:
        """Returns the names of the checkpoints that the other running machines need, and removes the files of dead machines."""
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
