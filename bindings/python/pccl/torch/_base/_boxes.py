"""Rectangular regions of tensors."""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from typing import NamedTuple

import torch


class Box(NamedTuple):
    """A rectangular region of a tensor, given by its first index and its length in each dimension."""

    offset: tuple[int, ...]
    shape: tuple[int, ...]

    @classmethod
    def whole(cls, shape: Sequence[int]) -> Box:
        return cls((0,) * len(shape), tuple(shape))

    @property
    def size(self) -> int:
        return math.prod(self.shape)

    def overlap(self, other: Box) -> Box:
        offset = tuple(map(max, self.offset, other.offset))
        ends = (min(a + m, b + n) for a, m, b, n in zip(*self, *other, strict=True))
        return Box(offset, tuple(max(0, end - first) for first, end in zip(offset, ends, strict=True)))

    def moved(self, by: Box, sign: int = 1) -> Box:
        return Box(tuple(own + sign * more for own, more in zip(self.offset, by.offset, strict=True)), self.shape)

    def of(self, tensor: torch.Tensor, holds: Box | None = None) -> torch.Tensor:
        """Returns a view of this region. `tensor` contains only the region `holds` of the full tensor, or all of it if that is
        None."""
        box = self if holds is None else self.moved(holds, -1)
        return tensor[tuple(slice(first, first + count) for first, count in zip(*box, strict=True))]

    def chunk(self, dimension: int, chunks: int, index: int) -> Box:
        """Splits this region along a dimension as torch.chunk does, and returns the chunk `index`. The last chunks can be
        empty."""
        offset = list(self.offset)
        shape = list(self.shape)
        each = -(-self.shape[dimension] // chunks)
        skipped = min(index * each, shape[dimension])
        offset[dimension] += skipped
        shape[dimension] = min(each, shape[dimension] - skipped)
        return Box(tuple(offset), tuple(shape))


def boxes_of_range(shape: Sequence[int], first: int, count: int) -> Iterator[Box]:
    """Yields the rectangular regions that cover `count` consecutive elements of a tensor, from the row-major index `first` on."""
    if not shape:
        yield Box((), ())
        return
    row = math.prod(shape[1:])
    while count:
        index, within = divmod(first, row)
        if within or count < row:
            taken = min(count, row - within)
            yield from (Box((index, *one.offset), (1, *one.shape)) for one in boxes_of_range(shape[1:], within, taken))
        else:
            taken = count - count % row
            yield Box((index, *(0 for _ in shape[1:])), (count // row, *shape[1:]))
        first = first + taken
        count = count - taken
