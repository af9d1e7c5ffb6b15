"""The program's side of the files that it shares with `pccl-run`. src/base/leave_file.h describes them."""

from __future__ import annotations

import atexit
import contextlib
import os
import sys

from . import _pccl

_LEFT = "left\n"
_OVER = "over\n"


def leave_file() -> str:
    """It is empty without `pccl-run`."""
    return os.environ.get("PCCL_LEAVE_FILE", "")


def _read(suffix: str) -> str:
    if leave_file():
        with contextlib.suppress(OSError), open(leave_file() + suffix, encoding="utf-8") as file:
            return file.read()
    return ""


def _note_outcome(line: str) -> None:
    if leave_file():
        with contextlib.suppress(OSError), open(f"{leave_file()}.outcome", "a", encoding="utf-8") as file:
            file.write(line)


def note_run_is_over() -> None:
    _note_outcome(_OVER)


def note_left_unfinished() -> None:
    _note_outcome(_LEFT)


def earlier_starts() -> int:
    return int(_read(".starts") or 0)


def unfinished_status() -> int:
    """The status of `--unfinished-status` if this program has left an unfinished run, and otherwise 0."""
    outcome = _read(".outcome")
    is_unfinished = outcome.endswith(_LEFT) or (os.path.exists(leave_file()) and not outcome.endswith(_OVER))
    return int(_read(".unfinished-status") or 0) if is_unfinished else 0


def _end_with_status() -> None:
    """A launcher ends all its workers when one fails, so only the first takes the status. An exception keeps its own."""
    is_child = (children := sys.modules.get("multiprocessing")) and children.parent_process()
    is_first = os.environ.get("LOCAL_RANK", "0") in ("0", "-1") and not is_child
    if is_first and not hasattr(sys, "last_value") and (status := unfinished_status()):
        _pccl.fail_at_exit(status)


atexit.register(_end_with_status)
