"""Reads the batches of a data set with shards, such as a Hugging Face `IterableDataset`, from the shards that the run lends.

The first process of a machine reads, and sends the others what it has read. So all of them see a shard end at the same batch.
"""

from __future__ import annotations

import collections
import functools
import itertools
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

import torch
from torch.utils.data import DataLoader, IterableDataset

from ..._base._termination import begin_worker, is_under_runner
from ..._trainer._calls import LoopCalls
from ..._trainer._readers import Readers
from .._epoch_order import with_own_random
from ._loans import Loan, Loans
from ._shards import MIXED_SHARDS, Shards


class _Cut(NamedTuple):
    """Describes how the samples of one batch of the machine become the batches of its processes."""

    size: int
    ranks: int
    collate: Callable[[Any], Any]
    is_batched: bool

    def batch_of(self, samples: list[Any], rank: int) -> Any:
        # A process that would get no sample repeats one of another process, because all of them must make the step.
        own = samples[rank :: self.ranks] or [samples[rank % len(samples)]]
        return self.collate(own if self.is_batched else own[0])


class _Piece(NamedTuple):
    """The next samples of a shard: either the batch of each process, or samples that share a batch with other shards."""

    batches: list[Any]
    samples: list[Any]
    is_last: bool


class _Pieces(IterableDataset[_Piece]):
    def __init__(self, shard: Any, skipped: int, seed: int, cut: _Cut, collates: bool) -> None:
        self.shard = shard
        self._skipped = skipped
        self._seed = seed
        self._cut = cut
        self._collates = collates

    def _taken(self) -> Iterator[list[Any]]:
        samples = itertools.islice(self.shard, self._skipped, None)
        while True:
            yield list(itertools.islice(samples, self._cut.size))

    def __iter__(self) -> Iterator[_Piece]:
        # A filter can draw random numbers, and another machine must find the same samples up to a position.
        for taken in with_own_random(self._taken(), self._seed):
            if len(taken) < self._cut.size:
                yield _Piece([], taken, is_last=True)
                return
            if self._collates:
                yield _Piece([self._cut.batch_of(taken, rank) for rank in range(self._cut.ranks)], [], is_last=False)
            else:
                yield _Piece([], taken, is_last=False)


def _unchanged(piece: Any) -> Any:
    return piece


class _OpenShard:
    """A shard that is being read."""

    def __init__(self, pieces: Iterator[_Piece], position: int) -> None:
        self.pieces = pieces
        self.position = position
        """The number of the shard's samples that the program or the model has got."""
        self.waiting: collections.deque[Any] = collections.deque()
        """The samples that have been read, and are in no batch yet."""
        self.has_more = True


