"""Keeps Lightning's loop at the run's step if the peers do not share epochs. With shared epochs, `Feed` does this instead."""

from __future__ import annotations

import functools
import math
import warnings
from collections.abc import Callable
from fractions import Fraction
from typing import Any

from ..._loop._loop_state import Loop
from ..._loop._participant import Participant
from ..._loop._parts import Best, Parts, Stepping
from ..._model._schedules import _schedule
from ..._model._schedules._schedule_pace import Pacer
from .._patches import Applied
from .._replay import Skipped, Skips
from .._step_view import StepViews
from . import _private as private
from ._pace import UpdatePace
from ._patches import PATCHES
from ._position import Epochs, Iterators, Join, position_after_join
from ._replay import BatchHooks

MID_EPOCH = "You're resuming from a checkpoint that ended before the epoch ended"


def optimizer_steps(trainer: Any) -> int:
    """Returns how much one training step adds to `global_step` if it steps each optimizer once.

    `UpdatePace` measures the real number."""
    return 1 if trainer.lightning_module.automatic_optimization else max(1, len(trainer.optimizers))


def accumulation(trainer: Any, epoch: int) -> int:
    """Returns the number of batches per optimizer step in `epoch`, which a GradientAccumulationScheduler can change."""
    planned = [one.get_accumulate_grad_batches(epoch) for one in trainer.callbacks if hasattr(one, "get_accumulate_grad_batches")]
    return int(planned[-1] if planned else trainer.accumulate_grad_batches)


def epochs_in(trainer: Any) -> Epochs:
    return Epochs(trainer.num_training_batches, functools.partial(accumulation, trainer))


def unfreezers(trainer: Any) -> list[Any]:
    return [callback for callback in trainer.callbacks if "BaseFinetuning" in private.kinds_of(callback)]


