"""Chooses the sharding plan (the "cut") that a machine proposes when it joins a run."""

from __future__ import annotations

import math
from typing import Any

from .._model import Model
from ._cut import Cut
from ._holders import Holders


def _shards(tensor: Any) -> int:
    placements = getattr(tensor, "placements", ())
    return int(math.prod(tensor.device_mesh.size(i) for i, placement in enumerate(placements) if not placement.is_replicate()))


def choose_cut(model: Model, holders: Holders, moves_copies_apart: bool) -> tuple[Cut | None, bool]:
    """Returns the sharding plan to propose, and whether its shards are the ones that this machine's processes hold.

    The plan is None if no process knows the whole model, as in a pipeline or with tensors of a process's own, or if it has no
    short description."""
    if holders.count == 1:
        return Cut(1) if all(one.local.shape == one.shape for one in holders.mirrors.values()) else None, True
    mirrors: list[Any] = list(holders.mirrors.values())
    largest = max((one.tensor.device_mesh.size() for one in mirrors if hasattr(one.tensor, "device_mesh")), default=0)
    if holders.own or holders.in_stage < holders.count or largest < holders.count:
        return None, True
    trained = [one for one in mirrors if one.tensor.requires_grad or one.name in model.expected]
    if moves_copies_apart and any(_shards(one.tensor) < holders.count for one in trained):
        return Cut(1), False
    return Cut.of(mirrors, holders.boxes), True
