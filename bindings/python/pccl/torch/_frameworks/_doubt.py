"""Asks the user about an autosave that may or may not fit the program, and reads the answer from `PCCL_OLD_RUN`."""

from __future__ import annotations

import os

from .._base import _launcher
from ._training import Difference, listed


def answer() -> str:
    """Returns "load" or "ignore", or an empty string if the user has not decided."""
    word = os.environ.get("PCCL_OLD_RUN", "").strip().lower()
    if word not in ("", "load", "ignore"):
        raise _launcher.refusal(ValueError(f"invalid argument: PCCL_OLD_RUN is {word!r}. Set it to load or ignore"))
    return word


def question(url: str, is_final: bool, edits: list[Difference]) -> str:
    """Returns the cause of the stop, and the two ways on. `edits` are the changes of the source since the autosave in `url`."""
    if is_final:
        cause = f"another job has finished this training in {url}, and its data or its code can have changed since"
        loads = "load that model and train nothing"
    else:
        cause = f"the autosave in {url} is unfinished, and {listed(edits)}"
        loads = "resume it with the new code"
    return f"{cause}. Set PCCL_OLD_RUN=load to {loads}, or PCCL_OLD_RUN=ignore to begin again"
