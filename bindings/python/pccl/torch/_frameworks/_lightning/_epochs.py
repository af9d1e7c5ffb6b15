"""Feeds Lightning's loop with this peer's batches when the peers split each epoch (`share_epochs`).

It sets Lightning's counters to the progress of the whole run."""

from __future__ import annotations

import dataclasses
import math
import warnings
from collections.abc import Callable
from fractions import Fraction
from typing import Any

from ..._base._launcher import ended_epoch_early, of_sharing, refusal
from ..._loop._life import Event
from ..._loop._loop_state import Loop
from ..._loop._options import length_of_passes, length_of_run
from ..._loop._participant import Participant
from ..._loop._parts import Best, Parts, Stepping
from .._patches import Applied
from .._replay import Skipped, Skips
from . import _private as private
from ._division import CLIPPING_REMEDY, FEWEST_BATCHES, DividedStep, obstacle_in, place_in_step
from ._pace import UpdatePace
from ._patches import PATCHES
from ._position import Join
from ._steps import MID_EPOCH, Follower, optimizer_steps


def _obstacle(trainer: Any, is_endless: bool) -> str:
    """Returns the setting of the Trainer with which peers cannot share an epoch and its remedy, or an empty string."""
    varies = any(hasattr(one, "get_accumulate_grad_batches") for one in trainer.callbacks)
    obstacles = {
        "a run without an end. Set max_steps or max_epochs": is_endless,
        "reload_dataloaders_every_n_epochs. Give the data set a set_epoch instead": trainer.reload_dataloaders_every_n_epochs,
        "dataloader_iter. Let training_step take a batch": private.passes_iterator(trainer),
        "a changing accumulation. Fix its size": varies,
    }
    return next(filter(obstacles.get, obstacles), "")


def allows_sharing(trainer: Any) -> bool:
    """Returns whether the Trainer's settings allow shared epochs. It works before Lightning has counted the batches."""
    return not _obstacle(trainer, trainer.max_epochs < 0 and trainer.max_steps < 0)


def shared_length(trainer: Any, total_steps: int | None) -> dict[str, Any]:
    """Returns the arguments of `Participant` for the run's length. Raises for settings with which peers cannot share it."""
    batches = None if trainer.num_training_batches == math.inf else int(trainer.num_training_batches)
    counts_passes = batches is None and trainer.max_epochs > 0
    if obstacle := _obstacle(trainer, total_steps is None and not counts_passes):
        raise of_sharing(ValueError(f"invalid argument: share_epochs does not work with {obstacle}, or pass share_epochs=False"))
    length: dict[str, Any] = length_of_passes(trainer.max_epochs) if counts_passes else {"_epoch_batches": batches}
    if total_steps is not None:
        length |= length_of_run(total_steps, trainer.accumulate_grad_batches, batches)
    if any(map(private.adds_epoch, trainer.callbacks)) and counts_passes:
        length["_most_passes"] = max(1, trainer.max_epochs - 1)
    elif any(map(private.adds_epoch, trainer.callbacks)):
        length["epochs"] = min(length["epochs"], trainer.max_epochs - 1)
    return length


def _counts_own_updates(trainer: Any) -> bool:
    """Returns whether the length of the run depends on how often the module itself steps its optimizers."""
    return bool(trainer.max_steps >= 0 and not trainer.lightning_module.automatic_optimization)


def steps_until_end(trainer: Any, pace: UpdatePace, steps: int = 0, updates: int = 0) -> int:
    """Returns the total steps that the run needs to reach `max_steps` optimizer updates, limited by `max_epochs`.

    Its first `steps` have made `updates`. This is for manual optimization, where each batch is a step."""
    total = steps + pace.steps_for(max(0, trainer.max_steps - updates))
    return min(total, int(trainer.max_epochs * trainer.num_training_batches)) if trainer.max_epochs > 0 else total