def _advance(trainer: Any, interval: str, first: int, last: int) -> None:
    """Advances the schedulers that Lightning steps at `interval` ("step" or "epoch") from count `first` to count `last`."""
    for config in trainer.lr_scheduler_configs if trainer.lightning_module.automatic_optimization else ():
        if config.interval == interval:
            step = functools.partial(trainer.lightning_module.lr_scheduler_step, config.scheduler, None)
            _schedule.advance(config.scheduler, last // config.frequency - first // config.frequency, step)


class Follower:
    """Moves Lightning's counters and schedulers to the run's step after a join, and whenever this peer skips steps."""

    def __init__(
        self, trainer: Any, peer: Participant, loop: Loop, parts: Parts, missed_epochs: Fraction | None, pace: UpdatePace
    ) -> None:
        self.pace = pace
        self._trainer = trainer
        self._peer = peer
        self._loop = loop
        self._parts = parts
        self._skips = Skips(0)
        self._global_step = 0
        self._views = StepViews()
        self.hooks: BatchHooks | None = None
        """Exists after the join if the method skips steps."""
        self.missed_epochs = missed_epochs
        """The steps that this peer has skipped, measured in epochs.

        It is None if the peer has skipped no step since its loop was last at the run's position."""

    def stepping(self, best: Best | None) -> Stepping:
        trainer = self._trainer
        return Stepping(
            self._make_pacer,
            trainer.accumulate_grad_batches,
            schedulers=lambda: [config.scheduler for config in trainer.lr_scheduler_configs],
            counters=self._counters,
            best=best,
        )

    def patch(self) -> Applied:
        skips = self._parts.traits.skips_in_epochs
        return PATCHES.apply("hooks of steps", self._trainer, self) if skips else Applied()

    def run_batch(self, trainer: Any, advance: Callable[[Any], None], fetcher: Any) -> None:
        assert self.hooks is not None
        self.hooks.run_batch(lambda: advance(fetcher))

    def optimize(self, trainer: Any, run: Callable[..., Any], /, *arguments: Any, **named: Any) -> Any:
        """Wraps `training_step` and the update. Their tests of `global_step` also cover the steps that this peer has skipped."""
        tracker = private.step_tracker(trainer)
        before = tracker.completed
        tracker.completed = self._views.view(before)
        try:
            return run(*arguments, **named)
        finally:
            tracker.completed = int(tracker.completed)
            self._views.count(tracker.completed - before)

    @property
    def is_divided(self) -> bool:
        """Whether other peers compute a part of the batches of the present step."""
        return False

    def _make_pacer(self, *_: Any) -> Pacer:
        trainer = self._trainer
        if not trainer.lightning_module.automatic_optimization and trainer.lr_scheduler_configs:
            return Pacer(trainer.optimizers, [one.scheduler for one in trainer.lr_scheduler_configs])
        # Without shared epochs, `_skip_schedules` advances the schedulers that Lightning steps, so the `Pacer` gets none.
        paced = trainer.lr_scheduler_configs if self._parts.shared else []
        paces = [Fraction(one.interval == "step", one.frequency) for one in paced]
        return Pacer(trainer.optimizers, [one.scheduler for one in paced], paces)

    def _counters(self, scheduled_at: int) -> dict[str, Any]:
        """Returns Lightning's counters for a peer that joins later.

        "place" is the epoch and the index of the next batch. "is_uneven" says that the epochs have had different numbers of
        steps, so the joining peer cannot compute that position from the step."""
        place = private.progress_of(self._trainer).next_batch
        is_uneven = self.missed_epochs is None and place != epochs_in(self._trainer).after(scheduled_at)
        steps = {"global_step": self._trainer.global_step, "max_steps": self._trainer.max_steps, "pace": str(self.pace.per_step)}
        return steps | {"place": place, "is_uneven": is_uneven}

    # ---- After the join

    def begin(self, join: Join, has_finished_epochs: bool) -> bool:
        """Moves Lightning's loop to the run's position.

        Returns True if the run has ended, but the loop would not stop by itself."""
        self._move(join)
        self._skips = Skips(self._peer.steps)
        self._global_step = self._trainer.global_step
        has_jumped = join.run_step != join.own_step or self.missed_epochs is not None
        was_finished = has_finished_epochs or self._loop.joined.was_finished_by_order
        return (self._is_over() and has_jumped) or (was_finished and self._peer.done)

    def _move(self, join: Join) -> None:
        trainer = self._trainer
        position = position_after_join(epochs_in(trainer), private.progress_of(trainer), join)
        if position.rewind:
            private.rewind(trainer, position.rewind)
        if position.move or not join.has_state:
            self.missed_epochs = None
        if position.move:
            self._move_steps(join, position.epoch)
            if (sent := self._loop.joined.received).get("counters") and join.run_step != join.own_step:
                since = math.floor((join.run_step - sent["step"]) * self.pace.per_step)
                private.set_global_step(trainer, sent["counters"]["global_step"] + since)
            _advance(trainer, "epoch", position.move.scheduled_epoch, position.epoch)
            private.move_to(trainer, position.epoch, position.batch, position.move.total_batches)
        batch = position.batch if position.batch < trainer.num_training_batches else 0
        if position.iterators is Iterators.REMAKE:
            warnings.filterwarnings("ignore", MID_EPOCH)
            self._parts.data.need_orders()
            self._peer.begin_epoch(position.epoch, batch, lambda: private.make_iterators(trainer))
        elif position.iterators is Iterators.RESTORE_RANDOM:
            self._peer.begin_epoch(position.epoch, batch, lambda: None)

    def _move_steps(self, join: Join, epoch: int) -> None:
        """Moves the optimizers' parameter groups, the per-step schedulers and Lightning's step counters to the run's step."""
        if join.run_step > join.own_step:
            self._unfreeze_until(epoch)
        self._skip_schedules(join.scheduled_at, join.run_step)
        steps = join.run_step - join.own_step
        self._skip_counters(steps, round(steps * self.pace.per_step))

    def _unfreeze_until(self, epoch: int) -> None:
        """Lets the fine-tuning callbacks unfreeze the parameters that the run has unfrozen before `epoch`.

        The new parameter groups get the run's learning rates."""
        trainer = self._trainer
        joined = self._loop.joined
        if not unfreezers(trainer):
            return
        progress = trainer.fit_loop.epoch_progress.current
        groups = sum(len(one.param_groups) for one in trainer.optimizers)
        for missed in range(progress.started, epoch):
            private.set_tracker(progress, missed)
            for callback in unfreezers(trainer):
                callback.on_train_epoch_start(trainer, trainer.lightning_module)
        if "schedule" in joined.received:
            joined.schedules.load_groups(joined.received["schedule"], groups)

    def _skip_schedules(self, first: int, last: int) -> None:
        """Advances the per-step schedulers from step `first` to step `last`, but not past the run's end, where a schedule can end
        too."""
        total = self._peer.total_steps
        _advance(self._trainer, "step", first, last if total is None else min(last, max(total, first)))

    def _skip_counters(self, steps: int, updates: int) -> None:
        private.set_global_step(self._trainer, self._trainer.global_step + updates)
        private.skip_logged_steps(self._trainer, steps)

    # ---- Steps

    def has_stepped(self) -> bool:
        """Returns whether the batch that has just ended made an optimizer step, and did not only accumulate gradients."""
        return bool(self._trainer.global_step != self._global_step)

    def before_step(self) -> None:
        """Counts the optimizer updates of this step.

        Call it after a batch for which `has_stepped` is true, before `Participant.step`."""
        self.pace.note_step(self._trainer.global_step - self._global_step)

    def after_step(self) -> Skipped:
        self._follow(skipped := self._skips.take(self._peer.steps))
        return skipped

    def _follow(self, skipped: Skipped) -> None:
        if skipped.steps:
            self._skip_schedules(skipped.own_step, skipped.run_step)
            self._skip_counters(skipped.steps, self.pace.skip(skipped.steps))
            self.missed_epochs = self.missed_epochs or Fraction()
        self._follow_epoch(skipped)
        self._global_step = self._trainer.global_step

    def _follow_epoch(self, skipped: Skipped) -> None:
        if self.missed_epochs is not None and self._parts.traits.skips_in_epochs:
            self._skip_batches(skipped)
        elif not self._peer.done and skipped.steps > 0 and self._trainer.num_training_batches != math.inf:
            # Lightning's epoch count stays as it is, but the per-epoch schedulers advance once for each whole epoch of skipped
            # steps.
            before = self.missed_epochs or Fraction()
            self.missed_epochs = before + Fraction(skipped.steps, epochs_in(self._trainer).steps_of(self._trainer.current_epoch))
            _advance(self._trainer, "epoch", math.floor(before), math.floor(self.missed_epochs))

    def _skip_batches(self, skipped: Skipped) -> None:
        """Counts the batches of skipped steps as read, so that all peers validate at the same step of the run."""
        trainer = self._trainer
        batches = skipped.steps * trainer.accumulate_grad_batches
        if trainer.num_training_batches != math.inf:
            epoch, batch = epochs_in(trainer).after(skipped.run_step)
            due = min(trainer.num_training_batches, batch + (epoch - trainer.current_epoch) * trainer.num_training_batches)
            batches = due - trainer.fit_loop.epoch_loop.batch_progress.current.ready
        if batches > 0 and not trainer.is_last_batch:
            private.skip_batches(trainer, batches)
            self._parts.data.cut_epoch(batches if trainer.num_training_batches != math.inf else 0)

    def _is_over(self) -> bool:
        """Returns whether the training has reached its length.

        With several optimizers, only Lightning's own `global_step` shows whether `max_steps` is reached."""
        trainer = self._trainer
        if optimizer_steps(trainer) > 1 and trainer.estimated_stepping_batches == trainer.max_steps:
            return bool(0 <= trainer.max_steps <= trainer.global_step)
        return self._peer.done

    def has_outrun_loop(self) -> bool:
        """Returns whether the run has ended while Lightning's loop still has epochs left, because this peer has skipped steps."""
        return self._is_over() and self.missed_epochs is not None
