"""Watches the time that is left after a notice, which is the request of `pccl-run` that the program leave the run.

The request is a file, whose format src/base/leave_file.h describes."""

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
"""A program that is waiting in a call of libpccl at its deadline for leaving returns within this many seconds."""


class Notice:
    """Watches the file with which `pccl-run` announces the program's end, and moves the deadline forward to leave time for a
    save."""

    def __init__(self, reserve_s: Callable[[float], float], on_overdue: Callable[[], None]) -> None:
        """Starts a thread that watches for a request to leave, if the program runs under `pccl-run`.

        `reserve_s` gets the seconds until the program is killed, and returns how many of them the last save needs. `on_overdue`
        is called once, in that thread, if the program has not begun to end by its deadline. Both functions can use a weak proxy:
        a ReferenceError ends the thread."""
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
        """Returns two Unix times: the one by which the peer must have left the run, and the one at which the program is killed.
        Both are infinite if there is no deadline."""
        with contextlib.suppress(OSError):
            if found := re.match(rb"\w+\s+by (\d{1,15})\s+(?:end (\d{1,15})\s)?", pathlib.Path(self._file).read_bytes()):
                return int(found[1]) / 1000, int(found[2] or found[1]) / 1000
        return math.inf, math.inf

    def left_s(self) -> float:
        return self._read()[1] - time.time()

    def stop(self) -> None:
        self._stops.set()

    def _bring_forward(self, by: float, end: float) -> None:
        """Writes the earlier deadline `by` into the notice's file, where libpccl and the island's other processes read it too."""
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
