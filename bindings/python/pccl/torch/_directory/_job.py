"""Work on a store, in a thread that the program can abandon. No call of a file system can be relied on to return."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from typing import Any

STALL_S = 60.0
"""A job without progress for this time has failed."""


class Job(threading.Thread):
    def __init__(self, work: Callable[[], Any]) -> None:
        super().__init__(name="pccl-checkpoint", daemon=True)
        self._work = work
        self._value: Any = None
        self._ended = threading.Event()  # an interrupted `join` can mark a running thread as ended
        self.error: Exception | None = None
        self.began_at = self.active_at = time.monotonic()
        self.start()

    def run(self) -> None:
        try:
            self._value = self._work()
        except Exception as error:
            self.error = self.error or error
        finally:
            del self._work
            self._ended.set()

    def is_over(self) -> bool:
        if not self._ended.is_set() and self.error is None and time.monotonic() - self.active_at > STALL_S:
            self.error = TimeoutError(f"the store has not answered for {STALL_S:g} s")
        return self._ended.is_set() or self.error is not None

    def wait(self) -> None:
        while not self.is_over():
            self._ended.wait(0.1)

    def result(self) -> Any:
        self.wait()
        if self.error is not None:
            raise self.error
        return self._value


def note_progress() -> None:
    """Ends an abandoned job. It must precede each commit, because the next save reuses the memory of such a job."""
    if isinstance(job := threading.current_thread(), Job):
        if job.error is not None:
            raise job.error
        job.active_at = time.monotonic()
