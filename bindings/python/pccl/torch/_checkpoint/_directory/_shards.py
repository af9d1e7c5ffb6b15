"""Describes a process's shard of a tensor, and the overlap of two shards. torch.distributed.checkpoint computes both."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

import torch

from ..._base._torch_private import offset_of_shard
from ..._model._model import local_part

Region = tuple[slice, ...]


@dataclass(frozen=True)
class Shard:
    """The elements of a tensor that one process holds, with their position in the full tensor."""

    values: torch.Tensor
    whole: list[int]
    """The shape of the full tensor."""
    offset: list[int] | None
    """The shard's first index in each dimension of the full tensor. It is None if each process has its own, undistributed
    tensor."""

    @classmethod
    def of(cls, tensor: torch.Tensor, values: torch.Tensor | None = None) -> Shard:
        """Returns this process's shard of `tensor`. If `values` is given, the shard has those values instead of the tensor's."""
        local = local_part(tensor)
        offset = offset_of_shard(tensor) if hasattr(tensor, "to_local") else None
        return cls(local if values is None else values.view(local.shape), list(tensor.shape), offset)


def overlaps(wanted: Shard, entries: list[dict[str, Any]]) -> Iterator[tuple[int, Region, Region]]:
    """Yields a triple for each stored shard that overlaps `wanted`: its index in `entries`, the overlap's region in that shard,
    and the overlap's region in `wanted`."""
    # Undistributed tensors skip the import below, which takes a second.
    if wanted.offset is None and entries[0]["offset"] is None:
        yield 0, (), ()
        return
    from torch.distributed.checkpoint import metadata, planner_helpers

    def chunk(offset: list[int] | None, shape: Any) -> Any:
        return metadata.ChunkStorageMetadata(torch.Size(offset or [0] * len(shape)), torch.Size(shape))

    def region(offset: torch.Size, lengths: torch.Size) -> Region:
        return tuple(slice(first, first + length) for first, length in zip(offset, lengths, strict=True))

    chunks = [chunk(one["offset"], one["shape"]) for one in entries]
    stored = metadata.TensorStorageMetadata(metadata.TensorProperties(), torch.Size(wanted.whole), chunks)
    for item in planner_helpers.create_read_items_for_chunk_list("", stored, [chunk(wanted.offset, wanted.values.shape)]):
        if all(item.lengths):
            index = item.storage_index.index or 0
            yield index, region(item.storage_offsets, item.lengths), region(item.dest_offsets, item.lengths)


def _is_distributed_as(pattern: Any, shape: torch.Size) -> bool:
    return hasattr(pattern, "to_local") and pattern.ndim == len(shape)


def empty_as(pattern: Any, shape: torch.Size, dtype: torch.dtype, device: torch.device | str = "cpu") -> torch.Tensor:
    """Returns an empty tensor that is sharded like the DTensor `pattern`, or else a plain tensor on `device`.

    A dimension whose size differs from the pattern's, as in Adafactor's state, is replicated instead of sharded."""
    if not _is_distributed_as(pattern, shape):
        return torch.empty(shape, dtype=dtype, device=device)
    if pattern.shape == shape:
        return torch.empty_like(pattern, dtype=dtype)
    from torch.distributed.tensor import Replicate, empty

    kept = [one if one.is_shard() and shape[one.dim] == pattern.shape[one.dim] else Replicate() for one in pattern.placements]
    return empty(shape, dtype=dtype, device_mesh=pattern.device_mesh, placements=kept)


def shard_as(pattern: Any, shape: torch.Size) -> Shard:
    """Returns the shape and offset that this process's shard of `empty_as(pattern, shape)` has. The shard's values are
    meaningless."""
    is_alike = _is_distributed_as(pattern, shape) and pattern.shape == shape
    return Shard.of(pattern if is_alike else empty_as(pattern, shape, torch.uint8, "meta"))
