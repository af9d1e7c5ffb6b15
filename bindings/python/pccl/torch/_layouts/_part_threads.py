"""The threads of a process that serves several parts. They agree as the processes of an island do."""

from __future__ import annotations

import concurrent.futures as futures
import threading
from collections.abc import Callable, Sequence
from typing import Any

from ..._enums import Result

_OTHERS_FAIL_S = 5.0


class PartThreads:
    def __init__(self, size: int) -> None:
        self._size = size
        self._pool = futures.ThreadPoolExecutor(size, "pccl-part")
        self._changed = threading.Condition()
        self._votes: list[tuple[int, int]] = []
        self._has_ended = False

    def agree(self, question: int, value: int) -> int:
        """As Island.agree."""
        with self._changed:
            (votes := self._votes).append((value, question))
            if len(votes) == self._size:
                self._votes = []
                self._changed.notify_all()
            self._changed.wait_for(lambda: len(votes) == self._size or self._has_ended)
        least = min(votes)[0]
        return least if len(votes) == self._size and (least == 0 or all(asked == question for _, asked in votes)) else -1

    def each(self, work: Callable[[Any], Any], parts: Sequence[Any], interrupt: Callable[[], None]) -> list[Any]:
        """Works on all parts at once. `interrupt` must end the calls that still wait after a failure or a signal."""
        calls: list[futures.Future[Any]] = []
        try:
            calls.extend(self._pool.submit(work, part) for part in parts)
            while futures.wait(calls, 0.2, futures.FIRST_EXCEPTION).not_done:  # Windows does not interrupt a wait
                if any(call.done() and call.exception() for call in calls):
                    futures.wait(calls, _OTHERS_FAIL_S)
                    break
            errors = [error for call in calls if call.done() and (error := call.exception())]
        finally:
            if not all(call.done() for call in calls):
                interrupt()
                futures.wait(calls)
        if errors:  # the other parts only report that one has failed
            raise min(errors, key=lambda error: getattr(error, "result", None) == Result.MASTER_CONNECTION_FAILED)
        return [call.result() for call in calls]

    def end(self) -> None:
        with self._changed:
            self._has_ended = True
            self._changed.notify_all()
