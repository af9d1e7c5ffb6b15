"""Divides a pass by position: each machine reads all batches of its loader, and skips those of the other machines."""

from __future__ import annotations

import collections
import itertools
import time
import zlib
from collections.abc import Callable, Iterator, Mapping
from typing import Any, NamedTuple

from ..._trainer._readers import Readers
from .._samples import summary_of

_MOST_KEPT_BYTES = 256 << 20
"""Skipped batches stay in memory up to this size, because another machine can return its samples."""
_MOST_KEPT = 16384


def _bytes_in(batch: Any) -> int:
    if isinstance(batch, Mapping | list | tuple):
        return sum(map(_bytes_in, batch.values() if isinstance(batch, Mapping) else batch))
    return len(batch) if isinstance(batch, str | bytes) else getattr(batch, "nbytes", 8)


class Extent(NamedTuple):
    """What a machine has read of a pass."""

    positions: int = 0
    has_ended: bool = False
    probed: int = 0
    """The highest power of two among the numbers of positions that the present reading has passed."""
    digest: int = 0
    """A hash of the batches that end each such power. It leaves floating-point values out, which processors round differently."""


class Skipping:
    """Gives the batches at any positions of one pass. A position has one batch for each process that shares the loader."""

    def __init__(self, begin: Callable[[], Iterator[Any]], readers: Readers, is_shared: bool, drops_last: bool) -> None:
        """`begin` begins the pass. With `is_shared`, the first process reads the batches of all. Otherwise each reads its own."""
        self._begin = begin
        self._readers = readers
        self._is_shared = is_shared
        self._rank, self._ranks = readers.place() if is_shared else (0, 1)
        self._drops_last = drops_last
        self._batches: Iterator[Any] | None = None
        self._read = 0
        self._own = Extent()
        self.extent = Extent()
        """It is equal in all processes of the machine."""
        self._kept: collections.OrderedDict[int, list[Any]] = collections.OrderedDict()
        self._most_kept = 0
        self._found: dict[int, list[Any]] = {}
        """The position that the program will probably load next."""
        self.skipped = 0
        self.skipped_s = 0.0

    def _next(self) -> list[Any]:
        assert self._batches is not None
        try:
            batches = list(itertools.islice(self._batches, self._ranks))
        except BaseException:
            self._batches = None
            raise
        if len(batches) < (self._ranks if self._drops_last else 1):
            self._own = self._own._replace(positions=self._read, has_ended=True)
            return []
        self._read += 1
        self._own = self._own._replace(positions=max(self._read, self._own.positions))
        if self._read.bit_count() == 1:
            fields = [one if isinstance(one, str) else one[0] for one in summary_of(batches[0], is_batch=True).values()]
            digest = zlib.crc32(ascii(fields).encode(), self._own.digest if self._read > 1 else 0)
            self._own = self._own._replace(probed=self._read, digest=digest)
        self._most_kept = self._most_kept or min(_MOST_KEPT, _MOST_KEPT_BYTES // max(1, _bytes_in(batches)))
        return batches

    def _find(self, position: int) -> list[Any]:
        if position in self._kept:
            return self._kept.pop(position)
        if self._own.has_ended and position >= self._own.positions:
            return []
        if self._batches is None or position < self._read:
            self._batches = self._begin()
            self._read = 0
        while (skipped := self._read) < position:
            began = time.perf_counter()
            if not (batches := self._next()):
                return []
            self._kept[skipped] = batches
            if len(self._kept) > self._most_kept:
                self._kept.popitem(last=False)
            self.skipped += 1
            self.skipped_s += time.perf_counter() - began
        return self._next()

    def has(self, position: int) -> bool:
        """Reads up to that position, and returns whether the pass has it. All processes must call it."""
        if position not in self._found:
            self._kept.update((earlier, batches) for earlier, batches in self._found.items() if batches)
            if self._is_shared:
                batches, self.extent = self._readers.of_first(lambda: (self._find(position), self._own))
            else:
                batches = self._find(position)
                extents = self._readers.gather(self._own)
                # The process with the shortest stream ends the pass.
                ended = [one.positions for one in extents if one.has_ended]
                self.extent = extents[0]._replace(positions=min(ended), has_ended=True) if ended else extents[0]
            self._found = {position: batches if position < self.extent.positions else []}
        return bool(self._found[position])

    def load(self, position: int) -> Any:
        """A process that would get no batch repeats that of another one, because all of them must make the step."""
        if not self.has(position):
            raise ValueError("invalid argument: loader has no batches. Pass one with at least one batch")
        batches = self._found.pop(position)
        return batches[self._rank % len(batches)]
