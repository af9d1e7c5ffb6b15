"""Measures how far Lightning's `global_step` moves in one step of a peer. Pure.

With manual optimization, it moves once for each call of an optimizer, and only the module knows how often that happens.
"""

from __future__ import annotations

import math
from fractions import Fraction


class UpdatePace:
    def __init__(self, expected: Fraction) -> None:
        """`expected` applies until this peer has made an update."""
        self.per_step = expected
        self._steps = 0
        self._updates = 0
        """These count the measured steps, and the updates in them."""
        self._skipped = 0
        self._credited = 0
        """These count the steps of other peers, and the updates that `global_step` has received for them."""

    def inherit(self, steps: int) -> None:
        """`per_step` was measured over these steps, by a member or before a checkpoint. They outweigh a few own steps."""
        self._steps = steps
        self._updates = round(steps * self.per_step)

    def note_step(self, updates: int) -> None:
        """A measurement ends with an update, so that the batches of an open accumulation do not lower it."""
        self._steps += 1
        self._updates += updates
        if updates > 0:
            self.per_step = Fraction(self._updates, self._steps)

    def skip(self, steps: int) -> int:
        """Returns the updates that `global_step` must add for these steps. It goes back only if the run does."""
        self._skipped += steps
        due = math.floor(self._skipped * self.per_step) - self._credited if self._updates else 0
        due = due if steps < 0 else max(due, 0)
        self._credited += due
        return due

    def steps_for(self, updates: int) -> int:
        """The steps that these updates need. Before the first update, the result is a lower bound."""
        if not self._updates and self._steps:
            return updates * (self._steps + 1) - self._steps
        return math.ceil(updates / self.per_step)