class LentShards:
    """Gives the program the batches of the shards that the run lends to this machine. It reads one batch ahead."""

    def __init__(self, loader: Any, shards: Shards, calls: LoopCalls, readers: Readers) -> None:
        self._loader = loader
        self._shards = shards
        self._calls = calls
        self._readers = readers
        self._loans = Loans(calls, shards.count, shards.key)
        self._rank, ranks = readers.place()
        self._cut = _Cut((loader.batch_size or 1) * ranks, ranks, loader.collate_fn, loader.batch_size is not None)
        self._most_open = max(loader.num_workers, MIXED_SHARDS if shards.is_shuffled else 1)
        self._open: collections.OrderedDict[int, _OpenShard] = collections.OrderedDict()
        self._next: tuple[Any, dict[int, int]] | None = None
        """The next batch, and the number of its samples from each place."""

    def _wanted(self) -> int:
        """Returns how many shards to hold. A machine leaves enough shards for others, including some that may join."""
        reading = max(1, min(self._most_open, self._loans.count // (2 * max(2, self._calls.status.world_size))))
        return reading + sum(not shard.has_more for shard in self._open.values())

    def _pieces_of(self, loan: Loan) -> Iterator[_Piece]:
        if not self._readers.is_first:
            return iter(())
        given = self._loader
        seed = self._calls.status.seed
        shard = self._shards.at(loan.place, seed)
        pieces = _Pieces(shard, loan.position, (seed + loan.place) % 2**32, self._cut, not self._shards.is_shuffled)
        if not given.num_workers:
            return iter(pieces)
        # Each shard has a worker of its own, because a data set would divide one shard among several workers.
        reader = DataLoader(
            pieces,
            batch_size=None,
            num_workers=1,
            collate_fn=_unchanged,
            pin_memory=given.pin_memory and not self._shards.is_shuffled,
            timeout=given.timeout,
            worker_init_fn=functools.partial(begin_worker, given.worker_init_fn) if is_under_runner() else given.worker_init_fn,
            multiprocessing_context=given.multiprocessing_context,
            prefetch_factor=given.prefetch_factor,
        )
        with torch.device("cpu"):
            return iter(reader)

    def _follow_loans(self) -> None:
        """Opens new shards, and forgets those that the run has taken back or moved while this peer was away."""
        loans = {loan.place: loan for loan in self._loans.open(self._wanted())}
        for place, shard in list(self._open.items()):
            if place not in loans or loans[place].position != shard.position:
                del self._open[place]
        for place in sorted(loans.keys() - self._open.keys()):
            self._open[place] = _OpenShard(self._pieces_of(loans[place]), loans[place].position)

    def _count(self, place: int, samples: int) -> None:
        if (shard := self._open.get(place)) is None:
            return
        shard.position += samples
        is_read = not shard.has_more and not shard.waiting
        self._loans.note(place, shard.position, is_read)
        if is_read:
            del self._open[place]

    def _waiting(self) -> int:
        return sum(len(shard.waiting) for shard in self._open.values())

    def _use_waiting(self) -> None:
        """Makes the next batch from the waiting samples of all shards, which take turns."""
        samples = []
        counts: collections.Counter[int] = collections.Counter()
        for _ in range(min(self._cut.size, self._waiting())):
            place = next(place for place, shard in self._open.items() if shard.waiting)
            self._open.move_to_end(place)
            samples.append(self._open[place].waiting.popleft())
            counts[place] += 1
        self._next = self._cut.batch_of(samples, self._rank), counts

    def _read(self, place: int) -> None:
        shard = self._open[place]
        piece = self._readers.of_first(lambda: next(shard.pieces))
        shard.waiting += piece.samples
        shard.has_more = not piece.is_last
        if piece.batches:
            self._open.move_to_end(place)
            self._next = piece.batches[self._rank], {place: self._cut.size}
        elif piece.is_last:
            shard.pieces = iter(())
            self._count(place, 0)

    def is_ready(self) -> bool:
        """Returns whether there is a batch. It waits for the data set, but not for other machines."""
        while self._next is None:
            self._follow_loans()
            short = [place for place, shard in self._open.items() if shard.has_more and len(shard.waiting) < self._cut.size]
            if self._waiting() >= self._cut.size and not (short and self._shards.is_shuffled):
                self._use_waiting()
            elif short:
                self._read(short[0])
            else:
                return False
        return True

    def wait(self, returns_samples: bool) -> None:
        """Waits for a further shard. If the pass has none, its last samples make a short batch, as they would in a DataLoader."""
        if self._loans.is_fruitless:
            raise ValueError(
                "invalid argument: loader has no batches in a pass over its shards. Pass one with at least one batch"
            )
        self._loans.wait(self._wanted(), returns_samples)
        if self._waiting() and not self.is_ready() and self._waiting():
            self._use_waiting()
            if self._loader.drop_last:
                self._take_next()

    def _take_next(self) -> Any:
        assert self._next is not None
        batch, counts = self._next
        self._next = None
        for place, samples in counts.items():
            self._count(place, samples)
        return batch

    def load(self, _place: int) -> Any:
        self._loans.note_use()
        return self._take_next()

    def spare(self) -> Any:
        """Returns a batch that does not count."""
        return self._cut.batch_of(list(itertools.islice(self._shards.dataset, self._cut.size)), self._rank)

    def close(self) -> None:
        self._open.clear()
        self._next = None
