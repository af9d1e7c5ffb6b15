"""The notes in the folder of `pccl-run --share`. Without that launcher, there are none."""

from __future__ import annotations

import contextlib
import os
import pathlib
from typing import Literal, NoReturn, TypeVar

from ..._serving import _tell

Note = Literal["settings", "command", "attached", "refused", "left", "model", "summary"]
"""The launcher writes the first two, and the program the others."""
_Error = TypeVar("_Error", bound=Exception)
has_participant = False
"""This process has made one without a callback."""


def write(note: Note, text: str = "yes") -> None:
    with contextlib.suppress(KeyError, OSError):
        (new := pathlib.Path(os.environ["PCCL_SHARE"], f"{note}.{os.getpid()}")).write_text(text, "utf-8")
        new.replace(new.with_name(note))


def read(note: Note) -> str:
    with contextlib.suppress(KeyError, FileNotFoundError):
        return pathlib.Path(os.environ["PCCL_SHARE"], note).read_text("utf-8")
    return ""


def end_without_export() -> NoReturn:
    _tell("the program ends before its export, because this machine has left the run and lacks the final model")
    raise SystemExit(0)  # pccl/_runner.py replaces this by the status of --unfinished-status


def of_sharing(error: _Error) -> _Error:
    """Marks a refusal that a program without shared epochs would not get."""
    vars(error)["is_of_sharing"] = True
    return error
