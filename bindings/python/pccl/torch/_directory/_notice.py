"""Watches the time that is left after `pccl-run` has asked the program to leave. src/base/leave_file.h has the file's format."""

from __future__ import annotations

import contextlib
import math
import os
import pathlib
import re
import threading
import time
from collections.abc import Callable

_LOOK_EVERY_S = 0.05
_TO_LEAVE_S = 0.5
"""A program that waits in the library at the deadline returns within this time."""


class Notice:
    def __init__(self, reserve_s: Callable[[float], float], on_overdue: Callable[[], None]) -> None:
        """`reserve_s` gets the length of the notice. `on_overdue` is called once, in another thread, if the program has not begun
        to end by its deadline. Both can be of a weak proxy."""
        self._file = os.environ.get("PCCL_LEAVE_FILE", "")
        self._reserve_s = reserve_s
        self._on_overdue = on_overdue
        self._stops = threading.Event()
        if self._file:
            threading.Thread(target=self._watch, name="pccl-notice", daemon=True).start()

    @property
    def can_come(self) -> bool:
        return bool(self._file)

    def _read(self) -> tuple[float, float]:
        """The Unix times by which the peer must have left, and at which the program is killed."""
        with contextlib.suppress(OSError):
            if found := re.match(rb"\w+\s+by (\d{1,15})\s+(?:end (\d{1,15})\s)?", pathlib.Path(self._file).read_bytes()):
                return int(found[1]) / 1000, int(found[2] or found[1]) / 1000
        return math.inf, math.inf

    def left_s(self) -> float:
        return self._read()[1] - time.time()

    def stop(self) -> None:
        self._stops.set()

    def _bring_forward(self, by: float, end: float) -> None:
        """The library and the other processes of the island read the same file."""
        with contextlib.suppress(OSError):
            new = pathlib.Path(f"{self._file}.{os.getpid()}-{threading.get_ident()}")
            new.write_bytes(b"leave\nby %d\nend %d\n" % (1000 * by, round(1000 * end)))
            new.replace(self._file)

    def _watch(self) -> None:
        known_end = math.inf
        latest = known_end
        with contextlib.suppress(ReferenceError):
            while not self._stops.wait(_LOOK_EVERY_S):
                by, end = self._read()
                if end < known_end:
                    known_end = end
                    latest = end - self._reserve_s(max(0.0, end - time.time()))
                if latest + _LOOK_EVERY_S < by < math.inf:
                    self._bring_forward(latest, known_end)
                if time.time() > min(by, latest) + _TO_LEAVE_S:
                    return self._on_overdue()
