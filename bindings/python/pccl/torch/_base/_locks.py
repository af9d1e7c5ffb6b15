"""File locks, which the system releases when their process ends. On a file system without locks, an attempt fails at once."""

from __future__ import annotations

import enum
import errno
import os
import sys
import time
from typing import IO

_POLL_S = 0.02


class Attempt(enum.Enum):
    """The result of an attempt to take a file lock."""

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
    """A lock on a file, which excludes other processes."""

    def __init__(self, path: str | os.PathLike[str]) -> None:
        self._path = path
        self._file: IO[bytes] | None = None

    def __del__(self) -> None:
        # Close the file without unlocking it, so that a forked child leaves its parent's lock in place.
        if self._file:
            self._file.close()

    def take(self, limit_s: float = 0.0, is_shared: bool = False) -> Attempt:
        """Tries to take the lock for up to `limit_s` seconds, and creates its file if that is absent.

        Windows has no shared locks, so there only the first process that asks for one gets it."""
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
        """Releases the lock explicitly. Closing the file would not do that while a forked worker has it open too."""
        if file := self._file:
            self._file = None
            with file:
                if sys.platform != "win32":
                    import fcntl

                    fcntl.flock(file.fileno(), fcntl.LOCK_UN)

    def look(self, limit_s: float = 0.0) -> Attempt:
        """Tests whether the lock is free: takes it, releases it at once, and returns the result of the attempt."""
        attempt = self.take(limit_s)
        self.release()
        return attempt