def _validation_interval(trainer: Any) -> float:
    """Returns the interval between validations in epochs.

    Returns 0 unless the program has given that interval as a number of batches, and keeps a best model."""
    keeps_best = any(getattr(one, "monitor", None) for one in trainer.checkpoint_callbacks)
    is_counted = isinstance(trainer.val_check_interval, int)
    return float(trainer.val_check_interval / trainer.num_training_batches) if keeps_best and is_counted else 0.0


class Feed(Follower):
    """Replaces the data fetcher of Lightning's loop, and yields this peer's batches of a shared epoch.

    If the peers split a step's accumulation, Lightning's batch count jumps over the batches that the other peers compute."""

    def __init__(
        self,
        trainer: Any,
        peer: Participant,
        loop: Loop,
        parts: Parts,
        missed_epochs: Fraction | None,
        pace: UpdatePace,
        after_empty_epoch: Callable[[], None],
    ) -> None:
        super().__init__(trainer, peer, loop, parts, missed_epochs, pace)
        assert parts.shared is not None
        self._shared = parts.shared
        self._accumulation = parts.shared.accumulation
        self._after_empty_epoch = after_empty_epoch
        self.fetched = 0
        self.done = False
        self._closed_epoch = -1
        """The last epoch whose end Lightning's counters have followed."""
        self._index = -1
        """The `batch_idx` that `training_step` receives for the present batch."""
        self._validated = -1
        """How many validation intervals the batch count had completed at the last validation, or -1."""
        self._validated_step = -1
        self._had_last = False
        self._has_given_batch = False
        """Whether the present call of Lightning's `advance` has got a batch."""
        self._is_validation_due = False
        self._has_stayed = False
        """Whether Lightning's batch count is the same after the last step as before it."""
        self._division = DividedStep(trainer, self._accumulation, lambda: peer.in_run)
        self._step_index = 0
        """The `batch_idx` that `training_step` has received for the first batch of the present step."""
        self._passed = 0
        """How many batches of other peers Lightning's batch count has jumped over in the present step."""
        self._first = 0
        """Lightning's batch count within the epoch before the present step."""

    def stepping(self, best: Best | None) -> Stepping:
        stops = [every for one in self._trainer.checkpoint_callbacks if (every := getattr(one, "_every_n_train_steps", 0))]
        return dataclasses.replace(
            super().stepping(best),
            obstacle=obstacle_in(self._trainer),
            fewest_batches=FEWEST_BATCHES,
            clipping_remedy=CLIPPING_REMEDY,
            estimates_length=_counts_own_updates(self._trainer),
            validation_interval=_validation_interval(self._trainer),
            stops=stops,
            validates_at_join=best is not None,
        )

    def patch(self) -> Applied:
        applied = super().patch()
        applied += PATCHES.apply("share_epochs", self._trainer, self)
        if self._accumulation.timer:
            applied += PATCHES.apply("divided accumulation", self._trainer, self._division)
        return applied

    def run_batch(self, trainer: Any, advance: Callable[[Any], None], fetcher: Any) -> None:
        self._has_given_batch = False
        try:
            super().run_batch(trainer, advance, fetcher)
        except StopIteration:
            if self._has_given_batch and not trainer.should_stop:
                raise ended_epoch_early("on_train_batch_start has returned -1") from None
            raise

    @property
    def is_divided(self) -> bool:
        return self._division.divisor > 1

    def _skip_schedules(self, first: int, last: int) -> None:
        """Does nothing: with shared epochs, the participant's `Pacer` has already advanced the learning-rate schedulers."""

    def begin(self, join: Join, has_finished_epochs: bool) -> bool:
        private.drop_iterators(trainer := self._trainer)
        other = self._loop.joined.received.get("counters", {}).get("max_steps", trainer.max_steps)
        if self._shared.is_length_estimated and other != trainer.max_steps:
            raise refusal(
                ValueError(
                    f"this machine would end with another model: it has max_steps={trainer.max_steps}, and a member {other}. "
                    "Give all machines the same length"
                )
            )
        if join.run_step or join.own_step:
            epoch = self._shared.epoch
            batch = 0 if self._loop.life.awaits_validation else self.batch
            # The own step is taken from `global_step`, because the steps in a checkpoint can have had another size.
            if self.pace.per_step == optimizer_steps(trainer):
                join = dataclasses.replace(join, own_step=trainer.global_step // optimizer_steps(trainer))
            self._move_steps(join, epoch)
            private.move_to(trainer, epoch, batch, self._batches_before(epoch) + batch)
            warnings.filterwarnings("ignore", MID_EPOCH)
        self._skips = Skips(self._peer.steps)
        self._global_step = trainer.global_step
        return self._peer.done

    def _batches_before(self, epoch: int) -> int:
        if self._shared.has_passes:
            return self._shared.bounds.begin_of(epoch)
        return int(epoch and epoch * self._trainer.num_training_batches)

    def has_stepped(self) -> bool:
        """Returns whether the last batch has ended a step.

        With manual optimization each batch does, because Lightning counts its epochs that way even if the module accumulates
        gradients itself."""
        return super().has_stepped() or not self._trainer.lightning_module.automatic_optimization

    def before_step(self) -> None:
        """Measures the optimizer updates per step, and lengthens the run if it would otherwise end before `max_steps`.

        The run is lengthened only from its middle on, so that the measurement has had time to improve."""
        super().before_step()
        shared = self._shared
        steps = self._peer.steps + 1
        if shared.is_length_estimated and 2 * steps >= shared.total_steps:
            # `global_step` is exact only if this peer has skipped no step. Otherwise the length comes from the mean rate alone.
            made = (steps, self._trainer.global_step) if self.missed_epochs is None else ()
            shared.lengthen(shared.length_for(steps_until_end(self._trainer, self.pace, *made)))

    def _follow(self, skipped: Skipped) -> None:
        """Moves Lightning's counters to the run's position.

        The peers' counts of optimizer updates can differ a little, so in a lengthened run `global_step` is kept below `max_steps`
        until the run ends."""
        super()._follow(skipped)
        trainer = self._trainer
        is_estimated = self._shared.is_length_estimated and self.missed_epochs is not None
        if is_estimated and self.pace.per_step < optimizer_steps(trainer):
            has_all_epochs = 0 < trainer.max_epochs <= self._shared.epochs_in(self._shared.length)
            has_all_updates = self._shared.position >= self._shared.length and not has_all_epochs
            self._global_step = trainer.max_steps if has_all_updates else min(trainer.global_step, trainer.max_steps - 1)
            private.set_global_step(trainer, self._global_step)

    def has_outrun_loop(self) -> bool:
        """Returns whether the run has ended.

        Lightning must then be stopped, or it would run empty epochs to reach `max_steps`."""
        return self._peer.done

    def __iter__(self) -> Feed:
        return self

    def __next__(self) -> tuple[Any, int, int]:
        if not self._loop.has_batch():
            raise StopIteration
        batch = self._shared.load()
        self._has_given_batch = True
        # When `done` is set, Lightning makes a step with the gradients that it has. A module with manual optimization expects
        # only one last batch in each epoch.
        self.done = not self._shared.has_more and (self._trainer.lightning_module.automatic_optimization or not self._had_last)
        self._had_last |= self.done
        if self._accumulation.given == 1:
            self._first = self._trainer.fit_loop.epoch_loop.batch_progress.current.ready
        is_last = self._division.divisor > 1 and self._accumulation.ends_step and self._accumulation.given > 1
        self._passed = private.pass_to_last_batch(self._trainer) if is_last else 0
        self._index = self._next_index()
        return private.as_combined(self._trainer, batch), 0, 0

    def _next_index(self) -> int:
        """Returns the next `batch_idx` for `training_step`.

        If the peers can split the accumulation, each step begins at a multiple of `accumulate_grad_batches`."""
        own = self._accumulation
        stated = self._accumulation.stated
        if not own.timer or self._trainer.accumulate_grad_batches != stated:
            return self._index + 1
        if own.given == 1:
            self._step_index = math.ceil((self._index + 1) / stated) * stated
        return self._step_index + place_in_step(own.given, own.size, stated, own.ends_step, self._step_index // stated)

    @property
    def batch(self) -> int:
        """The number of batches that a single machine would have read in this epoch to reach the run's step."""
        steps = self._peer.steps - self._shared.first_step_of(self._shared.epoch)
        return max(0, int(min(steps * self._shared.per_step, self._trainer.num_training_batches)))

    def run_epoch(self, trainer: Any, run: Callable[[Any], None], fetcher: Any) -> None:
        self._validated = -1
        # An epoch after the end of the run, which StochasticWeightAveraging adds, uses Lightning's own data fetcher.
        if not self._peer.in_run:
            return run(fetcher)
        if self._closed_epoch == self._shared.epoch:
            self._loop.report(Event.NEXT_EPOCH)
        self._index = self.batch - 1
        self._had_last = False
        self._loop.report(Event.BEFORE_BATCHES)
        run(self)
        if self._closed_epoch != self._shared.epoch and (self._shared.has_epoch_ended or not self._peer.in_run):
            self._loop.report(Event.AFTER_BATCHES)
            self._follow(self._skips.take(self._peer.steps, own_steps=0))
            assert self.hooks is not None
            self.hooks.catch_up(self._peer.steps, self.pace.per_step)
            self._after_empty_epoch()
            private.end_empty_epoch(self._trainer, self)

    def with_own_index(self, trainer: Any, build: Callable[..., Any], named: Any, batch: Any, index: int) -> Any:
        """Builds the arguments of `training_step` with a `batch_idx` that counts this peer's own batches.

        Lightning's index jumps with the run, which would break modules that alternate or accumulate by that number."""
        self._division.before_training_step()
        return build(named, batch, self._index if self._peer.in_run else index)

    def update_schedulers(self, trainer: Any, update: Callable[..., None], interval: str, **named: Any) -> None:
        """Steps the schedulers, but holds back those that step once per epoch until the shared epoch has ended.

        Lightning's loop cannot know that a batch is the epoch's last one before its step is made."""
        if interval != "epoch" or self._closed_epoch == self._shared.epoch:
            update(interval, **named)

    def should_validate(self, trainer: Any, should: Callable[[Any], bool], fetcher: Any) -> bool:
        is_due = self._is_validation_due
        self._is_validation_due = False
        has_stayed = self._has_stayed
        self._has_stayed = False
        if (number := private.validations_by_count(self._trainer)) is None:
            return should(fetcher) or is_due
        # In the middle of a split accumulation, the model can be unchanged since the validation that followed skipped steps.
        is_within_step = self._division.divisor > 1 and not self._accumulation.ends_step
        has_stayed |= is_within_step and trainer.global_step == self._validated_step
        if is_due := not has_stayed and number > self._validated and (should(fetcher) or is_due):
            # Remember this interval, because the batch count can go back to the beginning of the step and pass it again.
            self._validated = number
            self._validated_step = trainer.global_step
        return is_due

    def _follow_epoch(self, skipped: Skipped) -> None:
        # The epochs differ if the peer has rejoined the run in another epoch than the one that Lightning is in.
        if self._peer.in_run and self._shared.epoch != self._trainer.current_epoch:
            skipped_batches = self._batches_before(self._shared.epoch) - self._batches_before(self._trainer.current_epoch)
            self._unfreeze_until(self._shared.epoch + 1)
            private.skip_epochs(self._trainer, self._shared.epoch, skipped_batches)
            self._validated = -1
            self._first = -1
            if not self._shared.has_epoch_ended:
                private.announce_epoch(self._trainer)
        if self._shared.has_epoch_ended:
            self._closed_epoch = self._shared.epoch
        progress = self._trainer.fit_loop.epoch_loop.batch_progress
        batches = self.batch - progress.current.ready
        progress.is_last_batch = False
        self._is_validation_due = private.skips_validation(self._trainer, batches, self._passed)
        self._has_stayed = self.batch == self._first and not self._shared.has_epoch_ended
        self._passed = 0
        self._validated = -1 if self.batch < self._first else self._validated
        private.skip_batches(self._trainer, batches, self._shared.has_passes and self._shared.has_whole_epoch)
