"""Reads the batches of a data set with shards, such as a Hugging Face `IterableDataset`, from the shards that the run lends.

Each process of a machine reads the same shards, and collates only its own part of each batch. So all of them see a shard end at
the same batch, and make the same calls without communication.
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
from .._epoch_order import process_seeded
from .._samples import Samples, agreeing_fields, summary_of
from ._loans import Loan, Loans

FEWEST_SHARDS = 8
"""With fewer shards, machines would often wait for one."""
_MIXED_SHARDS = 4
"""A machine reads this many shards of a shuffled data set in turn, because `shuffle` mixes several shards too."""
_PROBED_SAMPLES = 4


def can_lend(dataset: Any) -> bool:
    """Returns whether the data set has enough shards, which together have the same samples as the whole.

    `take` and `skip` apply to each shard separately, which would move samples from a validation set into the training."""
    if not all(hasattr(dataset, name) for name in ("num_shards", "shard", "state_dict")) or dataset.num_shards < FEWEST_SHARDS:
        return False
    state = repr(dataset.state_dict())
    return "SkipExamples" not in state and "TakeExamples" not in state


def probe(dataset: Any) -> Samples:
    """Returns the summaries of the first samples of the first and the last shard, without the fields that are random."""

    def read() -> list[Any]:
        with process_seeded(0), torch.device("cpu"):
            shards = (dataset.shard(dataset.num_shards, index) for index in (0, dataset.num_shards - 1))
            return [summary_of(sample) for shard in shards for sample in itertools.islice(shard, _PROBED_SAMPLES)]

    return agreeing_fields(read(), read()) | {"the number of shards": [str(dataset.num_shards)]}


class _Cut(NamedTuple):
    """Describes how the samples of one batch of the machine become the batch of this process."""

    size: int
    rank: int
    ranks: int
    collate: Callable[[Any], Any]
    is_batched: bool

    def batch_of(self, samples: list[Any]) -> Any:
        # A process that would get no sample repeats one of another process, because all of them must make the step.
        own = samples[self.rank :: self.ranks] or [samples[self.rank % len(samples)]]
        return self.collate(own if self.is_batched else own[0])


class _Piece(NamedTuple):
    """A full batch of a shard, or the samples that are left at its end."""

    batch: Any
    rest: list[Any] | None


class _Pieces(IterableDataset[_Piece]):
    def __init__(self, shard: Any, skipped: int, cut: _Cut) -> None:
        self.shard = shard
        self._skipped = skipped
        self._cut = cut

    def __iter__(self) -> Iterator[_Piece]:
        samples = itertools.islice(self.shard, self._skipped, None)
        while len(taken := list(itertools.islice(samples, self._cut.size))) == self._cut.size:
            yield _Piece(self._cut.batch_of(taken), None)
        yield _Piece(None, taken)


def _unchanged(piece: _Piece) -> _Piece:
    return piece


class _OpenShard:
    """A shard that is being read. `pieces` is None after its last sample."""

    def __init__(self, pieces: Iterator[_Piece], position: int) -> None:
        self.pieces: Iterator[_Piece] | None = pieces
        self.position = position
        """The number of the shard's samples that the program or the model has got."""
        self.left = 0
        """The number of its last samples that wait for those of another shard to fill a batch."""


