"""Compares a peer's count of steps, and its schedulers, with what its program would have alone. It only warns.

The program's own steps show how many batches a step has, and how far a scheduler moves in one.
"""

from __future__ import annotations

from .._state._schedule_pace import Pacer
from .._training._role import Role
from ._shared_epochs import SharedEpochs, warn_of_count

_FEWEST_STEPS = 12
_ENOUGH_STEPS = 256
_TOLERANCE = 0.25
"""A loop can read ahead, and the run's position between two averages is an estimate."""


def _differ(one: float, other: float) -> bool:
    return abs(one - other) > _TOLERANCE * max(one, other) + 2


class ProgressCheck:
    def __init__(self, shared: SharedEpochs, pacer: Pacer, role: Role) -> None:
        self._shared = shared
        self._pacer = pacer
        self._role = role
        self._steps = 0
        self._batches = 0
        self._first = shared.position, pacer.own_counts()
        self._counts = self._first[1]
        self._moves = [float("inf")] * len(self._counts)
        """By scheduler: the fewest steps that it has made in one of the program."""

    def before_step(self) -> None:
        """The last step of a peer's samples can be short."""
        if self._shared.has_more:
            self._steps = self._steps + 1
            self._batches = self._batches + self._shared.batches_of_step
            made = [now - before for now, before in zip(self._pacer.own_counts(), self._counts, strict=True)]
            self._moves = list(map(min, self._moves, made))

    def after_step(self) -> bool:
        """Returns whether the check is over."""
        shared = self._shared
        self._counts = self._pacer.own_counts()
        if self._steps < (_FEWEST_STEPS if shared.has_epoch_ended else _ENOUGH_STEPS) or not self._batches:
            return False
        alone = shared.epoch_steps if shared.accumulation.stated else shared.epoch_batches * self._steps / self._batches
        if _differ(alone, shared.epoch_steps):
            remedy = "Take each batch from peer.batches() only when the step needs it, and give all steps equally many"
            warn_of_count(self._role, "steps in an epoch", alone, shared.epoch_steps, f"So the schedule is wrong. {remedy}")
            return True
        epochs = shared.epochs_in(shared.position - self._first[0])
        for moves, now, first in zip(self._moves, self._counts, self._first[1], strict=True):
            if moves > 0 and _differ(moves * alone * epochs, now - first):
                remedy = "So the learning rate is wrong. Step the scheduler equally often in each step"
                warn_of_count(self._role, "steps of a scheduler", moves * alone * epochs, now - first, remedy)
                break
        return True
