"""What a peer does when it starts or restarts. Pure.

1. It loads the *parts* of a checkpoint, if it has one (`Loop.load`). `checkpoint_dir` has all parts. `state_dict` has all except
   the model, the optimizers and the schedulers, which the program loads itself.
2. It joins. The furthest state becomes the run's model (docs/reference/lineage.md), and a member sends its parts.
3. `plan_restore` chooses the source of each part, and the loop moves the schedulers and the data to the run's position.

    part                             the run is at the peer's position     the run is elsewhere
    model                            the checkpoint's                      the run's
    optimizers, registered objects   the checkpoint's                      the checkpoint's, or fresh
    schedulers, shared objects       the checkpoint's                      a member's
    data order, random numbers       continue at one peer, new at others   new
    an interrupted validation        is repeated                           is left out

A peer without a checkpoint always takes a member's shared objects. If that member has yet to validate, the peer does so too.
If the run has finished, the peer makes no step. It still repeats an interrupted validation of the last epoch.
A peer that skips steps keeps its parts, and its schedulers make those steps. One that returns to the run within its loop also
takes a member's shared objects. If the run is in another epoch, its present body ends. It then takes the schedulers too.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any, Literal, NamedTuple

from .._training._record import Position

Source = Literal["own", "member"]


class Plan(NamedTuple):
    source: Source
    """Whose schedule counts. With a member's, a final model that the peer has loaded is void."""
    objects: Source
    """Whose shared objects count."""
    draws: Literal["continue", "begin"]
    """The order of the data and the random numbers continue from the checkpoint, or begin for the peer's new stream."""
    warms_up: bool
    """The optimizer is fresh, and the model is not."""
    epoch: int
    """If the run has ended this one, the loop repeats its body with the batches of one step, which is undone."""


def plan_restore(own: Position, loaded: Mapping[str, Any], run: Position, member: Position | None, stream: int) -> Plan:
    """The run gives a checkpoint's stream to one peer only, and only at that checkpoint's position."""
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
    """`validates`: the peer's parts are from before the validation of the last epoch that the run has ended."""
    return run_epoch - (is_done or (is_between_epochs and validates))


def count_of(parts: Mapping[str, Any], shares_epochs: bool) -> int:
    """The position of a checkpoint. Raises for one of the other kind of run."""
    if ("epochs" in parts) != shares_epochs:
        kinds = "a number of steps", "shared epochs"
        raise ValueError(
            f"the checkpoint cannot be resumed: its run has {kinds[not shares_epochs]}, and this program asks for "
            f"{kinds[shares_epochs]}. Continue that run as it began, or load only its model"
        )
    return int(json.loads(parts["epochs"])["position"] if shares_epochs else parts.get("steps", 0))
