"""The position at which Lightning's loop continues, for each kind of checkpoint and join."""

import math
from dataclasses import replace
from typing import Any

import pytest
from pccl.torch._frameworks._lightning._position import Epochs, Iterators, Join, Move, Position, Progress, position_after_join

KEEP, RANDOM, REMAKE = Iterators.KEEP, Iterators.RESTORE_RANDOM, Iterators.REMAKE
TEN, PAIRS, GROWING = Epochs(10, lambda _: 1), Epochs(10, lambda _: 2), Epochs(10, lambda epoch: 4 if epoch else 1)
ENDLESS, ENDLESS_PAIRS = Epochs(math.inf, lambda _: 1), Epochs(math.inf, lambda _: 2)
NEW, STATEFUL = Progress(), {"stateful_loaders": (True,)}


def saved(batches: int, **changes: Any) -> Progress:
    """A checkpoint after `batches` batches of epoch 1."""
    return replace(Progress(1, 1, 1, batches, batches, is_last_batch=batches == 10, restarting=True), **changes)


def resumes(step: int, **changes: Any) -> Join:
    return replace(Join(step, step, step, has_state=True), **changes)


def joins(step: int, **changes: Any) -> Join:
    return replace(Join(0, step, step, shard_index=1), **changes)


LAST_RAISED = saved(10, batches_processed=9)
CASES = {
    "first peer": (TEN, NEW, Join(0, 0, 0), Position(0, 0, KEEP)),
    "second peer": (TEN, NEW, joins(0), Position(0, 0, REMAKE)),
    "second peer, own data": (TEN, NEW, joins(0, varies_data=False), Position(0, 0, KEEP)),
    "second peer, stateful loader": (TEN, NEW, joins(0, **STATEFUL), Position(0, 0, REMAKE)),
    "newcomer": (TEN, NEW, joins(23), Position(2, 3, REMAKE, Move(2, 23))),
    "newcomer between epochs": (TEN, NEW, joins(20), Position(2, 0, REMAKE, Move(2, 20))),
    "newcomer, own schedule": (TEN, NEW, joins(23, scheduled_at=0), Position(2, 3, REMAKE, Move(0, 23))),
    "newcomer, accumulation": (PAIRS, NEW, joins(7), Position(1, 4, REMAKE, Move(1, 14))),
    "newcomer, growing accumulation": (GROWING, NEW, joins(14), Position(2, 4, REMAKE, Move(2, 24))),
    "newcomer, member behind": (TEN, NEW, joins(23, member_batch=(1, 1)), Position(2, 3, REMAKE, Move(2, 23))),
    "uneven epochs": (TEN, NEW, joins(23, member_batch=(4, 1), has_uneven_epochs=True), Position(4, 1, REMAKE, Move(4, 41))),
    "no length": (ENDLESS_PAIRS, NEW, joins(12, member_batch=(2, 5)), Position(2, 4, REMAKE, Move(2, 24))),
    "no length, own schedule": (ENDLESS, NEW, joins(9, member_batch=(2, 1), scheduled_at=0), Position(2, 1, REMAKE, Move(0, 9))),
    "no length, plain members": (ENDLESS, NEW, joins(23), Position(0, 23, REMAKE, Move(0, 23))),
    "within an epoch": (TEN, saved(3), resumes(13), Position(1, 3, REMAKE)),
    "after skipped steps": (TEN, saved(3), resumes(37), Position(1, 3, REMAKE)),
    "run is further": (TEN, saved(3), resumes(13, run_step=25), Position(2, 5, REMAKE, Move(1, 25))),
    "run is behind": (TEN, saved(3), resumes(13, run_step=5), Position(0, 5, REMAKE, Move(1, 5))),
    "ended by max_steps": (TEN, saved(3, epochs_processed=2, open_epochs=0), resumes(13), Position(1, 3, REMAKE, Move(1, 13))),
    "end of an epoch": (TEN, saved(10, epochs_processed=2, open_epochs=0), resumes(20), Position(2, 10, REMAKE)),
    "last batch": (TEN, saved(10), resumes(20), Position(1, 10, REMAKE)),
    "last batch, short step": (GROWING, saved(10), resumes(13), Position(1, 10, REMAKE)),
    "last batch raised": (TEN, LAST_RAISED, resumes(19), Position(1, 9, REMAKE)),
    "last batch raised within a step": (PAIRS, LAST_RAISED, resumes(9), Position(1, 8, REMAKE, rewind=1)),
    "within a step": (PAIRS, saved(3), resumes(6), Position(1, 2, REMAKE, rewind=1)),
    "within a step, without PCCL": (PAIRS, saved(3), resumes(6, has_state=False), Position(1, 3, REMAKE)),
    "within a step, stateful loader": (PAIRS, saved(3), resumes(6, **STATEFUL), Position(1, 3, RANDOM)),
    "one of two loaders stateful": (PAIRS, saved(3), resumes(6, stateful_loaders=(True, False)), Position(1, 3, REMAKE)),
    "stateful loader, run is further": (TEN, saved(3), resumes(13, run_step=25, **STATEFUL), Position(2, 5, REMAKE, Move(1, 25))),
    "second fit": (TEN, saved(3, restarting=False), resumes(13, has_state=False), Position(1, 0, REMAKE)),
}


@pytest.mark.parametrize(("epochs", "progress", "join", "expected"), CASES.values(), ids=CASES)
def test_loop_continues_at_the_position(epochs: Epochs, progress: Progress, join: Join, expected: Position) -> None:
    assert position_after_join(epochs, progress, join) == expected
