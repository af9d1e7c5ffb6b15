"""Tracks this machine's work under `pccl-run --share`: announces machines that join or leave, and writes the final summary."""

from __future__ import annotations

import collections
import contextlib
import itertools
import statistics
import sys
import time
from typing import NamedTuple

from ..._serving import _tell
from .._loop._shared_epochs import SharedEpochs
from .._trainer._calls import RunCalls
from ._replay import Replayer

_SETTLED_STEPS = 3
"""This machine's share of the gradient accumulation is announced once it has been the same for this many steps in a row."""


def _duration(seconds: float) -> str:
    return f"{seconds:.0f} s" if seconds < 300 else f"{seconds / 60:.0f} min" if seconds < 7200 else f"{seconds / 3600:.1f} h"


def _announce(text: str) -> None:
    """Prints a message. A tqdm progress bar is cleared first, and drawn again below the message."""
    bars = getattr(sys.modules.get("tqdm"), "tqdm", None)
    with bars.external_write_mode(sys.stderr) if bars else contextlib.nullcontext():
        _tell(text)


def _change_text(before: int, now: int) -> str:
    count = abs(now - before)
    subject = "a machine has" if count == 1 else f"{count} machines have"
    result = "this one trains alone" if now == 1 else f"{now} machines train together"
    return f"{subject} {'joined' if now > before else 'left'}, so {result}"


class _Mark(NamedTuple):
    """A snapshot of this machine's times and sample counts after one step."""

    busy_s: float
    """A monotonic time in seconds that excludes `overhead_s`."""
    overhead_s: float
    own_samples: int
    run_samples: int


class Tally:
    """Counts this machine's steps and samples, to announce changes of the run and to estimate the time that sharing has saved."""

    def __init__(self, calls: RunCalls, shared: SharedEpochs | None, replayer: Replayer, announces: bool) -> None:
        self._replayer = replayer
        self._calls = calls
        self._shared = shared
        self._announces = announces
        self._steps = 0
        self._machines = 0
        self._most_machines = 1
        self._first: _Mark | None = None
        self._last: collections.deque[_Mark] = collections.deque(maxlen=256)
        self._sizes: collections.deque[int] | None = None
        """This machine's number of batches in each of the last steps, collected after the number of machines has changed.

        It is None while no announcement of the new share is pending."""

    def _overhead_s(self) -> float:
        """Returns the time that the program has spent in PCCL's calls, and in its hooks for the other machines' steps."""
        return self._calls.status.blocked_s + self._replayer.total_s

    def note_step(self) -> None:
        status = self._calls.status
        own, run = (self._shared.places_read, self._shared.position) if self._shared else (0, 0)
        overhead_s = self._overhead_s()
        self._last.append(_Mark(time.monotonic() - overhead_s, overhead_s, own, run))
        self._first = self._first or self._last[-1]
        self._steps += 1
        self._most_machines = max(self._most_machines, status.world_size)
        is_ending = status.left or status.run_finished or (self._shared and run >= self._shared.length)
        if status.world_size and not is_ending and self._announces:
            self._announce_machines(status.world_size)
            self._announce_division()

    def _announce_machines(self, machines: int) -> None:
        before = self._machines
        self._machines = machines
        if machines == max(before, 1):
            return
        _announce(_change_text(before, machines) if before else f"this machine is one of {machines} that train together")
        self._sizes = collections.deque(maxlen=_SETTLED_STEPS)

    def _announce_division(self) -> None:
        if self._sizes is None or not self._shared or (accumulation := self._shared.accumulation).divisor == 1:
            return
        self._sizes.append(accumulation.size)
        if self._sizes.count(accumulation.size) == _SETTLED_STEPS:
            self._sizes = None
            _announce(
                f"the machines divide the gradient accumulation: this one computes {accumulation.size} of the "
                f"{accumulation.stated} batches of each step"
            )

    def _saved_s(self) -> float:
        """Returns the seconds that the other machines have saved this one.

        That is the time that their samples would have taken at this machine's median speed, minus the overhead."""
        assert self._first is not None
        first = self._first
        last = self._last[-1]
        times_s = [
            (after.busy_s - before.busy_s) / (after.own_samples - before.own_samples)
            for before, after in itertools.pairwise(self._last)
            if after.own_samples > before.own_samples
        ]
        run_samples = self._shared.position - first.run_samples if self._shared else 0
        others = run_samples - (last.own_samples - first.own_samples)
        return others * statistics.median(times_s or [0.0]) - (self._overhead_s() - first.overhead_s)

    def summary(self) -> str:
        if not self._steps:
            return "this machine has made no step"
        machines = self._most_machines
        head = "1 machine has trained" if machines == 1 else f"{machines} machines have trained together"
        if not self._shared or self._steps < 2:
            return f"{head}. Since this process started, it has made {self._steps} steps"
        saved_s = self._saved_s()
        share = min(1, self._shared.places_read / self._shared.length)
        return (
            f"{head}. Since this process started, it has had {100 * share:.0f} % of the run's samples in all "
            f"epochs, and has {'saved' if saved_s > -0.5 else 'lost'} about {_duration(abs(saved_s))} against training alone"
        )