class LentShards:
    """Gives the program the batches of the shards that the run lends to this machine. It reads one batch ahead."""

    def __init__(self, loader: Any, loans: Loans, rank: int, ranks: int, machines: Callable[[], int]) -> None:
        self._loader = loader
        self._loans = loans
        self._machines = machines
        self._cut = _Cut((loader.batch_size or 1) * ranks, rank, ranks, loader.collate_fn, loader.batch_size is not None)
        is_mixed = "CyclingMultiSources" in repr(loader.dataset.state_dict())
        self._most_open = max(loader.num_workers, _MIXED_SHARDS if is_mixed else 1)
        self._open: collections.OrderedDict[int, _OpenShard] = collections.OrderedDict()
        self._rest: collections.deque[tuple[int, Any]] = collections.deque()
        """The last samples of shards, each with the place of its shard."""
        self._next: tuple[Any, list[tuple[int, int]]] | None = None
        """The next batch, and the number of its samples from each place."""

    def _wanted(self) -> int:
        """Returns how many shards to hold. A machine leaves enough shards for others, including some that may join."""
        reading = max(1, min(self._most_open, self._loans.count // (2 * max(2, self._machines()))))
        return reading + sum(shard.pieces is None for shard in self._open.values())

    def _pieces_of(self, loan: Loan) -> Iterator[_Piece]:
        given = self._loader
        number, index = divmod(loan.place, self._loans.count)
        shard = given.dataset.shard(self._loans.count, index)
        if hasattr(shard, "set_epoch"):
            shard.set_epoch(number)
        pieces = _Pieces(shard, loan.position, self._cut)
        if not given.num_workers:
            return iter(pieces)
        # Each shard has a worker of its own, because a data set would divide one shard among several workers.
        reader = DataLoader(
            pieces,
            batch_size=None,
            num_workers=1,
            collate_fn=_unchanged,
            pin_memory=given.pin_memory,
            timeout=given.timeout,
            worker_init_fn=functools.partial(begin_worker, given.worker_init_fn) if is_under_runner() else given.worker_init_fn,
            multiprocessing_context=given.multiprocessing_context,
            prefetch_factor=given.prefetch_factor,
        )
        with torch.device("cpu"):
            return iter(reader)

    def _follow_loans(self) -> None:
        """Opens new shards, and forgets those that the run has taken back while this peer was away."""
        loans = {loan.place: loan for loan in self._loans.open(self._wanted())}
        if lost := self._open.keys() - loans.keys():
            self._open = collections.OrderedDict(item for item in self._open.items() if item[0] not in lost)
            self._rest = collections.deque(item for item in self._rest if item[0] not in lost)
        for place in sorted(loans.keys() - self._open.keys()):
            self._open[place] = _OpenShard(self._pieces_of(loans[place]), loans[place].position)

    def _count(self, place: int, samples: int) -> None:
        if (shard := self._open.get(place)) is None:
            return
        shard.position += samples
        shard.left = max(0, shard.left - samples)
        is_read = shard.pieces is None and not shard.left
        self._loans.note(place, shard.position, is_read)
        if is_read:
            del self._open[place]

    def _use_rest(self) -> None:
        places, samples = zip(*(self._rest.popleft() for _ in range(min(self._cut.size, len(self._rest)))), strict=True)
        self._next = self._cut.batch_of(list(samples)), list(collections.Counter(places).items())

    def is_ready(self) -> bool:
        """Returns whether there is a batch. It waits for the data set, but not for other machines."""
        while self._next is None:
            self._follow_loans()
            if len(self._rest) >= self._cut.size:
                self._use_rest()
                break
            place, shard = next((item for item in self._open.items() if item[1].pieces is not None), (0, None))
            if shard is None or shard.pieces is None:
                return False
            self._open.move_to_end(place)
            if (piece := next(shard.pieces)).rest is None:
                self._next = piece.batch, [(place, self._cut.size)]
            else:
                shard.pieces = None
                shard.left = len(piece.rest)
                self._rest.extend((place, sample) for sample in piece.rest)
                self._count(place, 0)
        return True

    def wait(self, returns_samples: bool) -> None:
        """Waits for a further shard. If the pass has none, its last samples make a short batch, as they would in a DataLoader."""
        self._loans.wait(self._wanted(), returns_samples)
        if self._rest and not self.is_ready():
            self._use_rest()
            if self._loader.drop_last:
                self.load(0)

    def load(self, _place: int) -> Any:
        assert self._next is not None
        batch, counts = self._next
        self._next = None
        for place, samples in counts:
            self._count(place, samples)
        return batch

    def spare(self) -> Any:
        """Returns a batch that does not count."""
        return self._cut.batch_of(list(itertools.islice(self._loader.dataset, self._cut.size)))

    def close(self) -> None:
        self._open.clear()
        self._rest.clear()
        self._next = None
