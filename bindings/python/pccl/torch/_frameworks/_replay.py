"""Shows a program's hooks each step of the run once and in order, although this peer makes only some of the steps itself."""

from __future__ import annotations

import collections
import time
from collections.abc import Callable, Iterable
from typing import Any, NamedTuple

from .._base._launcher import refusal

_LONGEST_REPLAY_S = 60.0
_LEAST_GROWTH = 1.2
"""A peer falls behind for good if each of its replays has this many times the calls of the one before."""


class Skipped(NamedTuple):
    """A jump in the step count: the framework's loop has counted to `own_step`, and must continue from the run's `run_step`."""

    own_step: int
    run_step: int

    @property
    def steps(self) -> int:
        """The number of skipped steps. It is negative if the run has gone back, for example to a checkpoint."""
        return self.run_step - self.own_step


class Skips:
    """Detects the steps that this peer skips, by comparing the run's step with the one after the previous call."""

    def __init__(self, step: int) -> None:
        self._step = step

    def take(self, run_step: int, own_steps: int = 1) -> Skipped:
        """Returns the jump since the last call, given that the framework's loop has made `own_steps` itself.

        Call it after each step of that loop, whatever the training method."""
        skipped = Skipped(self._step + own_steps, run_step)
        self._step = run_step
        return skipped


def wants_replay(owner: Any) -> bool:
    """Returns whether the hooks of a callback or module follow the run's steps, and not this peer's own."""
    return bool(getattr(owner, "pccl_replay", True))


class Call(NamedTuple):
    """A call of the hooks for the beginning or the end of a batch or step."""

    is_end: bool
    step: int
    """The number of the run's steps that are complete at that moment."""


class StepHooks:
    """Knows which calls the hooks have got, and returns those that they lack. It calls nothing itself.

    Beginnings and ends alternate. Transformers has one such pair for each step, and Lightning one for each batch. If a step of
    this peer leaves the run's step as it was, its pair stays open until the run moves on."""

    def __init__(self, step: int) -> None:
        self._step = step
        self._is_open = False
        self._pairs = 0
        """The number of complete pairs since the last step has ended."""

    def begin(self) -> bool:
        """Notes that this peer begins a batch or step, and returns whether the hooks must see that."""
        was_open = self._is_open
        self._is_open = True
        return not was_open

    def end_within_step(self) -> None:
        """Notes that the hooks have seen the end of a batch that only accumulates gradients."""
        self._is_open = False
        self._pairs += 1

    def reach(self, run_step: int, pairs_per_step: int = 1, is_divided: bool = False) -> list[Call]:
        """Returns the calls that bring the hooks to `run_step`. The last one is an end. The list is empty if they are there.

        If this peer has computed only a part of its step's batches, pass `is_divided`, so that the hooks get the others too."""
        calls = []
        # A run that has gone back is like a resumed script, whose hooks see some steps again.
        self._step = min(self._step, run_step)
        is_whole = self._is_open and not is_divided
        while self._step < run_step:
            if self.begin():
                calls.append(Call(False, self._step))
            self.end_within_step()
            if is_whole or self._pairs >= pairs_per_step:
                self._step += 1
                self._pairs = 0
            is_whole = False
            calls.append(Call(True, self._step))
        return calls


class Replayer:
    """Makes the calls for the steps of other peers, and stops the program if they take longer than the run needs for them."""

    def __init__(self) -> None:
        self.total_s = 0.0
        """The time that all these calls have taken."""
        self._last_calls = 0
        self._growths = 0

    def replay(self, calls: list[Call], owners: Iterable[Any], make: Callable[[Any, int, Call], None]) -> None:
        """Calls `make` with each owner of hooks, the index of each call, and that call."""
        owners = list(owners)
        spent_s: collections.Counter[int] = collections.Counter()
        for number, call in enumerate(calls):
            for index, owner in enumerate(owners):
                began = time.monotonic()
                make(owner, number, call)
                spent_s[index] += time.monotonic() - began  # type: ignore[assignment]
        self.total_s += spent_s.total()
        self._growths = self._growths + 1 if len(calls) > _LEAST_GROWTH * self._last_calls > 0 else 0
        self._last_calls = len(calls)
        if self._growths >= 2 and spent_s.total() > _LONGEST_REPLAY_S:
            [(slowest, seconds)] = spent_s.most_common(1)
            raise refusal(
                RuntimeError(
                    f"this machine cannot keep up with the run: the step hooks of {type(owners[slowest]).__name__} took "
                    f"{seconds:.0f} s for the steps of the other machines. Make them faster, or give that object the attribute "
                    "pccl_replay = False if it needs only this machine's steps"
                )
            )
