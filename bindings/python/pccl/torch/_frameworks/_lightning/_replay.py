"""Shows the batch hooks of a Lightning program each step of the run."""

from __future__ import annotations

import contextlib
import math
from collections.abc import Callable
from fractions import Fraction
from typing import Any

from .._patches import replaced
from .._replay import Call, Replayer, StepHooks, wants_replay
from . import _private as private

_START = "on_train_batch_start"
_END = "on_train_batch_end"
_FOLLOW_THE_RUN = {"LambdaCallback", "WeightAveraging"}
"""The built-in callbacks that are replayed. The others measure or save, which a skipped step must not repeat."""


def _is_replayed(owner: Any) -> bool:
    """Returns whether a callback or a module has a batch hook of the program that must see the steps of the other peers."""
    if hasattr(owner, "pccl_replay"):
        return wants_replay(owner)
    return bool(private.kinds_of(owner) & _FOLLOW_THE_RUN) or any(private.overrides(owner, hook) for hook in (_START, _END))


def _do_nothing(*_: Any, **__: Any) -> None:
    """Takes the place of a hook that has seen the present step already."""


class BatchHooks:
    """Adds the calls of `on_train_batch_start` and `on_train_batch_end` that Lightning lacks, and mutes those that it repeats.

    PCCL's callback `own` gets each of Lightning's calls first, and passes it on to this object."""

    def __init__(self, trainer: Any, own: Any, step: int, replayer: Replayer) -> None:
        self._trainer = trainer
        self._own = own
        self._hooks = StepHooks(step)
        self._replayer = replayer
        self._within_batch = contextlib.ExitStack()
        self._last: tuple[Any, Any] | None = None
        """The outputs and the batch of this peer's last step, which stand in for those of other peers."""

    def _owners(self) -> list[Any]:
        return [
            one
            for one in (*self._trainer.callbacks, self._trainer.lightning_module)
            if one is not self._own and _is_replayed(one)
        ]

    def _mute(self, hook: str) -> None:
        for owner in self._owners():
            self._within_batch.enter_context(replaced(owner, hook, _do_nothing))

    def run_batch(self, advance: Callable[[], None]) -> None:
        """Runs one batch of Lightning's loop."""
        trainer = self._trainer
        with self._within_batch:
            if trainer.callbacks[0] is not self._own:
                own_first = sorted(trainer.callbacks, key=lambda one: one is not self._own)
                self._within_batch.enter_context(replaced(trainer, "callbacks", own_first))
            advance()

    def start(self) -> None:
        if not self._hooks.begin():
            self._mute(_START)

    def end_within_step(self) -> None:
        self._hooks.end_within_step()

    def end_step(self, run_step: int, per_step: Fraction, is_divided: bool, outputs: Any, batch: Any) -> None:
        """Call this when the trainer is at the run's step. One step adds `per_step` to its `global_step`."""
        self._last = outputs, batch
        calls = self._hooks.reach(run_step, self._trainer.accumulate_grad_batches, is_divided)
        self._replay(calls, len(calls) - 1, run_step, per_step)
        if not calls:
            self._mute(_END)

    def catch_up(self, run_step: int, per_step: Fraction) -> None:
        """Shows the hooks the steps that other peers have made since this peer's last one, outside of any batch."""
        calls = self._hooks.reach(run_step, self._trainer.accumulate_grad_batches, is_divided=True)
        # A peer that has had no batch yet is like a script that resumes at the run's step.
        self._replay(calls, len(calls) if self._last else 0, run_step, per_step)

    def _replay(self, calls: list[Call], count: int, run_step: int, per_step: Fraction) -> None:
        """Makes the first `count` of these calls."""
        trainer = self._trainer
        module = trainer.lightning_module
        present = trainer.global_step
        last_index = private.progress_of(trainer).batches_ready - 1

        def make(owner: Any, number: int, call: Call) -> None:
            assert self._last is not None
            private.set_global_step(trainer, present - math.floor((run_step - call.step) * per_step))
            index = max(0, last_index - (len(calls) - 1 - number) // 2)
            arguments = (*self._last, index) if call.is_end else (self._last[1], index)
            hook = _END if call.is_end else _START
            with private.allowing_logs(module, hook):
                getattr(owner, hook)(*(() if owner is module else (trainer, module)), *arguments)

        with contextlib.ExitStack() as replay:
            replay.callback(private.set_global_step, trainer, present)
            # PCCL has measured how often the program steps these schedulers, and has advanced them for the skipped steps.
            for config in () if module.automatic_optimization else trainer.lr_scheduler_configs:
                replay.enter_context(replaced(config.scheduler, "step", _do_nothing))
            self._replayer.replay(calls[:count], self._owners() if count > 0 else [], make)
