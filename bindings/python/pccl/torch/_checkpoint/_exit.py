"""Gives a process whose model is not saved a failing exit status. With status 0, a scheduler would delete the machine."""

from __future__ import annotations

import atexit
import multiprocessing
import multiprocessing.util
import os
import sys

from ... import _pccl
from ..._serving import _tell

_failures: dict[tuple[int, str], str] = {}
"""The reason why a model is not saved, by process id and URL of the checkpoint directory."""


def _report() -> bool:
    own = [(url, why) for (process, url), why in _failures.items() if process == os.getpid()]
    for url, why in own:
        _tell(
            f"this process ends with a failure, because its model is not saved in {url}: {why}. Correct that, and start it again"
        )
    return bool(own)


def _end_child() -> None:
    """Ends a child of multiprocessing with status 1 if its model is not saved. Such a child can skip the handlers of `atexit`."""
    if _report():
        sys.stdout.flush()
        sys.stderr.flush()
        os._exit(1)


def note_unsaved(url: str, why: str) -> None:
    """Records that the model is not saved in `url`, so that this process will exit with status 1."""
    _failures[os.getpid(), url] = why
    if multiprocessing.parent_process():
        multiprocessing.util.Finalize(None, _end_child, exitpriority=-1000)


def excuse(url: str) -> None:
    """Forgets a failed save to `url`, so that it no longer changes this process's exit status."""
    _failures.pop((os.getpid(), url), None)


atexit.register(lambda: _pccl.fail_at_exit(1) if _report() else None)
