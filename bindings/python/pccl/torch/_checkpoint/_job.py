"""Runs work on a checkpoint store in a thread that the program can abandon, because any call of a file system can hang."""

from __future__ import annotations

import functools
import threading
import time
from collections.abc import Callable, Iterable
from typing import Any

STALL_S = 60.0
"""A job that makes no progress for this many seconds counts as failed."""


class Cancelled(TimeoutError):
    """The error of a job that was cancelled because a later save needs its time or its memory."""


class Job(threading.Thread):
    """A thread that starts at once and calls one function. The caller stops waiting for it if it makes no progress."""

    def __init__(self, work: Callable[[], Any], beside: int = 1) -> None:
        """Starts `work`. The time limit for a stall is multiplied by `beside`, the number of jobs that share the network."""
        super().__init__(name="pccl-checkpoint", daemon=True)
        self._work = work
        self._limit_s = STALL_S * beside
        self._value: Any = None
        # This event replaces `Thread.join`, which can mark a running thread as ended if it is interrupted.
        self._ended = threading.Event()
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
        """Cancels the job. Its thread ends at its next call of `note_progress`, and completes no further file."""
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
    """Records that the calling job makes progress. Raises the job's error if it was cancelled or has timed out.

    A job must call this before it completes a file, because the next save reuses the memory of an abandoned job."""
    if isinstance(job := threading.current_thread(), Job):
        if job.error is not None:
            raise job.error
        job.active_at = time.monotonic()


def in_parallel(work: Callable[[Any], Any], items: Iterable[Any], lanes: int) -> list[Any]:
    """Returns the result of `work` for each item, with at most `lanes` calls running at a time. It takes an item from the
    iterable only shortly before that item's call can start."""
    if lanes == 1:
        return list(map(work, items))
    jobs: list[Job] = []
    for item in items:
        if len(jobs) >= lanes:
            jobs[-lanes].result()
        jobs.append(Job(functools.partial(work, item), lanes))
    return [job.result() for job in jobs]
