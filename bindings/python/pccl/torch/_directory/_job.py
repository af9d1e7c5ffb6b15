"""Work on a store, in a thread that the program can abandon. No call of a file system can be relied on to return."""

from __future__ import annotations

import functools
import threading
import time
from collections.abc import Callable, Iterable
from typing import Any

STALL_S = 60.0
"""A job without progress for this time has failed."""


class Cancelled(TimeoutError):
    """The time of the job is needed for another one."""


class Job(threading.Thread):
    def __init__(self, work: Callable[[], Any], beside: int = 1) -> None:
        """`beside`: the number of jobs that share the link."""
        super().__init__(name="pccl-checkpoint", daemon=True)
        self._work = work
        self._limit_s = STALL_S * beside
        self._value: Any = None
        self._ended = threading.Event()  # an interrupted `join` can mark a running thread as ended
        self.error: Exception | None = None
        self.began_at = time.monotonic()
        self.active_at = self.began_at
        self.start()

    def run(self) -> None:
        try:
            self._value = self._work()
        except Exception as error:
            self.error = self.error or error
        finally:
            del self._work
            self._ended.set()

    def cancel(self) -> None:
        """Its thread ends at its next piece of work, and completes no file."""
        if not self._ended.is_set():
            self.error = self.error or Cancelled("a later save has replaced it")

    def is_over(self) -> bool:
        if not self._ended.is_set() and self.error is None and time.monotonic() - self.active_at > self._limit_s:
            self.error = TimeoutError(f"the store has not answered for {self._limit_s:g} s")
        return self._ended.is_set() or self.error is not None

    def wait(self, limit_s: float = float("inf")) -> None:
        until = time.monotonic() + limit_s
        while not self.is_over() and time.monotonic() < until:
            note_progress()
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


def in_parallel(work: Callable[[Any], Any], items: Iterable[Any], lanes: int) -> list[Any]:
    """As `map`. It takes an item only when a lane is about to be free."""
    if lanes == 1:
        return list(map(work, items))
    jobs: list[Job] = []
    for item in items:
        if len(jobs) >= lanes:
            jobs[-lanes].result()
        jobs.append(Job(functools.partial(work, item), lanes))
    return [job.result() for job in jobs]
