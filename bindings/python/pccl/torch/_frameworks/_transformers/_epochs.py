"""Feeds the Trainer of Transformers with this peer's batches when the peers split each epoch (`share_epochs`).

The run decides when an epoch ends, and not the Trainer's count of batches."""

from __future__ import annotations

import collections
import contextlib
import math
import numbers
import sys
from collections.abc import Callable, Iterator
from typing import Any

import torch

from ..._base._launcher import ended_epoch_early
from ..._loop._accumulation import DEEPSPEED
from ..._loop._life import Event
from ..._loop._loop_state import Loop
from ..._loop._participant import Participant
from ..._loop._parts import Best, Parts, Stepping
from ..._loop._whole_step import multiply_gradients
from ..._model._optimizer_state import parameters_in
from ..._model._schedules._schedule import hooked_layer
from .._patches import Applied, replaced
from .._replay import Replayer, Skipped, Skips
from . import _private as private
from ._patches import PATCHES
from ._steps import Follower, make_pacer

_TOKENS = "num_items_in_batch"
_UPDATES_ITSELF = "its training_step calls the optimizer"


class _Restart(Exception):
    """Leaves the Trainer's loop over batches, so that the loop can be started again.

    The Trainer finds the end of each step by counting batches, and that count must restart when the number of batches per step
    changes."""


def _obstacle_in(trainer: Any) -> str | None:
    """Returns why the peers cannot split this Trainer's gradient accumulation among them, or None if they can."""
    if getattr(trainer, "is_deepspeed_enabled", False):
        return DEEPSPEED
    if private.generates_for_steps(trainer):
        return f"{type(trainer).__name__} generates the completions of several batches together"
    if trainer.accelerator.gradient_accumulation_steps > 1:
        return "the Trainer's Accelerator has that number too"
    if getattr(trainer.accelerator, "has_lomo_optimizer", False):
        return "its optimizer updates the weights during each backward pass"
    return None


