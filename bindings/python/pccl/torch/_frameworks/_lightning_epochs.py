"""Feeds Lightning's loop with the batches of shared epochs, and sets its counters to the share of the work that is done."""

from __future__ import annotations

import dataclasses
import math
import warnings
from collections.abc import Callable
from fractions import Fraction
from typing import Any

from .._base._launcher import of_sharing
from .._loop._data_order import length_of
from .._loop._life import Event
from .._loop._loop_state import Loop
from .._loop._participant import Participant
from .._loop._parts import Best, Parts, Stepping
from . import _lightning_private as private
from ._lightning_division import CLIPPING_REMEDY, FEWEST_BATCHES, DividedStep, obstacle_in, place_in_step
from ._lightning_pace import UpdatePace
from ._lightning_patches import PATCHES
from ._lightning_position import Join
from ._lightning_steps import MID_EPOCH, Follower, optimizer_steps
from ._patches import Applied
from ._replay import Skipped, Skips


def epochs_of(trainer: Any, total_steps: int | None) -> float:
    """The length of the run. Raises for the settings with which peers cannot share an epoch."""
    loaders = private.loaders_of(trainer)
    if len(loaders) != 1 or trainer.num_training_batches == math.inf:
        return 1  # Participant names the cause
    for is_used, what, instead in [
        (total_steps is None, "a run without an end", "Set max_epochs"),
        (trainer.num_training_batches != length_of(loaders[0]), "limit_train_batches", "Give the sampler that length instead"),
        (trainer.reload_dataloaders_every_n_epochs, "reload_dataloaders_every_n_epochs", "Give the data set a set_epoch instead"),
        (private.passes_iterator(trainer), "dataloader_iter", "Let training_step take a batch"),
        (
            any(hasattr(one, "get_accumulate_grad_batches") for one in trainer.callbacks),
            "a changing accumulation",
            "Fix its size",
        ),
    ]:
        if is_used:
            raise of_sharing(
                ValueError(f"invalid argument: share_epochs does not work with {what}. {instead}, or leave share_epochs out")
            )
    epochs: float = total_steps / math.ceil(trainer.num_training_batches / trainer.accumulate_grad_batches)
    return min(epochs, trainer.max_epochs - 1) if any(map(private.adds_epoch, trainer.callbacks)) else epochs


def _counts_own_updates(trainer: Any) -> bool:
    """Whether the length of the run depends on how often the module calls its optimizers."""
    return bool(trainer.max_steps >= 0 and not trainer.lightning_module.automatic_optimization)


def steps_until_end(trainer: Any, pace: UpdatePace, steps: int = 0, updates: int = 0) -> int:
    """With manual optimization, each batch is a step. Returns the length of a run whose first `steps` have made `updates`."""
    total = steps + pace.steps_for(max(0, trainer.max_steps - updates))
    return min(total, int(trainer.max_epochs * trainer.num_training_batches)) if trainer.max_epochs > 0 else total


def _validation_interval(trainer: Any) -> float:
    """In epochs, if the program has given a number of batches, and keeps a best model."""
    keeps_best = any(getattr(one, "monitor", None) for one in trainer.checkpoint_callbacks)
    is_counted = isinstance(trainer.val_check_interval, int)
    return float(trainer.val_check_interval / trainer.num_training_batches) if keeps_best and is_counted else 0.0


