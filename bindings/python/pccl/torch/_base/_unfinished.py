"""Defines the exit of a program that lacks the final model of its run."""

from __future__ import annotations

from typing import NoReturn

from ... import _runner
from ..._serving import _tell


class Unfinished(SystemExit):
    """Ends a program before its export, because this peer has left the run and lacks the final model.

    The exit status is 75 if a restart can continue the run, as after a spot notice, SIGTERM or `pccl-ctl pause`. It is 69 if the
    run has ended without this peer. Catch the exception to do something first, and then raise it again.
    """

    def __init__(self, can_continue: bool) -> None:
        super().__init__(_runner.exit_status(can_continue))
        self.can_continue = can_continue
        """Whether a restart of the program can continue the run."""

    def __reduce__(self) -> tuple[type[Unfinished], tuple[bool]]:
        return type(self), (self.can_continue,)


def end_without_export(can_continue: bool) -> NoReturn:
    cause = "this machine has left the unfinished run" if can_continue else "the run has finished or paused without this machine"
    _tell(f"the program cannot go on to its export: {cause}, so it lacks the final model")
    raise Unfinished(can_continue) from None
