"""The calls of a communicator that serve the people who operate the run."""

from __future__ import annotations

import os

from . import _pccl
from ._arguments import number, path as path_of


class OperatorCalls:
    _communicator: _pccl.Communicator

    def publish(self, **values: float) -> None:
        """Shows numbers in the status of the run: `communicator.publish(loss=loss.item(), tokens_per_s=rate)`. The status page draws their means
        over the members. A value that is not finite leaves a gap.
        At most 64 names. Returns at once; any thread."""
        for name, value in values.items():
            self._communicator.publish(name, number(value, name, nan=True))

    @property
    def leave_requested(self) -> bool:
        """Whether an operator has asked this peer to leave the run. Trainers then leave by themselves; other programs call `disconnect` or
        `close` where they can stop."""
        return self._communicator.leave_requested

    def write_trace(self, path: str | os.PathLike[str]) -> None:
        """Writes the last 16384 events of this peer to a file that https://ui.perfetto.dev opens. `pccl-trace merge` joins the files of several
        peers. Works while other threads wait in calls."""
        self._communicator.write_trace(path_of(path, "path"))
