"""Decides, with pure functions, where each part of a peer's state comes from when the peer starts or restarts.

1. The peer loads its checkpoint, if it has one (`Loop.load`). `checkpoint_dir` has all *parts* of the state, which the table
   lists. `state_dict` has all except the model, the optimizers and the schedulers, which the program loads itself.
2. The peer joins. The most trained state becomes the run's model (docs/reference/resuming.md), and a member sends its parts.
3. `plan_restore` chooses the source of each part, and the loop moves the schedulers and the data to the run's position.

    part                             the run is at the peer's position     the run is elsewhere
    model                            the checkpoint's                      the run's
    optimizers, registered objects   the checkpoint's                      the checkpoint's, or fresh
    schedulers, shared objects       the checkpoint's                      a member's
    data order, random numbers       continue at one peer, new at others   new
    an interrupted validation        is repeated                           is left out

A peer without a checkpoint always takes a member's shared objects. If that member has yet to validate, the peer does so too.
If the run has finished, the peer makes no step. It still repeats an interrupted validation of the last epoch.
A peer that skips steps keeps its parts, and its schedulers make those steps. A peer that rejoins the run during training
also takes a member's shared objects. If the run is in another epoch by then, the current body of the peer's loop over the epochs
ends, and the peer takes the member's schedulers too.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any, Literal, NamedTuple

from .._trainer._record import Position

Source = Literal["own", "member"]


class Plan(NamedTuple):
    """The decision on where each part of a peer's state comes from after its join."""

    source: Source
    """Whether the peer keeps its own scheduler state or takes a member's. With a member's, it discards a loaded final model."""
    objects: Source
    """Whether the peer keeps its own state of the objects passed to `Participant.share`, or takes a member's."""
    draws: Literal["continue", "begin"]
    """Whether the data order and the random numbers continue from the checkpoint, or begin afresh for the peer's new stream."""
    warms_up: bool
    """Whether the learning rate needs a warm-up, because the peer's optimizer is fresh and the run's model is already trained."""
    epoch: int
    """The epoch in which the peer's loop begins. If the run has ended that epoch, the loop repeats its body for the validation,
    with the batches of one step, and then undoes that step."""


def plan_restore(own: Position, loaded: Mapping[str, Any], run: Position, member: Position | None, stream: int) -> Plan:
    """Returns where each part of the state comes from, given the positions of this peer, of the run and of a member's state.

    `stream` is the number that selects the peer's data order. The run gives the number in a checkpoint back to only one peer, and
    only if the run is at that checkpoint's position."""
    has_moved = run.count != own.count
    of_parts = member if member and has_moved else own
    return Plan(
        source="member" if has_moved else "own",
        objects="member" if has_moved or not loaded else "own",
        draws="continue" if stream == loaded.get("stream") else "begin",
        warms_up=run.count > 0 and own.step == 0,
        epoch=of_parts.epoch if of_parts.is_open and of_parts.epoch + 1 == run.epoch else run.epoch,
    )


def epoch_after_return(run_epoch: int, is_between_epochs: bool, is_done: bool, validates: bool) -> int:
    """Returns the epoch in which a peer continues after it has rejoined.

    That is the run's epoch, or the one before if the peer is done, or if the run is between two epochs and `validates` is set.
    `validates` means that the peer's state is from before the validation of the last epoch that the run has ended."""
    return run_epoch - (is_done or (is_between_epochs and validates))


def count_of(parts: Mapping[str, Any], shares_epochs: bool) -> int:
    """Returns the progress of a checkpoint: in samples with shared epochs, and otherwise in steps.

    Raises ValueError if the checkpoint's run counts in the other unit than this program does."""
    if ("epochs" in parts) != shares_epochs:
        kinds = "a number of steps", "shared epochs"
        raise ValueError(
            f"the checkpoint cannot be resumed: its run has {kinds[not shares_epochs]}, and this program asks for "
            f"{kinds[shares_epochs]}. Continue that run as it began, or load only its model"
        )
    return int(json.loads(parts["epochs"])["position"] if shares_epochs else parts.get("steps", 0))
