"""Asks the user about an autosave that may or may not fit the program."""

from __future__ import annotations

from ._training import Difference, listed


def question(url: str, is_final: bool, edits: list[Difference]) -> str:
    """Returns the cause of the stop, and the two ways on. `edits` are the changes of the source since the autosave in `url`."""
    if is_final:
        cause = f"another job has finished this training in {url}, and its data or its code can have changed since"
        loads = "load that model and train nothing"
    else:
        cause = f"the autosave in {url} is unfinished, and {listed(edits)}"
        loads = "resume it with the new code"
    return f"{cause}. Set PCCL_OLD_RUN=load to {loads}, or PCCL_OLD_RUN=ignore to begin again"
