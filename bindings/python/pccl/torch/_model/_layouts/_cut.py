"""A *cut* is a sharding plan: it assigns each region of each tensor to a shard of the run, which the code calls a *part*.

A separate peer group averages each part."""

from __future__ import annotations

import base64
import itertools
import json
import zlib
from dataclasses import dataclass
from typing import Any

from ..._base._boxes import Box
from .._model import Mirror

_MOST_TEXT = 320
"""The most characters that the text of a sharding plan may have. It equals kMaxCut of src/wire/limits.h."""

Splits = list[list[int]]
"""The splits that divide one tensor into shards, applied in order. Each has three numbers: a dimension, its number of chunks, and
how many consecutive shards get the same chunk."""


def _box(mirror: Mirror, splits: Splits, part: int) -> Box:
    box = Box.whole(mirror.shape)
    for dimension, chunks, stride in splits:
        # A missing dimension means that the run has another model. The join will report that difference.
        if dimension < len(box.shape):
            box = box.chunk(dimension, chunks, part // stride % chunks)
    return box


def _rows(mirror: Mirror, parts: int) -> Splits:
    return [] if mirror.kind == "buffer" else [[0, parts, 1]]


def _splits_of(mirror: Mirror, boxes: list[Box]) -> Splits | None:
    """Returns the splits of a tensor that give shard N the region `boxes[N]`, or None if it finds none."""
    tensor: Any = mirror.tensor
    found = []
    for axis, placement in enumerate(getattr(tensor, "placements", ())):
        ranks = tensor.device_mesh.mesh.movedim(axis, 0)
        if hasattr(placement, "dim") and len(ranks) > 1:
            found.append([placement.dim % tensor.ndim, len(ranks), abs(int((ranks[1] - ranks[0]).flatten()[0]))])
    for splits in (_rows(mirror, len(boxes)), *map(list, itertools.permutations(found))):
        made = (_box(mirror, splits, part) for part in range(len(boxes)))
        if all(a == b or (a.shape == b.shape and not a.size) for a, b in zip(made, boxes, strict=True)):
            return splits
    return None


@dataclass(frozen=True)
class Cut:
    """A sharding plan, which divides every tensor of the model among `parts` shards."""

    parts: int
    splits: list[Splits] | None = None
    """How each tensor is divided, in the order of the model's tensors. None means that parameters are divided by rows, as in
    FSDP2."""
    packed: str = ""
    """The compressed text of `splits` as the run has sent it. It is kept because another version of zlib can produce other
    bytes."""

    @classmethod
    def of(cls, mirrors: list[Mirror], held: list[dict[str, Box]]) -> Cut | None:
        """Returns the sharding plan that gives each process the regions that it holds, or None if no short text describes that
        plan."""
        splits: list[Any] = [_splits_of(mirror, [boxes[mirror.name] for boxes in held]) for mirror in mirrors]
        cut = cls(len(held), None if splits == [_rows(mirror, len(held)) for mirror in mirrors] else splits)
        return cut if None not in splits and len(cut.text) <= _MOST_TEXT else None

    @classmethod
    def parse(cls, text: str) -> Cut:
        parts, _, packed = text.partition(" ")
        return cls(int(parts), json.loads(zlib.decompress(base64.b64decode(packed))) if packed else None, packed)

    @property
    def text(self) -> str:
        if self.splits is None:
            return str(self.parts)
        return f"{self.parts} {self.packed or base64.b64encode(zlib.compress(json.dumps(self.splits).encode(), 9)).decode()}"

    def box(self, index: int, mirror: Mirror, part: int) -> Box:
        return _box(mirror, self.splits[index] if self.splits and index < len(self.splits) else _rows(mirror, self.parts), part)
