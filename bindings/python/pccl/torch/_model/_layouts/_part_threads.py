"""Runs one thread for each shard of the run that this process serves. The threads vote as the processes of an island do."""

from __future__ import annotations

import concurrent.futures as futures
import threading
from collections.abc import Callable, Sequence
from typing import Any

from ...._enums import Result

_OTHERS_FAIL_S = 5.0


class PartThreads:
    """A pool with one thread for each shard, in which that shard's trainer makes its calls."""

    def __init__(self, size: int) -> None:
        self._size = size
        self._pool = futures.ThreadPoolExecutor(size, "pccl-part")
        self._changed = threading.Condition()
        self._votes: list[tuple[int, int]] = []
        self._has_ended = False

    def agree(self, question: int, value: int) -> int:
        """Waits until all threads have voted, and returns the smallest value, as `Island.agree` does for processes.

        The value 0 means that a thread has failed. Returns -1 if the threads ask different questions, or if `end` was called
        before all have voted."""
        with self._changed:
            (votes := self._votes).append((value, question))
            if len(votes) == self._size:
                self._votes = []
                self._changed.notify_all()
            self._changed.wait_for(lambda: len(votes) == self._size or self._has_ended)
        least = min(votes)[0]
        return least if len(votes) == self._size and (least == 0 or all(asked == question for _, asked in votes)) else -1

    def each(self, work: Callable[[Any], Any], parts: Sequence[Any], interrupt: Callable[[], None]) -> list[Any]:
        """Calls `work` for all shards in parallel, and returns the results.

        After a failure or a signal, it calls `interrupt`, which must end the calls that are still waiting."""
        calls: list[futures.Future[Any]] = []
        try:
            calls.extend(self._pool.submit(work, part) for part in parts)
            # Wait in short intervals, because a signal does not interrupt a wait on Windows.
            while futures.wait(calls, 0.2, futures.FIRST_EXCEPTION).not_done:
                if any(call.done() and call.exception() for call in calls):
                    futures.wait(calls, _OTHERS_FAIL_S)
                    break
            errors = [error for call in calls if call.done() and (error := call.exception())]
        finally:
            if not all(call.done() for call in calls):
                interrupt()
                futures.wait(calls)
        # Raise the original error. The other shards report only a lost connection, which that error has caused.
        if errors:
            raise min(errors, key=lambda error: getattr(error, "result", None) == Result.MASTER_CONNECTION_FAILED)
        return [call.result() for call in calls]

    def end(self) -> None:
        with self._changed:
            self._has_ended = True
            self._changed.notify_all()