class Feed(Follower):
    """Stands in for the loop's data fetcher. In a divided step, the loop's count passes the batches that other peers have."""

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
        self._index = -1
        self._validated = -1
        self._validated_step = -1
        self._had_last = False
        self._is_validation_due = False
        self._has_stayed = False
        self._division = DividedStep(trainer, self._accumulation, lambda: peer.in_run)
        self._step_index = 0
        """The index that `training_step` has received for the first batch of the present step."""
        self._passed = 0
        self._first = 0
        """The batches that the count has passed in the present step, and the count before that step."""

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
        applied = PATCHES.apply("share_epochs", self._trainer, self)
        if self._accumulation.timer:
            applied += PATCHES.apply("divided accumulation", self._trainer, self._division)
        return applied

    def _paced(self) -> list[Any]:
        return list(self._trainer.lr_scheduler_configs)

    def _skip_schedules(self, first: int, last: int) -> None:
        """The loop's pacer has moved them."""

    def begin(self, join: Join, has_finished_epochs: bool) -> bool:
        private.drop_iterators(trainer := self._trainer)
        other = self._loop.joined.received.get("counters", {}).get("max_steps", trainer.max_steps)
        if self._shared.is_length_estimated and other != trainer.max_steps:
            warnings.warn(
                f"this peer has max_steps={trainer.max_steps}, and a member {other}, so their final models will differ",
                stacklevel=2,
            )
        if join.run_step or join.own_step:
            epoch = self._shared.epoch
            batch = 0 if self._loop.life.awaits_validation else self.batch
            if self.pace.per_step == optimizer_steps(trainer):  # a checkpoint's steps can have had another size
                join = dataclasses.replace(join, own_step=trainer.global_step // optimizer_steps(trainer))
            self._move_steps(join, epoch)
            private.move_to(trainer, epoch, batch, epoch * trainer.num_training_batches + batch)
            warnings.filterwarnings("ignore", MID_EPOCH)
        self._skips = Skips(self._peer.steps)
        self._global_step = trainer.global_step
        return self._peer.done

    def has_stepped(self) -> bool:
        """If the module accumulates gradients itself, Lightning counts its epochs as if each batch was a step."""
        return super().has_stepped() or not self._trainer.lightning_module.automatic_optimization

    def before_step(self) -> None:
        """The run gets longer if the module makes fewer updates than expected. The measurement improves until half of the run."""
        super().before_step()
        shared = self._shared
        steps = self._peer.steps + 1
        if shared.is_length_estimated and 2 * steps >= shared.total_steps:
            made = (steps, self._trainer.global_step) if self.missed_epochs is None else ()  # only a lone count is exact
            shared.lengthen(shared.length_for(steps_until_end(self._trainer, self.pace, *made)))

    def _follow(self, skipped: Skipped) -> None:
        """The peers' counts of updates can differ a little, so only the end of a lengthened run reaches `max_steps`."""
        super()._follow(skipped)
        trainer = self._trainer
        is_estimated = self._shared.is_length_estimated and self.missed_epochs is not None
        if is_estimated and self.pace.per_step < optimizer_steps(trainer):
            has_all_epochs = 0 < trainer.max_epochs <= self._shared.epochs_in(self._shared.length)
            has_all_updates = self._shared.position >= self._shared.length and not has_all_epochs
            self._global_step = trainer.max_steps if has_all_updates else min(trainer.global_step, trainer.max_steps - 1)
            private.set_global_step(trainer, self._global_step)

    def has_outrun_loop(self) -> bool:
        """Lightning would wait for `max_steps` in empty epochs."""
        return self._peer.done

    def __iter__(self) -> Feed:
        return self

    def __next__(self) -> tuple[Any, int, int]:
        if not self._loop.has_batch():
            raise StopIteration
        batch = self._shared.load()
        # Lightning then makes a step with the gradients that it has. A module that optimizes itself expects one last batch.
        self.done = not self._shared.has_more and (self._trainer.lightning_module.automatic_optimization or not self._had_last)
        self._had_last |= self.done
        if self._accumulation.given == 1:
            self._first = self._trainer.fit_loop.epoch_loop.batch_progress.current.ready
        is_last = self._division.divisor > 1 and self._accumulation.ends_step and self._accumulation.given > 1
        self._passed = private.pass_to_last_batch(self._trainer) if is_last else 0
        self._index = self._next_index()
        return private.as_combined(self._trainer, batch), 0, 0

    def _next_index(self) -> int:
        """The index for `training_step`. Each step of a run that can divide them begins at a multiple of the accumulation."""
        own = self._accumulation
        stated = self._accumulation.stated
        if not own.timer or self._trainer.accumulate_grad_batches != stated:
            return self._index + 1
        if own.given == 1:
            self._step_index = math.ceil((self._index + 1) / stated) * stated
        return self._step_index + place_in_step(own.given, own.size, stated, own.ends_step, self._step_index // stated)

    @property
    def batch(self) -> int:
        """The number of batches that one machine would have had in this epoch."""
        steps = self._peer.steps - self._shared.epoch * self._shared.epoch_steps
        return max(0, min(steps * self._shared.per_step, int(self._trainer.num_training_batches)))

    def run_epoch(self, trainer: Any, run: Callable[[Any], None], fetcher: Any) -> None:
        self._validated = -1
        if not self._peer.in_run:  # StochasticWeightAveraging adds an epoch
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
            self._after_empty_epoch()
            private.end_empty_epoch(self._trainer, self)

    def with_own_index(self, trainer: Any, build: Callable[..., Any], named: Any, batch: Any, index: int) -> Any:
        """`training_step` counts this peer's batches, because modules alternate or accumulate by that number."""
        self._division.before_training_step()
        return build(named, batch, self._index if self._peer.in_run else index)

    def update_schedulers(self, trainer: Any, update: Callable[..., None], interval: str, **named: Any) -> None:
        """The loop cannot know the last batch of an epoch before its step."""
        if interval != "epoch" or self._closed_epoch == self._shared.epoch:
            update(interval, **named)

    def should_validate(self, trainer: Any, should: Callable[[Any], bool], fetcher: Any) -> bool:
        is_due = self._is_validation_due
        self._is_validation_due = False
        has_stayed = self._has_stayed
        self._has_stayed = False
        if (number := private.validations_by_count(self._trainer)) is None:
            return should(fetcher) or is_due
        # Within a divided step, the model can still be the one that was validated after a skip.
        is_within_step = self._division.divisor > 1 and not self._accumulation.ends_step
        has_stayed |= is_within_step and trainer.global_step == self._validated_step
        if is_due := not has_stayed and number > self._validated and (should(fetcher) or is_due):
            self._validated = number  # the count can return to the beginning of the step
            self._validated_step = trainer.global_step
        return is_due

    def _follow_epoch(self, skipped: Skipped) -> None:
        if self._peer.in_run and (epochs := self._shared.epoch - self._trainer.current_epoch):  # the peer has returned
            self._unfreeze_until(self._shared.epoch + 1)
            private.skip_epochs(self._trainer, self._shared.epoch, epochs)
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
        private.skip_batches(self._trainer, batches)
