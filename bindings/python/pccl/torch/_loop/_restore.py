"""What a peer does when it starts or restarts. Pure.

1. It loads the *parts* of a checkpoint (`Loop.load`): from `checkpoint_dir`, or from `load_state_dict`. Both have the same parts.
2. It joins. The furthest state becomes the run's model (docs/reference/lineage.md), and a member sends its parts.
3. `plan_restore` chooses the source of each part, and `Loop.seek` moves the schedulers and the data to the run's position.

A peer that skips steps, or that returns within its loop, keeps its data and its random numbers: `Loop.follow` moves it.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Literal, NamedTuple

from .._training._record import Position


class Plan(NamedTuple):
    source: Literal["own", "member"]
    """Whose schedule counts. With a member's, a final model that the peer has loaded is void."""
    draws: Literal["continue", "begin"]
    """The order of the data and the random numbers continue from the checkpoint, or begin for the peer's new stream."""
    warms_up: bool
    """The optimizer is fresh, and the model is not."""


def plan_restore(own: Position, loaded: Mapping[str, Any], run: Position, stream: int) -> Plan:
    """The run gives a checkpoint's stream to one peer only, and only at that checkpoint's position."""
    return Plan(
        source="own" if run.count == own.count else "member",
        draws="continue" if stream == loaded.get("stream") else "begin",
        warms_up=run.count > 0 and own.step == 0,
    )
