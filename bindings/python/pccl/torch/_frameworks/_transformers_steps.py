"""Keeps the Trainer of Transformers at the run's step if the peers do not share epochs. Otherwise `Feed` does this."""

from __future__ import annotations

from fractions import Fraction
from typing import Any

from .._loop._loop_state import Loop
from .._loop._participant import Participant
from .._loop._parts import Best, Parts, Stepping
from .._state._schedule_pace import Pacer
from . import _transformers_private as private
from ._patches import Applied, replaced
from ._replay import Skipped, Skips, counts_steps, replay_steps

STEP_END = "on_step_end"


def make_pacer(optimizers: list[Any], schedulers: list[Any]) -> Pacer:
    return Pacer(optimizers, schedulers, [Fraction(1)] * len(schedulers))


class Follower:
    """Makes the participant's step after each step of the Trainer, and moves the Trainer's counters to the run's step."""

    def __init__(self, callback: Any, trainer: Any, peer: Participant, loop: Loop, parts: Parts, epoch_steps: int) -> None:
        """`trainer` is None if the callback is called by a loop that does not belong to a `transformers.Trainer`."""
        self._callback = callback
        self._trainer = trainer
        self._peer = peer
        self._loop = loop
        self._parts = parts
        self._epoch_steps = epoch_steps
        self._skips = Skips(0)
        self._steps_in_epoch = 0
        self.missed = 0
        """The number of the run's steps that this peer has skipped because other peers have made them."""

    def stepping(self, args: Any, state: Any, best: Best | None) -> Stepping:
        return Stepping(make_pacer, args.gradient_accumulation_steps, redraws=True, best=best)

    def patch(self) -> Applied:
        return Applied()

    def begin(self, args: Any, state: Any, evaluated_at: int | None) -> bool:
        """Moves the Trainer to the run's step after the join, and returns whether this peer has missed an evaluation.

        `evaluated_at` is the step of the run's last evaluation if this peer has received the run's best model, and otherwise
        None."""
        self._steps_in_epoch = state.global_step % max(1, self._epoch_steps)
        self._skips = Skips(self._peer.steps)
        has_missed = self._has_evaluation_since(args, state, state.global_step if evaluated_at is None else evaluated_at)
        self._peer.run_ahead((self._peer.steps - state.global_step) * args.gradient_accumulation_steps)
        self._take_step(state)
        return has_missed

    def _has_evaluation_since(self, args: Any, state: Any, step: int) -> bool:
        every = max(1, state.eval_steps if args.eval_strategy == "steps" else self._epoch_steps)
        return bool(self._peer.steps // every > step // every)

    def begin_epoch(self) -> None:
        # Older releases of Accelerate do not tell a batch sampler the epoch.
        if (epoch := private.present_epoch()) is not None:
            self._parts.data.note_epoch(epoch)

    def after_step(self, args: Any, state: Any, control: Any) -> None:
        """Makes the participant's step.

        The Trainer then logs, evaluates, saves or ends its epoch if a skipped step would have done so."""
        skipped = self._step(state)
        if not self._parts.method._role.context.traits.skips_in_epochs:
            return
        if self._trainer is not None:
            self._replay(self._trainer.callback_handler.callbacks, skipped, args, state, control)
        if self._epoch_steps and self.missed:
            state.epoch = skipped.run_step / self._epoch_steps
            if skipped.run_step // self._epoch_steps > (skipped.own_step - 1) // self._epoch_steps:
                control.should_epoch_stop = True
                self._parts.data.cut_epoch(max(0, self._epoch_steps - self._steps_in_epoch) * args.gradient_accumulation_steps)

    def end_epoch(self, state: Any, control: Any) -> bool:
        """Notes the end of an epoch.

        Returns whether the run can have ended since the last step, so that the caller must check that."""
        self._steps_in_epoch = 0
        return False

    def synchronize(self) -> None:
        """Synchronizes this peer's model with the run. Call it before an evaluation."""
        self._peer.synchronize()

    def _step(self, state: Any) -> Skipped:
        if self._peer.in_run:
            self._peer.step(private.loss_of(self._trainer))
        self._take_step(state)
        self._steps_in_epoch += 1
        return self._skips.take(self._peer.steps)

    def _take_step(self, state: Any) -> None:
        """Sets the Trainer's step to the run's."""
        missed = self._peer.steps - state.global_step
        state.global_step += missed
        self.missed += missed
        private.skip_steps(self._trainer, missed)

    def _replay(self, callbacks: list[Any], skipped: Skipped, args: Any, state: Any, control: Any) -> None:
        if skipped.steps <= 0:
            return
        handler = self._trainer.callback_handler
        counting = [one for one in callbacks if one is self._callback or counts_steps(one, STEP_END)]

        def call(callback: Any, hook: str, step: int) -> None:
            state.global_step = step
            with replaced(handler, "callbacks", [callback]):
                handler.call_event(hook, args, state, control)

        replay_steps(counting, self._callback, STEP_END, skipped.own_step, skipped.run_step, call)
        state.global_step = skipped.run_step
