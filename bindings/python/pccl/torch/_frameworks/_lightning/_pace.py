"""Measures how far Lightning's `global_step` moves in one step of a peer. Pure.

With manual optimization, it moves once for each call of an optimizer, and only the module knows how often that happens.
"""

from __future__ import annotations

import math
from fractions import Fraction


class UpdatePace:
    """Measures the mean number of optimizer updates (increments of Lightning's `global_step`) in one training step."""

    def __init__(self, expected: Fraction) -> None:
        """Starts with the `expected` number of optimizer updates per step, which applies until this peer has made an update."""
        self.per_step = expected
        self._steps = 0
        """The number of steps that the measurement covers."""
        self._updates = 0
        """The number of optimizer updates in the measured steps."""
        self._skipped = 0
        """The number of steps that this peer has skipped because other peers have made them."""
        self._credited = 0
        """The number of updates that have been added to `global_step` for the skipped steps."""

    def inherit(self, steps: int) -> None:
        """Treats `per_step` as already measured over `steps` steps, by another peer or before a checkpoint.

        A few steps of this peer then change it only a little."""
        self._steps = steps
        self._updates = round(steps * self.per_step)

    def note_step(self, updates: int) -> None:
        """Counts one step with this number of optimizer updates.

        `per_step` changes only at a step with an update, so that the batches of an unfinished accumulation do not lower it."""
        self._steps += 1
        self._updates += updates
        if updates > 0:
            self.per_step = Fraction(self._updates, self._steps)

    def skip(self, steps: int) -> int:
        """Returns how much `global_step` must grow for these skipped steps.

        The result is negative only if the run has gone back."""
        self._skipped += steps
        due = math.floor(self._skipped * self.per_step) - self._credited if self._updates else 0
        due = due if steps < 0 else max(due, 0)
        self._credited += due
        return due

    def steps_for(self, updates: int) -> int:
        """Returns how many steps are needed for `updates` optimizer updates. Before the first update, this is a lower bound."""
        if not self._updates and self._steps:
            return updates * (self._steps + 1) - self._steps
        return math.ceil(updates / self.per_step)
