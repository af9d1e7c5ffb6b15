"""Divides a stream by position: each machine reads all batches of its loader, and skips those of the other machines."""

from __future__ import annotations

import collections
import itertools
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

import torch

from ...._serving import _tell
from ..._trainer._readers import Readers
from .._data_order import set_epoch
from .._epoch_order import with_own_random

_MOST_KEPT_BYTES = 256 << 20
"""Skipped batches stay in memory up to this size, because another machine can return its samples."""
_MOST_KEPT = 16384
_MEASURED_BATCHES = 64


def _bytes_in(batch: Any) -> int:
    if isinstance(batch, Mapping | list | tuple):
        return sum(map(_bytes_in, batch.values() if isinstance(batch, Mapping) else batch))
    return len(batch) if isinstance(batch, str | bytes) else getattr(batch, "nbytes", 8)


class Skipping:
    """Gives the program the batch at each position that the run assigns. The stream begins again at its end."""

    def __init__(self, loader: Iterable[Any], skips: bool, readers: Readers, variants: Sequence[int]) -> None:
        """`skips` says that all machines have the same stream. Otherwise each one reads all of its own.

        A position has one batch of the loader for each process of `readers`. The first one reads them all.
        `variants` selects the random numbers of a common stream, as in `process_seeded`."""
        self._loader = loader
        self._skips = skips
        self._readers = readers
        self._variants = variants
        self._batches = self._passes()
        self.first = next(self._batches)
        self._batches = itertools.chain([self.first], self._batches)
        self._read = 0
        """The number of positions that have been read."""
        self.own_place = 0
        """The position of the next batch in a stream that is this machine's own. Checkpoints store it."""
        self._kept: collections.OrderedDict[int, list[Any]] = collections.OrderedDict()
        self._most_kept = min(_MOST_KEPT, _MOST_KEPT_BYTES // max(1, _bytes_in(self.first)))
        self._skipped = 0
        self._skipped_s = 0.0

    def _passes(self) -> Iterator[Any]:
        for number in itertools.count():
            set_epoch(self._loader, number)
            # A stream that shuffles itself with the global random numbers must do so equally at all machines.
            batches = with_own_random(self._loader, number, self._variants) if self._skips else iter(self._loader)
            with torch.device("cpu"):
                first = list(itertools.islice(batches, 1))
            if not first:
                raise ValueError("invalid argument: loader has no batches. Pass one with at least one batch")
            yield from first
            yield from batches

    def _next(self) -> list[Any]:
        self._read += 1
        return list(itertools.islice(self._batches, self._readers.place()[1]))

    def load(self, place: int) -> Any:
        batches = self._readers.of_first(lambda: self._batches_at(place) if self._skips else self._own_batches())
        self.own_place += 1
        return batches[self._readers.place()[0]]

    def resume_at(self, own_place: int) -> None:
        self.own_place = own_place

    def _own_batches(self) -> list[Any]:
        while self._read < self.own_place:
            self._next()
        return self._next()

    def _batches_at(self, place: int) -> list[Any]:
        if place in self._kept:
            return self._kept.pop(place)
        if place < self._read:
            self._batches = self._passes()
            self._read = 0
        while (skipped := self._read) < place:
            began = time.perf_counter()
            self._kept[skipped] = self._next()
            if len(self._kept) * self._readers.place()[1] > self._most_kept:
                self._kept.popitem(last=False)
            self._note_skip(time.perf_counter() - began)
        return self._next()

    def _note_skip(self, seconds: float) -> None:
        self._skipped += 1
        self._skipped_s += seconds
        if self._skipped == _MEASURED_BATCHES:
            _tell(
                "this stream is divided by position, so each machine also reads the batches of the others, and a newcomer all "
                f"earlier ones. That costs {1e3 * self._skipped_s / self._skipped:.2g} ms for each batch. A Hugging Face "
                "IterableDataset with at least 8 shards avoids it, unless it uses take, skip, with_indices or interleave_datasets"
            )

    def is_ready(self) -> bool:
        return True

    def wait(self, returns_samples: bool) -> None:
        """Does nothing, because such a stream never waits for other machines."""

    def spare(self) -> Any:
        """Returns a batch that does not count."""
        return self.first

    def close(self) -> None:
        self._batches = iter(())
        self._kept.clear()
