"""Converts between a run's position and its epochs."""

from __future__ import annotations

import math
from typing import Any

from ._options import ENDLESS


class EpochBounds:
    """Knows at which position each epoch begins. The epochs of this class all have `places` samples."""

    def __init__(self, places: int, most_epochs: int | None = None) -> None:
        self._places = places
        self.most_epochs = most_epochs or math.inf
        """The run ends after this many epochs, even if it has not reached its length."""

    def begin_of(self, epoch: int) -> int:
        return epoch * self._places

    def epoch_at(self, position: int) -> int:
        return position // self._places

    def note(self, position: int, epoch: float) -> None:
        """Takes a position of the run, and the field `epoch` of the status that has it."""

    def known(self, first: int) -> list[tuple[int, int]]:
        """Returns the number and the beginning of each epoch from `first` on, if they cannot be computed."""
        return []

    def learn(self, progress: dict[str, Any]) -> None:
        """Takes the result of `known` from the progress that a member or a checkpoint describes."""
        for number, begin in progress.get("begins", []):
            self.note(begin, number)


class PassBounds(EpochBounds):
    """The epochs of a stream, each of which ends with a pass. A peer learns their beginnings as the run reaches them."""

    def __init__(self, most_epochs: int | None) -> None:
        super().__init__(ENDLESS, most_epochs)
        self._begins = {0: 0}

    def begin_of(self, epoch: int) -> int:
        """An epoch that this peer has missed counts as empty, and a future one as beyond the end of any run."""
        if epoch in self._begins:
            return self._begins[epoch]
        return next((begin for number, begin in self._begins.items() if number > epoch), 2**62)

    def epoch_at(self, position: int) -> int:
        return next(number for number, begin in reversed(self._begins.items()) if begin <= position)

    def note(self, position: int, epoch: float) -> None:
        """The fraction of that field counts the batches since the epoch's beginning, in units of 1 / ENDLESS."""
        number, within = divmod(round(epoch * ENDLESS), ENDLESS)
        while self._begins and next(reversed(self._begins)) >= number:
            self._begins.popitem()
        self._begins[number] = position - within

    def known(self, first: int) -> list[tuple[int, int]]:
        return [(number, begin) for number, begin in self._begins.items() if number >= first]
