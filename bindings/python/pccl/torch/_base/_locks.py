"""Locks on files, which end with their process. A file system without locks is never waited for."""

from __future__ import annotations

import enum
import errno
import os
import sys
import time
from typing import IO

_POLL_S = 0.02


class Attempt(enum.Enum):
    TAKEN = enum.auto()
    BUSY = enum.auto()
    """Another process has the lock."""
    IMPOSSIBLE = enum.auto()
    """The file cannot be made, or its file system has no locks."""


def _try_locking(file: IO[bytes], is_shared: bool) -> Attempt:
    try:
        if sys.platform == "win32":
            import msvcrt

            msvcrt.locking(file.fileno(), msvcrt.LK_NBLCK, 1)
        else:
            import fcntl

            fcntl.flock(file.fileno(), (fcntl.LOCK_SH if is_shared else fcntl.LOCK_EX) | fcntl.LOCK_NB)
    except OSError as error:
        busy = errno.EACCES if sys.platform == "win32" else errno.EWOULDBLOCK
        return Attempt.BUSY if error.errno == busy else Attempt.IMPOSSIBLE
    return Attempt.TAKEN


class Lock:
    def __init__(self, path: str | os.PathLike[str]) -> None:
        self._path = path
        self._file: IO[bytes] | None = None

    def __del__(self) -> None:
        if self._file:  # in a forked child, this leaves the parent's lock in place
            self._file.close()

    def take(self, limit_s: float = 0.0, is_shared: bool = False) -> Attempt:
        """Makes the file if it is absent. Windows has no shared locks, so only the first of their holders gets one."""
        if self._file:
            return Attempt.TAKEN
        until = time.monotonic() + limit_s
        try:
            file = open(self._path, "a+b")
        except OSError:
            return Attempt.IMPOSSIBLE
        while (attempt := _try_locking(file, is_shared)) is Attempt.BUSY and time.monotonic() < until:
            time.sleep(_POLL_S)
        if attempt is Attempt.TAKEN:
            self._file = file
        else:
            file.close()
        return attempt

    def release(self) -> None:
        """A forked worker has the file too, so closing it would not end the lock."""
        if file := self._file:
            self._file = None
            with file:
                if sys.platform != "win32":
                    import fcntl

                    fcntl.flock(file.fileno(), fcntl.LOCK_UN)

    def look(self, limit_s: float = 0.0) -> Attempt:
        """As `take`, but it gives the lock back at once."""
        attempt = self.take(limit_s)
        self.release()
        return attempt
