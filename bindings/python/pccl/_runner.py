"""The program's side of the files that it shares with `pccl-run`. src/base/leave_file.h describes them."""

from __future__ import annotations

import atexit
import contextlib
import os
import sys

from . import _pccl

_LEFT = "left\n"
_OVER = "over\n"
_MISSED = "missed\n"
UNFINISHED = 75
"""The exit status of a program that has left an unfinished run, as `PCCL_EXIT_UNFINISHED` in pccl/train.h."""
MISSED_END = 69
"""The exit status of a program whose run has ended without it, as `PCCL_EXIT_MISSED_END` in pccl/train.h."""


def leave_file() -> str:
    """It is empty without `pccl-run`."""
    return os.environ.get("PCCL_LEAVE_FILE", "")


def _read(suffix: str) -> str:
    if leave_file():
        with contextlib.suppress(OSError), open(leave_file() + suffix, encoding="utf-8") as file:
            return file.read()
    return ""


def _append(suffix: str, line: str) -> None:
    if leave_file():
        with contextlib.suppress(OSError), open(leave_file() + suffix, "a", encoding="utf-8") as file:
            file.write(line)


def note_run_is_over() -> None:
    _append(".outcome", _OVER)


def note_own_run(lineage: int) -> None:
    """Records that the program takes part in the run with this id. The record outlasts all restarts by this `pccl-run`."""
    _append(".runs", f"{lineage}\n")


def own_runs() -> frozenset[int]:
    return frozenset(map(int, _read(".runs").split()))


def earlier_starts() -> int:
    return int(_read(".starts") or 0)


def exit_status(can_continue: bool) -> int:
    """Returns the status with which this process must end, because it lacks the final model of its run.

    A launcher ends all its workers when one fails, so only the first takes the status. A parent that has started this process
    through `multiprocessing` must see a failure, or it would go on to the export."""
    if not _is_first_worker():
        return 0
    if not can_continue:
        return MISSED_END
    return UNFINISHED if _is_child() else int(_read(".unfinished-status") or UNFINISHED)


def _is_first_worker() -> bool:
    return os.environ.get("LOCAL_RANK", "0") in ("0", "-1")


def _is_child() -> bool:
    return bool((children := sys.modules.get("multiprocessing")) and children.parent_process())


def _end_with_status() -> None:
    """Gives a program under `pccl-run` that status however it ends, except that an exception keeps its own."""
    outcome = _read(".outcome")
    has_missed = outcome.endswith(_MISSED)
    is_unfinished = outcome.endswith(_LEFT) or (os.path.exists(leave_file()) and not outcome.endswith(_OVER))
    if (has_missed or is_unfinished) and not _is_child() and not hasattr(sys, "last_value"):
        if status := exit_status(can_continue=not has_missed):
            _pccl.fail_at_exit(status)


atexit.register(_end_with_status)
