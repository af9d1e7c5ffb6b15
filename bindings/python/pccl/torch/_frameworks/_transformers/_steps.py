"""Keeps the Trainer of Transformers at the run's step if the peers do not share epochs. Otherwise `Feed` does this."""

from __future__ import annotations

import importlib
from collections.abc import Callable, Iterator
from fractions import Fraction
from typing import Any

from ..._loop._loop_state import Loop
from ..._loop._participant import Participant
from ..._loop._parts import Best, Parts, Stepping
from ..._model._schedules._schedule_pace import Pacer
from .._patches import Applied
from .._replay import Call, Replayer, Skipped, Skips, StepHooks, wants_replay
from .._step_view import StepViews
from . import _private as private
from ._patches import PATCHES

_transformers: Any = importlib.import_module("transformers")
_WITHOUT_GRADIENTS = (_transformers.DefaultFlowCallback, _transformers.PrinterCallback, _transformers.ProgressCallback)
"""The hooks of exactly these classes never touch a gradient. A subclass can."""
_FLAGS_OF_A_STEP = "should_log", "should_evaluate", "should_save"
"""The flags of `TrainerControl` that the Trainer clears at the beginning of each step."""


def make_pacer(optimizers: list[Any], schedulers: list[Any]) -> Pacer:
    return Pacer(optimizers, schedulers, [Fraction(1)] * len(schedulers))


def _call_only(handler: Any, chosen: list[Any], event: Callable[[], Any]) -> Any:
    """Runs an event of the callback handler for the chosen callbacks alone.

    A hook can make the Trainer evaluate or save, which all callbacks must see. So the handler gets its list back as soon as its
    loop has begun."""
    everyone = handler.callbacks

    def once() -> Iterator[Any]:
        handler.callbacks = everyone
        yield from chosen

    handler.callbacks = once()
    try:
        return event()
    finally:
        handler.callbacks = everyone


class WorkCount:
    """Estimates a count of the other machines, such as their tokens. Their batches count as this peer's average batch."""

    def __init__(self) -> None:
        self._own_count = 0.0
        self._own_batches = 0
        self._uncounted_batches = 0.0

    def add(self, own_count: float, own_batches: int, other_batches: float) -> int:
        """Notes the batches since the last call, and returns the count of those that other machines have computed."""
        self._own_count += own_count
        self._own_batches += own_batches
        self._uncounted_batches += other_batches
        if not self._own_batches or self._uncounted_batches <= 0:
            return 0
        others = self._uncounted_batches * self._own_count / self._own_batches
        self._uncounted_batches = 0
        return round(others)


class WorkCounts:
    """Keeps `num_input_tokens_seen` and `total_flos` at the run's step."""

    def __init__(self, trainer: Any, state: Any) -> None:
        self._trainer = trainer
        self._tokens = WorkCount()
        self._operations = WorkCount()
        self._note(state)

    def _note(self, state: Any) -> None:
        self._seen_tokens = getattr(state, "num_input_tokens_seen", 0)
        self._stored_operations = getattr(state, "total_flos", 0)
        self._recent_operations = getattr(self._trainer, "current_flos", 0)

    def follow(self, state: Any, own_batches: int, other_batches: float) -> None:
        own_tokens = state.num_input_tokens_seen - self._seen_tokens
        state.num_input_tokens_seen += self._tokens.add(own_tokens, own_batches, other_batches)
        if self._trainer is not None:
            # At a log entry or a save, the Trainer moves `current_flos` into `total_flos`.
            counted = self._recent_operations if state.total_flos == self._stored_operations else 0
            self._trainer.current_flos += self._operations.add(self._trainer.current_flos - counted, own_batches, other_batches)
        self._note(state)


