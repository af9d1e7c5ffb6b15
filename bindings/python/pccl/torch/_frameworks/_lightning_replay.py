"""Gives Lightning's callbacks the steps that their peer has skipped."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from .._loop._loop_state import Skipped
from . import _lightning_private as private
from ._replay import counts_steps, missed_steps

_REPLAYED = {"Callback", "LambdaCallback", "WeightAveraging", "EMAWeightAveraging"}
"""Lightning's other callbacks measure or save, which a skipped step must not do again."""


def _kinds_of(callback: Any) -> set[str]:
    return {kind.__name__ for kind in type(callback).__mro__ if kind.__module__.startswith(("lightning.", "pytorch_lightning."))}


@dataclass(frozen=True)
class Replay:
    trainer: Any
    per_step: int
    """The number that one step adds to `global_step`."""
    arguments: tuple[Any, ...]
    """Those of the present `on_train_batch_end`."""

    def anticipate(self, skipped: int) -> None:
        """Before a step that will probably skip as many. The first half of them has had weights more like the present ones, which
        an average of the weights therefore gets now. It ignores a step that it has had."""
        averages = [one for one in self.trainer.callbacks if "WeightAveraging" in _kinds_of(one)]
        self._call([(ahead, averages) for ahead in range(skipped // 2 + 1)] if averages else [])

    def follow(self, own: Any, skipped: Skipped) -> None:
        """The trainer has the run's step."""
        counting = [
            one
            for one in self.trainer.callbacks
            if one is own or (_kinds_of(one) <= _REPLAYED and counts_steps(one, "on_train_batch_end"))
        ]
        missed = missed_steps(counting, own, skipped.own_step, skipped.run_step)
        self._call([(step - skipped.run_step, callbacks) for step, callbacks in missed])

    def _call(self, calls: list[tuple[int, list[Any]]]) -> None:
        present = self.trainer.global_step
        for ahead, callbacks in calls:
            private.set_global_step(self.trainer, present + ahead * self.per_step)
            try:
                for callback in callbacks:
                    callback.on_train_batch_end(self.trainer, *self.arguments)
            finally:
                private.set_global_step(self.trainer, present)
