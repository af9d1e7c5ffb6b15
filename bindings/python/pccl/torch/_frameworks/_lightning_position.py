"""Decides where Lightning's loop continues after a join. Pure: the callback reads the counters, and applies the position."""

from __future__ import annotations

import enum
import math
from collections.abc import Callable
from dataclasses import dataclass, replace


@dataclass(frozen=True)
class Epochs:
    batches: float
    """The length of each epoch. Infinite for a loader without a length."""
    accumulation: Callable[[int], int]
    """The batches of one step, by epoch."""

    def steps_of(self, epoch: int) -> int:
        return max(1, math.ceil(int(self.batches) / self.accumulation(epoch)))

    def after(self, step: int) -> tuple[int, int]:
        """The epoch after `step` steps, and the batches that it has had."""
        epoch = 0
        while self.batches != math.inf and step >= self.steps_of(epoch):
            step = step - self.steps_of(epoch)
            epoch = epoch + 1
        return epoch, step * self.accumulation(epoch)


@dataclass(frozen=True)
class Progress:
    """Lightning's counters. The defaults are those of a loop without a checkpoint."""

    epochs_completed: int = 0
    epochs_processed: int = 0
    """One more than `epochs_completed` in a checkpoint from the end of an epoch."""
    open_epochs: int = 0
    """Epochs that were started and not processed."""
    batches_ready: int = 0
    """Counts within the epoch, and includes a batch that has raised."""
    batches_processed: int = 0
    is_last_batch: bool = False
    restarting: bool = False
    has_restart_stages: bool = True
    """From Lightning 2.5 on, the loop knows at which point of an epoch its checkpoint was written."""

    @property
    def has_made_last_batch(self) -> bool:
        return self.is_last_batch and self.batches_processed == self.batches_ready

    @property
    def next_batch(self) -> tuple[int, int]:
        """Its epoch and its index. After a resume, the epoch of the last batch can have ended already."""
        if self.is_last_batch:
            return self.epochs_completed + (self.open_epochs > 0), 0
        return self.epochs_completed, self.batches_ready


@dataclass(frozen=True)
class Join:
    """The peer before and after its join."""

    own_step: int
    run_step: int
    scheduled_at: int
    """The step that the schedulers have now."""
    has_state: bool = False
    """The checkpoint had the state of PCCL."""
    member_batch: tuple[int, int] | None = None
    """A member's `Progress.next_batch`, if the run has sent it."""
    has_uneven_epochs: bool = False
    """That member's epochs have had different numbers of steps."""
    shard_index: int = 0
    """`Participant.stream`."""
    varies_data: bool = True
    stateful_loaders: tuple[bool, ...] = (False,)
    """Whether each loader restores its own position."""


class Iterators(enum.Enum):
    """The treatment of the iterators that Lightning has made before the join."""

    KEEP = enum.auto()
    RESTORE_RANDOM = enum.auto()
    """They stay, and the random numbers become those of the checkpoint."""
    REMAKE = enum.auto()


@dataclass(frozen=True)
class Move:
    """Lightning's counters must be set to the position."""

    scheduled_epoch: int
    """The epoch that the schedulers of epochs have reached."""
    total_batches: int


@dataclass(frozen=True)
class Position:
    epoch: int
    batch: int
    iterators: Iterators
    move: Move | None = None
    """None: the loop continues in its own epoch, which can be behind the run's."""
    rewind: int = 0
    """The batches of an unfinished step. They are repeated, because a checkpoint has no gradients."""


def position_after_join(epochs: Epochs, progress: Progress, join: Join) -> Position:
    rewind = 0
    if join.has_state and progress.restarting and not any(join.stateful_loaders) and not progress.has_made_last_batch:
        rewind = progress.batches_processed % epochs.accumulation(progress.epochs_completed)
    if rewind:
        ready = progress.batches_ready - rewind
        processed = progress.batches_processed - rewind
        progress = replace(progress, batches_ready=ready, batches_processed=processed, is_last_batch=False)
    epoch = progress.epochs_processed
    batch = progress.batches_processed if progress.restarting else 0
    move = None
    # At max_steps, Lightning counts the epoch as ended although it will continue after its last batch.
    is_cut = join.has_state and progress.open_epochs == 0 and 0 < batch < epochs.batches
    was_last = batch == epochs.batches or (batch > 0 and progress.has_made_last_batch)
    repeats_last_batch = join.has_state and was_last and not progress.has_restart_stages
    leaves_checkpoint = join.run_step != join.own_step or repeats_last_batch
    if leaves_checkpoint or is_cut:
        epoch, batch, move = _at_run_step(epochs, progress, join)
    return Position(epoch, batch, _iterators(join, leaves_checkpoint), move, rewind)


def _at_run_step(epochs: Epochs, progress: Progress, join: Join) -> tuple[int, int, Move]:
    is_endless = epochs.batches == math.inf
    stays = join.run_step == join.own_step
    if join.member_batch is not None and not stays and (is_endless or join.has_uneven_epochs):
        epoch, batch = join.member_batch
        batch -= batch % epochs.accumulation(epoch)
        scheduled_epoch = progress.epochs_completed if join.scheduled_at == join.own_step else epoch
    elif is_endless and stays:
        epoch, batch = progress.next_batch
        scheduled_epoch = epoch  # the schedulers step before a checkpoint at the last batch
    else:
        epoch, batch = epochs.after(join.run_step)
        scheduled_epoch, _ = epochs.after(join.scheduled_at)
    total = join.run_step * epochs.accumulation(epoch) if is_endless else epoch * int(epochs.batches) + batch
    return epoch, batch, Move(scheduled_epoch, total)


def _iterators(join: Join, leaves_checkpoint: bool) -> Iterators:
    """Lightning's iterators begin at the first batch of the program's order, unless a loader has restored its position."""
    are_restored = all(join.stateful_loaders) and not leaves_checkpoint and (join.has_state or not join.shard_index)
    if (join.run_step or (join.shard_index and join.varies_data)) and not are_restored:
        return Iterators.REMAKE
    return Iterators.RESTORE_RANDOM if join.has_state else Iterators.KEEP
