"""Which cut a machine proposes to a run."""

from __future__ import annotations

import math
from typing import Any

from .._model import Mirror, Model
from ._cut import Cut
from ._holders import Holders


def _shards(tensor: Any) -> int:
    placements = getattr(tensor, "placements", ())
    return int(math.prod(tensor.device_mesh.size(i) for i, placement in enumerate(placements) if not placement.is_replicate()))


def _copied(trained: list[Mirror], parts: int) -> list[str]:
    """The tensors of a sharded model of which several parts hold the same elements."""
    is_sharded = any(_shards(mirror.tensor) > 1 for mirror in trained)
    return [mirror.name for mirror in trained if is_sharded and _shards(mirror.tensor) < parts]


def check_parts_are_disjoint(trained: list[Mirror], parts: int) -> None:
    """With "auto", each part of an island chooses its step from its own norms, so copies of one tensor would drift apart."""
    if copied := _copied(trained, parts):
        raise ValueError(
            f"invalid argument: several parts of the island hold the same elements of parameter '{copied[0]}', which the outer "
            'optimizer "auto" would move apart. Shard or freeze that parameter, or set outer_optimizer="nesterov"'
        )


def choose_cut(model: Model, holders: Holders, moves_copies_apart: bool) -> tuple[Cut | None, bool]:
    """The cut, and whether its parts are the holders' own shards. No cut: the whole model is not known, as in a pipeline."""
    if holders.count == 1:
        return Cut(1) if all(one.local.shape == one.shape for one in holders.mirrors.values()) else None, True
    mirrors: list[Any] = list(holders.mirrors.values())
    largest = max((one.tensor.device_mesh.size() for one in mirrors if hasattr(one.tensor, "device_mesh")), default=0)
    if holders.in_stage < holders.count or largest < holders.count:
        return None, True
    trained = [one for one in mirrors if one.tensor.requires_grad or one.name in model.expected]
    if moves_copies_apart and any(_shards(one.tensor) < holders.count for one in trained):
        return Cut(1), False
    return Cut.of(mirrors, holders.boxes), True
