"""Exchanges notes with the launcher `pccl-run --share`, as small files in its folder. Without that launcher, there are no
notes."""

from __future__ import annotations

import contextlib
import os
import pathlib
from typing import Literal

Note = Literal["settings", "command", "attached", "left", "model", "summary"]
"""The names of the files in the launcher's folder. The launcher writes the first two, and the program writes the others."""
has_participant = False
"""Whether the program has created a `Participant` itself in this process, and not through a framework's callback."""


def write(note: Note, text: str = "yes") -> None:
    with contextlib.suppress(KeyError, OSError):
        (new := pathlib.Path(os.environ["PCCL_SHARE"], f"{note}.{os.getpid()}")).write_text(text, "utf-8")
        new.replace(new.with_name(note))


def read(note: Note) -> str:
    with contextlib.suppress(KeyError, FileNotFoundError):
        return pathlib.Path(os.environ["PCCL_SHARE"], note).read_text("utf-8")
    return ""


def note_refusal(cause: str) -> None:
    """Tells `pccl-run` that the program is about to fail for a cause that each restart would meet again."""
    with contextlib.suppress(KeyError, OSError):
        pathlib.Path(os.environ["PCCL_LEAVE_FILE"] + ".refused").write_text(cause, "utf-8")


def refusal[E: Exception](error: E) -> E:
    """Returns an error after which `pccl-run` does not start the program again."""
    note_refusal(str(error))
    return error


def old_run() -> str:
    """Returns the user's answer about an earlier run that may or may not fit the program: "load", "ignore" or an empty string."""
    word = os.environ.get("PCCL_OLD_RUN", "").strip().lower()
    if word not in ("", "load", "ignore"):
        raise refusal(ValueError(f"invalid argument: PCCL_OLD_RUN is {word!r}. Set it to load or ignore"))
    return word


def ended_epoch_early(how: str) -> ValueError:
    return refusal(
        ValueError(
            f"the program cannot end a shared epoch early: {how}. Give its sampler fewer samples instead, or set "
            "share_epochs to false"
        )
    )


def lacks_best_model(which: str) -> RuntimeError:
    advice = "Use the export of a peer that has been in the run from its start"
    return refusal(RuntimeError(f"this peer must not export: it lacks the run's best model, {which}. {advice}"))


def of_sharing[E: Exception](error: E) -> E:
    """Marks and returns an error that occurs only because the peers share their epochs, so that its report can suggest
    share_epochs=false."""
    vars(error)["is_of_sharing"] = True
    return error
