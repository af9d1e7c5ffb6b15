"""The data set of a loader's copy that reads lent parts. Each worker reads the parts that the training process sends it.

A worker must not wait for a part, because the training process waits for the worker, and only that process can ask the run for
more. So a worker that cannot fill a batch gives its loader gaps, which never reach the program's collate function."""

from __future__ import annotations

import itertools
import queue
from collections.abc import Callable, Iterator, Sequence
from typing import Any, NamedTuple

from torch.utils.data import IterableDataset, get_worker_info

from .._epoch_order import with_own_random
from ._loans import Loan
from ._parts import Part
from ._source import Source

_GAP = object()
_LOOK_S = 0.001

Progress = dict[int, tuple[int, bool]]
"""Has, by the place of a part, the number of its samples that are in batches so far, and whether those are all."""
Order = tuple[Loan, Part] | None
"""A message to a worker. None says that the pass has no further part, so that the last samples make a short batch."""


class Piece(NamedTuple):
    """What the loader's copy yields."""

    batches: list[Any]
    """One batch, or none if the worker has too few samples."""
    progress: Progress
    worker: int
    orders: int
    """The number of orders that the worker has received."""


class _OpenPart:
    def __init__(self, source: Source, loan: Loan, part: Part) -> None:
        self.place = loan.place
        self.position = loan.position
        self._wanted = 0
        # A filter can draw random numbers, and another machine must find the same samples up to a position.
        self._runs = with_own_random(self._read(source, part), sum(part.seed) % 2**32)

    def _read(self, source: Source, part: Part) -> Iterator[list[Any]]:
        samples = itertools.islice(source.part(*part), self.position, None)
        while True:
            yield list(itertools.islice(samples, self._wanted))

    def take(self, wanted: int) -> list[Any]:
        self._wanted = wanted
        samples = next(self._runs)
        self.position += len(samples)
        return samples


class Chain(IterableDataset[Any]):
    """Yields the samples of one part after another, in their own order. The loader must use `collate`."""

    def __init__(self, source: Source, loader: Any, mailboxes: Sequence[Any]) -> None:
        self._source = source
        self._mailboxes = mailboxes
        self._collate: Callable[[Any], Any] = loader.collate_fn
        self._batch_size: int | None = loader.batch_size
        self._drops_last: bool = loader.drop_last
        self._orders = 0
        self._worker = 0
        self._progress: Progress = {}
        """The progress that the samples of the loader's present batch have made."""

    def _receive(self) -> Iterator[_OpenPart | None]:
        while True:
            try:
                order: Order = self._mailboxes[self._worker].get(timeout=_LOOK_S)
            except queue.Empty:
                return
            self._orders += 1
            yield order and _OpenPart(self._source, *order)

    def __iter__(self) -> Iterator[Any]:
        self._worker = worker.id if (worker := get_worker_info()) else 0
        size = self._batch_size or 1
        waiting: list[Any] = []
        progress: Progress = {}
        part: _OpenPart | None = None
        while True:
            is_last = False
            for part in itertools.chain([part] if part else [], self._receive()):  # noqa: B020 (a part continues)
                if part is None:
                    is_last = True
                    break
                waiting += part.take(size - len(waiting))
                progress[part.place] = part.position, len(waiting) < size
                if len(waiting) == size:
                    break
            else:
                part = None
            samples: list[Any] = []
            if is_last or len(waiting) in (0, size):
                samples = [] if self._drops_last and len(waiting) < size else waiting
                self._progress = progress
                waiting = []
                progress = {}
            yield from samples
            yield from itertools.repeat(_GAP, size - len(samples))

    def collate(self, items: Any) -> Piece:
        samples = [one for one in (items if self._batch_size else [items]) if one is not _GAP]
        progress = self._progress
        self._progress = {}
        batches = [self._collate(samples if self._batch_size else samples[0])] if samples else []
        return Piece(batches, progress, self._worker, self._orders)
