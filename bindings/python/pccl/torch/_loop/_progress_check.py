"""Checks that PCCL's step count and the schedulers advance as they would if the program ran alone. It only warns.

The program's actual steps show how many batches a step has, and how far a scheduler moves in one step.
"""

from __future__ import annotations

from .._model._schedules._schedule_pace import Pacer
from ._shared_epochs import SharedEpochs, wrong_count

_FEWEST_STEPS = 12
_ENOUGH_STEPS = 256
_TOLERANCE = 0.25
"""The relative difference between two counts that is still accepted. It is large because a loop can read ahead, and because the
run's position between two averages is only an estimate."""


def _differ(one: float, other: float) -> bool:
    return abs(one - other) > _TOLERANCE * max(one, other) + 2


class ProgressCheck:
    """Observes a program's first steps in shared epochs, and raises if PCCL's step count or a scheduler does not match them."""

    def __init__(self, shared: SharedEpochs, pacer: Pacer) -> None:
        self._shared = shared
        self._pacer = pacer
        self._steps = 0
        self._batches = 0
        self._first = shared.position, pacer.own_counts()
        self._counts = self._first[1]
        self._moves = [float("inf")] * len(self._counts)
        """The fewest steps that each scheduler has made during one optimizer step of the program."""

    def before_step(self) -> None:
        """Records the batches and the scheduler steps of the current optimizer step.

        A step after which the peer has no further samples is ignored, because it can have fewer batches than usual."""
        if self._shared.has_more:
            self._steps = self._steps + 1
            self._batches = self._batches + self._shared.batches_of_step
            made = [now - before for now, before in zip(self._pacer.own_counts(), self._counts, strict=True)]
            self._moves = list(map(min, self._moves, made))

    def after_step(self) -> bool:
        """Compares the counts once enough steps were observed, and raises for a mismatch. Returns whether the check is over."""
        shared = self._shared
        self._counts = self._pacer.own_counts()
        if self._steps < (_FEWEST_STEPS if shared.has_epoch_ended else _ENOUGH_STEPS) or not self._batches:
            return False
        alone = shared.epoch_steps if shared.accumulation.stated else shared.epoch_batches * self._steps / self._batches
        if _differ(alone, shared.epoch_steps):
            remedy = "Take each batch from peer.batches() only when the step needs it, and give all steps equally many"
            raise wrong_count("steps in an epoch", alone, shared.epoch_steps, remedy)
        epochs = shared.epochs_in(shared.position - self._first[0])
        for moves, now, first in zip(self._moves, self._counts, self._first[1], strict=True):
            if moves > 0 and _differ(moves * alone * epochs, now - first):
                remedy = "Step the scheduler equally often in each step"
                raise wrong_count("steps of a scheduler", moves * alone * epochs, now - first, remedy)
        return True