class Follower:
    """Makes the participant's step after each step of the Trainer, and moves the Trainer's counters to the run's step."""

    def __init__(
        self, callback: Any, trainer: Any, peer: Participant, loop: Loop, parts: Parts, epoch_steps: int, replayer: Replayer
    ) -> None:
        """`trainer` is None if the callback is called by a loop that does not belong to a `transformers.Trainer`."""
        self._callback = callback
        self._trainer = trainer
        self._peer = peer
        self._loop = loop
        self._parts = parts
        self._epoch_steps = epoch_steps
        self._skips = Skips(0)
        self._hooks = StepHooks(0)
        self._replayer = replayer
        self._views = StepViews()
        self._work = WorkCounts(trainer, None)
        self._follows_hooks = trainer is not None and parts.traits.skips_in_epochs
        """Whether the method skips steps, so that `begin_step` and `end_step` wrap the Trainer's calls of all callbacks."""
        self._steps_in_epoch = 0
        self.missed = 0
        """The number of the run's steps that this peer has skipped because other peers have made them."""

    def stepping(self, args: Any, state: Any, best: Best | None) -> Stepping:
        return Stepping(make_pacer, args.gradient_accumulation_steps, redraws=True, best=best)

    def patch(self) -> Applied:
        return PATCHES.apply("hooks of steps", self._trainer, self) if self._follows_hooks else Applied()

    def begin(self, args: Any, state: Any, evaluated_at: int | None) -> bool:
        """Moves the Trainer to the run's step after the join, and returns whether this peer has missed an evaluation.

        `evaluated_at` is the step of the run's last evaluation if this peer has received the run's best model, and otherwise
        None."""
        self._steps_in_epoch = state.global_step % max(1, self._epoch_steps)
        self._skips = Skips(self._peer.steps)
        self._hooks = StepHooks(self._peer.steps)
        self._work = WorkCounts(self._trainer, state)
        has_missed = self._has_evaluation_since(args, state, state.global_step if evaluated_at is None else evaluated_at)
        self._peer.run_ahead((self._peer.steps - state.global_step) * args.gradient_accumulation_steps)
        self._take_step(args, state)
        return has_missed

    def _has_evaluation_since(self, args: Any, state: Any, step: int) -> bool:
        every = max(1, state.eval_steps if args.eval_strategy == "steps" else self._epoch_steps)
        return bool(self._peer.steps // every > step // every)

    def _epoch_at(self, step: int) -> float:
        """Returns the value of `state.epoch` after that step."""
        return step / self._epoch_steps

    def begin_epoch(self) -> None:
        # Older releases of Accelerate do not tell a batch sampler the epoch.
        if (epoch := private.present_epoch()) is not None:
            self._parts.data.note_epoch(epoch)

    def after_step(self, args: Any, state: Any) -> None:
        """Makes the participant's step, unless `end_step` has made it."""
        if not self._follows_hooks:
            self._step(args, state)

    def begin_step(self, trainer: Any, begin: Callable[..., Any], /, *arguments: Any, **named: Any) -> Any:
        """Wraps `on_step_begin` of all callbacks, so that none sees a step number twice.

        From then until the end of the step, tests of `global_step` also cover the steps that this peer has skipped."""
        handler = trainer.callback_handler
        due = handler.callbacks if self._hooks.begin() else self._of_real_steps()
        control = _call_only(handler, due, lambda: begin(*arguments, **named))
        trainer.state.global_step = self._views.view(int(trainer.state.global_step))
        return control

    def end_step(self, trainer: Any, end: Callable[..., Any], args: Any, state: Any, control: Any, **named: Any) -> Any:
        """Wraps `on_step_end` of all callbacks. It first makes the participant's step, and shows them the steps up to the run's.

        The Trainer then logs, evaluates, saves or ends its epoch if a skipped step would have done so."""
        state.global_step = int(state.global_step)
        self._views.count(1)
        skipped = self._step(args, state)
        calls = self._hooks.reach(state.global_step)
        self._replay(calls[:-1], args, state, control)
        self._follow_epoch(skipped, args, state, control)
        handler = trainer.callback_handler
        due = handler.callbacks if calls else self._of_real_steps()
        return _call_only(handler, due, lambda: end(args, state, control, **named))

    def _of_real_steps(self) -> list[Any]:
        return [one for one in self._trainer.callback_handler.callbacks if one is self._callback or not wants_replay(one)]

    def _follow_epoch(self, skipped: Skipped, args: Any, state: Any, control: Any) -> None:
        if self._epoch_steps and self.missed:
            state.epoch = skipped.run_step / self._epoch_steps
            if skipped.run_step // self._epoch_steps > (skipped.own_step - 1) // self._epoch_steps:
                control.should_epoch_stop = True
                self._parts.data.cut_epoch(max(0, self._epoch_steps - self._steps_in_epoch) * args.gradient_accumulation_steps)

    def end_epoch(self, args: Any, state: Any, control: Any) -> bool:
        """Notes the end of an epoch.

        Returns whether the run can have ended since the last step, so that the caller must check that."""
        self._steps_in_epoch = 0
        return False

    def synchronize(self) -> None:
        """Synchronizes this peer's model with the run. Call it before an evaluation."""
        self._peer.synchronize()

    def _batches_of_step(self, args: Any) -> tuple[int, float]:
        """Returns how many batches of the last step this peer has computed, and how many it has left to other peers."""
        return args.gradient_accumulation_steps, 0

    def _step(self, args: Any, state: Any) -> Skipped:
        self._work.follow(state, *self._batches_of_step(args))
        if self._peer.in_run:
            self._peer.step(private.loss_of(self._trainer))
        self._take_step(args, state)
        self._steps_in_epoch += 1
        return self._skips.take(self._peer.steps)

    def _take_step(self, args: Any, state: Any) -> None:
        """Sets the Trainer's step to the run's."""
        missed = self._peer.steps - state.global_step
        state.global_step += missed
        self.missed += missed
        self._work.follow(state, 0, missed * args.gradient_accumulation_steps)
        private.skip_steps(self._trainer, missed)

    def _replay(self, calls: list[Call], args: Any, state: Any, control: Any) -> None:
        """Makes calls of `on_step_begin` and `on_step_end` that the Trainer will not make. Their requests add up in `control`."""
        handler = self._trainer.callback_handler
        present = state.global_step, state.epoch
        requested: set[str] = set()

        def make(callback: Any, number: int, call: Call) -> None:
            state.global_step = call.step
            state.epoch = self._epoch_at(call.step) if self._epoch_steps else state.epoch
            if callback is owners[0] and not call.is_end:
                requested.update(flag for flag in _FLAGS_OF_A_STEP if getattr(control, flag))
                vars(control).update(dict.fromkeys(_FLAGS_OF_A_STEP, False))
            hook = "on_step_end" if call.is_end else "on_step_begin"
            _call_only(handler, [callback], lambda: handler.call_event(hook, args, state, control))

        owners = [one for one in handler.callbacks if one is not self._callback and wants_replay(one)]
        self._replayer.replay(calls, owners, make)
        state.global_step, state.epoch = present
        vars(control).update(dict.fromkeys(requested, True))
        if calls and not all(type(one) in _WITHOUT_GRADIENTS for one in owners):
            # A program's hook can add to the gradient of its step, and a skipped step has no update that would clear it.
            self._trainer.model.zero_grad()
