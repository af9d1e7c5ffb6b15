"""Describes how a DTensor is distributed, as lists that JSON can hold, and makes a DTensor from that description."""

from __future__ import annotations

from typing import Any

import torch

Layout = list[list[Any]]
"""The shape of a DTensor's mesh, and one description of its placement for each dimension of that mesh."""


def _code(placement: Any) -> Any:
    if type(placement).__name__ == "Shard":
        return placement.dim
    return [placement.reduce_op] if placement.is_partial() else None if placement.is_replicate() else repr(placement)


def layout_of(tensor: Any) -> Layout:
    return [list(tensor.device_mesh.shape), list(map(_code, tensor.placements))]


def placements_on(parameter: Any, layout: Layout) -> list[Any] | None:
    """Returns the placements of `layout` on the mesh of `parameter`, or None if that mesh cannot have them."""
    from torch.distributed.tensor import Partial, Replicate, Shard

    if not hasattr(parameter, "to_local") or (own := layout_of(parameter))[0] != layout[0]:
        return None
    placements = []
    for code, own_code, placement in zip(layout[1], own[1], parameter.placements, strict=True):
        if code == own_code:
            placements.append(placement)
        elif isinstance(code, str):
            return None
        else:
            placements.append(Replicate() if code is None else Shard(code) if isinstance(code, int) else Partial(code[0]))
    return placements


def zeros_in(parameter: Any, layout: Layout, shape: torch.Size, dtype: torch.dtype) -> torch.Tensor | None:
    """Returns a DTensor with this layout on the mesh of `parameter`, or None if that mesh cannot have it."""
    from torch.distributed.tensor import zeros

    if (placements := placements_on(parameter, layout)) is None:
        return None
    if (shape, placements) == (parameter.shape, list(parameter.placements)):
        return torch.zeros_like(parameter, dtype=dtype)
    return zeros(shape, dtype=dtype, device_mesh=parameter.device_mesh, placements=placements)
