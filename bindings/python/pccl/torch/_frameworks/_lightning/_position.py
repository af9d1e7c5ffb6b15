"""Decides where Lightning's loop continues after a join. Pure: the callback reads the counters, and applies the position."""

from __future__ import annotations

import enum
import math
from collections.abc import Callable
from dataclasses import dataclass, replace


@dataclass(frozen=True)
class Epochs:
    """Converts between steps and positions in epochs."""

    batches: float
    """The number of batches in each epoch. It is infinite for a loader without a length."""
    accumulation: Callable[[int], int]
    """A function that returns the number of batches per optimizer step in a given epoch."""

    def steps_of(self, epoch: int) -> int:
        return max(1, math.ceil(int(self.batches) / self.accumulation(epoch)))

    def after(self, step: int) -> tuple[int, int]:
        """Returns the epoch that the loop is in after `step` steps, and the number of batches that it has read in that epoch."""
        epoch = 0
        while self.batches != math.inf and step >= self.steps_of(epoch):
            step = step - self.steps_of(epoch)
            epoch = epoch + 1
        return epoch, step * self.accumulation(epoch)


@dataclass(frozen=True)
class Progress:
    """A snapshot of the counters of Lightning's fit loop. The defaults are those of a loop that has loaded no checkpoint."""

    epochs_completed: int = 0
    epochs_processed: int = 0
    """The number of epochs whose batches are all done. In a checkpoint from an epoch's end, it is `epochs_completed` + 1."""
    open_epochs: int = 0
    """The number of epochs that Lightning has started, but not yet counted as processed."""
    batches_ready: int = 0
    """The number of batches that have begun in the present epoch, including one that has raised an exception."""
    batches_processed: int = 0
    is_last_batch: bool = False
    restarting: bool = False

    @property
    def has_made_last_batch(self) -> bool:
        return self.is_last_batch and self.batches_processed == self.batches_ready

    @property
    def next_batch(self) -> tuple[int, int]:
        """The epoch and the index of the next batch. After a resume, the epoch of the last batch can have ended already."""
        if self.is_last_batch:
            return self.epochs_completed + (self.open_epochs > 0), 0
        return self.epochs_completed, self.batches_ready


@dataclass(frozen=True)
class Join:
    """Describes a peer's position before it joined the run, and what it has learned from the join."""

    own_step: int
    """The step that this peer had before the join, from its checkpoint or 0."""
    run_step: int
    """The step that this peer has after the join, which is the run's."""
    scheduled_at: int
    """The step that the learning-rate schedulers have reached right after the join."""
    has_state: bool = False
    """Whether the program has loaded a checkpoint that contains the state of PCCL."""
    member_batch: tuple[int, int] | None = None
    """The epoch and the index of the next batch of a peer that was already in the run, or None if none has sent them."""
    has_uneven_epochs: bool = False
    """Whether the peer that sent `member_batch` has had epochs of different lengths, so that a step does not give the
    position."""
    shard_index: int = 0
    """The index that selects this peer's order of the data (`Participant.stream`)."""
    varies_data: bool = True
    stateful_loaders: tuple[bool, ...] = (False,)
    """Has one flag for each data loader: whether that loader restores its own position from a checkpoint."""


class Iterators(enum.Enum):
    """Says what to do with the data iterators that Lightning has made before the join."""

    KEEP = enum.auto()
    RESTORE_RANDOM = enum.auto()
    """The iterators are kept, and the random number generators are set to the state in the checkpoint."""
    REMAKE = enum.auto()


@dataclass(frozen=True)
class Move:
    """The additional values that are needed if Lightning's counters must be set to a new position."""

    scheduled_epoch: int
    """The epoch that the schedulers which step once per epoch have reached so far."""
    total_batches: int
    """The number of batches before the new position, summed over all epochs."""


@dataclass(frozen=True)
class Position:
    """The epoch and the batch at which Lightning's loop continues after a join, and how to get it there."""

    epoch: int
    batch: int
    iterators: Iterators
    move: Move | None = None
    """How to set Lightning's counters. If it is None, the loop continues in its own epoch, which can be behind the run's."""
    rewind: int = 0
    """The number of batches of an unfinished accumulation. They are repeated, because a checkpoint has no gradients."""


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
    # After a stop at max_steps, Lightning counts the epoch as ended, although a resumed loop continues in the middle of it.
    is_cut = join.has_state and progress.open_epochs == 0 and 0 < batch < epochs.batches
    leaves_checkpoint = join.run_step != join.own_step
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
        # The schedulers are in this epoch already: they step before a checkpoint is written at an epoch's last batch.
        scheduled_epoch = epoch
    else:
        epoch, batch = epochs.after(join.run_step)
        scheduled_epoch, _ = epochs.after(join.scheduled_at)
    total = join.run_step * epochs.accumulation(epoch) if is_endless else epoch * int(epochs.batches) + batch
    return epoch, batch, Move(scheduled_epoch, total)


def _iterators(join: Join, leaves_checkpoint: bool) -> Iterators:
    """Decides whether the data iterators that Lightning has made before the join can be kept.

    They begin at the first batch of the program's own order, unless a loader has restored its position."""
    are_restored = all(join.stateful_loaders) and not leaves_checkpoint and (join.has_state or not join.shard_index)
    if (join.run_step or (join.shard_index and join.varies_data)) and not are_restored:
        return Iterators.REMAKE
    return Iterators.RESTORE_RANDOM if join.has_state else Iterators.KEEP