class Feed(Follower):
    """Replaces the Trainer's data loader, and yields this peer's batches of a shared epoch.

    A step can have fewer batches than the program has set, at an epoch's end or if the peers split the accumulation. During such
    a step, `gradient_accumulation_steps` is set to the real number, by which the Trainer ends the step."""

    def __init__(
        self, callback: Any, trainer: Any, peer: Participant, loop: Loop, parts: Parts, epoch_steps: int, replayer: Replayer
    ) -> None:
        super().__init__(callback, trainer, peer, loop, parts, epoch_steps, replayer)
        assert parts.shared is not None
        self._shared = parts.shared
        self._accumulation = parts.shared.accumulation
        self._waiting: collections.deque[Any] = collections.deque()
        """The batches of the present step that are loaded, and that the Trainer has not fetched yet."""
        self._size = 0
        """The number of batches in each step since the Trainer's loop over batches last started, or 0 before its first step."""
        self._whole = 0
        """The program's own `gradient_accumulation_steps` while a step is in progress, and 0 between steps."""
        self._divisor = 1.0
        """The ratio of the program's number of batches per step to the number that this peer is to compute in the present
        step."""
        self._trained = 0
        """The number of batches in the present step for which `training_step` has returned."""
        self._tokens: Any = None
        """The estimated `num_items_in_batch` of the present step, including the batches that other peers compute."""
        self._begun_epoch = 0
        """The last epoch for which the callbacks have received `on_epoch_begin`."""
        self._has_stopped_epoch = False
        """Whether this object, and not the program, has told the Trainer to end its present epoch."""
        self._evaluates_at: int | None = None
        """The step at which this peer has joined, if the run has yet to evaluate that step. Otherwise it is None."""

    def stepping(self, args: Any, state: Any, best: Best | None) -> Stepping:
        flows = (args.eval_strategy, state.eval_steps), (args.save_strategy, state.save_steps)
        stops = [int(steps) for strategy, steps in flows if strategy == "steps" and steps]
        chooses_by_steps = args.load_best_model_at_end and args.eval_strategy == "steps"
        return Stepping(
            make_pacer,
            args.gradient_accumulation_steps,
            _obstacle_in(self._trainer),
            clipping_remedy="Set max_grad_norm, or call accelerator.clip_grad_norm_",
            validation_interval=state.eval_steps / self._epoch_steps if chooses_by_steps else 0.0,
            stops=stops,
            best=best,
        )

    def patch(self) -> Applied:
        return Applied(super().patch() + PATCHES.apply("share_epochs", self._trainer, self))

    def begin(self, args: Any, state: Any, evaluated_at: int | None) -> bool:
        epoch = self._loop.position.epoch
        first = state.global_step // self._epoch_steps
        if not self._peer.done and not self._shared.stream and first > max(epoch, math.floor(state.epoch or 0)):
            raise ValueError(
                f"the checkpoint cannot be resumed: its steps had fewer samples, so Transformers would begin in epoch {first} "
                f"instead of {epoch}, and end early. Use its batch size and its number of processes"
            )
        has_missed = super().begin(args, state, evaluated_at)
        is_delayed = (state.epoch if args.eval_strategy == "epoch" else state.global_step) < (args.eval_delay or 0)
        if has_missed and evaluated_at is not None and args.eval_strategy != "no" and not is_delayed:
            self._evaluates_at = self._peer.steps
        return has_missed and evaluated_at is None

    def _take_step(self, args: Any, state: Any) -> None:
        super()._take_step(args, state)
        state.epoch = self._epoch_at(state.global_step)

    def _epoch_at(self, step: int) -> float:
        """Without a length, the Trainer counts the steps of a pass in units of `max_steps`."""
        if not self._shared.has_passes:
            return super()._epoch_at(step)
        epoch = self._shared.epoch
        return epoch + (step - self._shared.first_step_of(epoch)) / self._epoch_steps

    def _has_evaluation_since(self, args: Any, state: Any, step: int) -> bool:
        if self._shared.has_passes and args.eval_strategy == "epoch":
            return min(self._shared.first_step_of(self._shared.run_epoch), self._peer.steps) > step
        return super()._has_evaluation_since(args, state, step)

    def begin_epoch(self) -> None:
        if self._peer.in_run and self._shared.has_epoch_ended:
            self._loop.report(Event.NEXT_EPOCH)
        self._begun_epoch = self._shared.epoch
        self._has_stopped_epoch = False

    def end_epoch(self, args: Any, state: Any, control: Any) -> bool:
        if control.should_training_stop:
            return False
        if control.should_epoch_stop and not self._has_stopped_epoch:
            raise ended_epoch_early("a callback has set should_epoch_stop")
        self._catch_up(args, state, control)
        return True

    def _catch_up(self, args: Any, state: Any, control: Any) -> None:
        """Shows the hooks the steps that other peers have made since this peer's last one."""
        self._take_step(args, state)
        self._skips = Skips(self._peer.steps)
        self._replay(self._hooks.reach(state.global_step), args, state, control)

    def _batches_of_step(self, args: Any) -> tuple[int, float]:
        return self._size, args.gradient_accumulation_steps - self._size if self._divisor > 1 else 0

    def synchronize(self) -> None:
        """Synchronizes the model with the run before an evaluation.

        A peer that has just joined at the end of an epoch skips this, because it has the run's model already."""
        shared = self._shared
        if self._evaluates_at is None or (
            not shared.is_between_epochs if shared.has_passes else self._evaluates_at % self._epoch_steps
        ):
            super().synchronize()

    # ---- As the loader

    def __iter__(self) -> Feed:
        self._size = 0
        return self

    def __next__(self) -> Any:
        if not self._whole:
            self._begin_step()
        if not self._waiting:
            raise StopIteration
        return self._waiting.popleft()

    def _begin_step(self) -> None:
        shared = self._shared
        args = self._trainer.args
        # The number is read again for each step, because a callback can change it.
        whole = args.gradient_accumulation_steps
        if not self._waiting and shared.take():
            wanted = self._accumulation.planned if whole == self._accumulation.stated else whole
            self._divisor = whole / wanted
            while len(self._waiting) < wanted and shared.take():
                self._waiting.append(shared.load())
        if not self._waiting or self._size not in (0, len(self._waiting)):
            raise _Restart
        self._whole = whole
        self._trained = 0
        self._size = len(self._waiting)
        args.gradient_accumulation_steps = self._size

    def _restore_accumulation(self) -> None:
        if self._whole and self._trainer.args.gradient_accumulation_steps == self._size:
            self._trainer.args.gradient_accumulation_steps = self._whole
        self._whole = 0

    # ---- The patches

    def run_epoch(self, trainer: Any, run: Callable[..., None], **named: Any) -> None:
        """Runs one epoch of the Trainer on this peer's batches.

        The Trainer's range of epochs can end before the run's does, so its last epoch repeats until the run has ended."""
        if self._evaluates_at is not None:
            private.evaluate_now(trainer, named)
            self._evaluates_at = None
        while not trainer.control.should_training_stop or self._peer.done:
            self._run_batches(run, named)
            if named["epoch"] + 1 < trainer.state.num_train_epochs or self._peer.done or trainer.control.should_training_stop:
                return
            trainer.control = trainer.callback_handler.on_epoch_begin(trainer.args, trainer.state, trainer.control)

    def _run_batches(self, run: Callable[..., None], named: dict[str, Any]) -> None:
        endless = {"steps_in_epoch": sys.maxsize, "num_update_steps_per_epoch": sys.maxsize, "resume_from_checkpoint": None}
        while self._waiting or self._loop.has_batch():
            try:
                return run(**named | endless | {"train_dataloader": self})
            except _Restart:
                continue
            finally:
                self._restore_accumulation()
        self._loop.report(Event.AFTER_BATCHES)
        self._catch_up(self._trainer.args, self._trainer.state, self._trainer.control)
        private.end_empty_epoch(self._trainer, named)

    def training_step(self, trainer: Any, step: Callable[..., Any], /, *arguments: Any, **named: Any) -> Any:
        """Runs `training_step` for one batch, and corrects the gradient's scale if this peer computes only a part of the step.

        A trainer can divide its loss by the step's batches, by its tokens, or not at all. So it is given the numbers of a whole
        step, and the accumulated gradient is then scaled up to make up for the batches of the other machines."""
        if self._whole in (0, self._size):
            return step(*arguments, **named)
        with replaced(trainer.args, "gradient_accumulation_steps", self._whole):
            if self._divisor == 1:
                return step(*arguments, **named)
            if self._trained == 0:
                self._tokens = self._whole_tokens(arguments[2] if len(arguments) > 2 else named.get(_TOKENS))
                # A gradient from before the first batch is scaled down now, so that the scaling after the last batch cancels out.
                self._multiply_gradients(1 / self._divisor)
            if len(arguments) > 2:
                arguments = (*arguments[:2], self._tokens, *arguments[3:])
            elif _TOKENS in named:
                named[_TOKENS] = self._tokens
            with replaced(trainer, "current_gradient_accumulation_steps", self._size * self._divisor), self._without_update():
                loss = step(*arguments, **named)
        self._trained += 1
        if self._trained == self._size:
            self._multiply_gradients(self._divisor)
        return loss * self._divisor

    def _whole_tokens(self, own: Any) -> Any:
        if isinstance(own, torch.Tensor | numbers.Real):
            args = self._trainer.args
            is_common = args.world_size == 1 or getattr(args, "average_tokens_across_devices", False)
            return self._accumulation.whole.tokens(own, self._size, self._divisor, is_common)  # type: ignore[arg-type]
        if own is not None:
            self._accumulation.keep(f"its {_TOKENS} is a {type(own).__name__}, for which PCCL has no estimate")
        return own

    def _multiply_gradients(self, factor: float) -> None:
        multiply_gradients([*self._trainer.model.parameters(), *parameters_in(self._parts.optimizers)], factor)

    @contextlib.contextmanager
    def _without_update(self) -> Iterator[None]:
        """Stops the splitting of the accumulation if an optimizer steps inside this block.

        An update within `training_step` would use the gradient before it has been scaled up."""
        with contextlib.ExitStack() as hooks:
            for optimizer in filter(None, map(hooked_layer, self._parts.optimizers)):
                hooks.enter_context(optimizer.register_step_pre_hook(lambda *_: self._accumulation.keep(_UPDATES_ITSELF)))
            yield

    def clip_norm(self, trainer: Any, clip: Callable[..., Any], /, *arguments: Any, **named: Any) -> Any:
        if self._divisor == 1:
            return clip(*arguments, **named)
        if self._trained < self._size:
            self._accumulation.keep("its training_step clips the gradient. Set max_grad_norm instead")
            return clip(*arguments, **named)
        return self._accumulation.clipping.clip_norm(clip, *arguments, **named)

    def clip_value(self, trainer: Any, clip: Callable[..., Any], /, *arguments: Any, **named: Any) -> Any:
        return self._accumulation.clipping.clip_value(clip, *arguments, **named)

    def end_step(self, trainer: Any, end: Callable[..., Any], args: Any, state: Any, control: Any, **named: Any) -> Any:
        self._restore_accumulation()
        return super().end_step(trainer, end, args, state, control, **named)

    def _follow_epoch(self, skipped: Skipped, args: Any, state: Any, control: Any) -> None:
        handler = self._trainer.callback_handler
        self._has_stopped_epoch = self._shared.has_epoch_ended
        control.should_epoch_stop |= self._has_stopped_epoch
        if self._begun_epoch != self._shared.epoch and not self._shared.has_epoch_ended:
            # The peer has rejoined the run in another epoch, whose beginning the callbacks have not seen.
            handler.call_event("on_epoch_begin", args, state, control)
        for bar in (getattr(one, "training_bar", None) for one in handler.callbacks):
            if bar is not None and hasattr(bar, "set_postfix_str"):
                unit = "batches" if self._shared.stream else "samples"
                bar.set_postfix_str(f"epoch {state.epoch:.2f}, {self._peer.status.samples_per_s:.0f} {unit}/s", refresh=False)
