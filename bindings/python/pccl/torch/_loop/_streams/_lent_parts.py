"""Gives the program the batches of the parts that the run lends to this machine.

The first process of a machine has the loader's copy, and sends the others what that has made. So all of them see a part end at
the same batch."""

from __future__ import annotations

import queue
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

import torch

from ..._trainer._calls import LoopCalls
from ..._trainer._readers import Readers
from ._chain import Chain, Order, Piece, Progress
from ._loader_copy import can_reuse_memory, copy_of, detached
from ._loans import Loans
from ._parts import Parts
from ._source import Source


@dataclass
class _Worker:
    """What the training process knows of one worker, or of itself if the loader has none."""

    orders: int = 0
    is_hungry: bool = True
    """Whether it has read all its parts."""
    has_rest: bool = False
    """Whether it can have samples that are in no batch yet."""
    portion: int = 1
    """The number of parts that it gets at a time. That doubles while they make no batch."""
    has_made_batch: bool = True


class LentParts:
    """Reads one batch ahead for each process. The loader's workers outlast parts and passes."""

    def __init__(self, loader: Any, source: Source, workers: int, calls: LoopCalls, readers: Readers) -> None:
        self._loader = loader
        self._source = source
        self._count = workers
        self._calls = calls
        self._readers = readers
        self._rank, self._ranks = readers.place()
        self._parts: Parts | None = None
        self._loans = Loans(calls, 1)
        self._pieces: Iterator[Piece] | None = None
        self._mailboxes: list[Any] = []
        self._workers: list[_Worker] = []
        self._given: dict[int, int] = {}
        """The number of samples that the program or the model has got, by the place of each open part."""
        self._ready: list[Piece] = []
        self.close()

    def begin_pass(self, parts: Parts) -> None:
        if self._given:
            self.close()
        self._parts = parts
        if (self._loans.count, self._loans.key) != (parts.places, parts.key):
            self._loans = Loans(self._calls, parts.places, parts.key)

    def _begin_loader(self) -> Iterator[Piece]:
        given = self._loader
        context = given.multiprocessing_context or torch.multiprocessing
        self._mailboxes = [context.Queue() for _ in range(self._count)] or [queue.SimpleQueue()]
        chain = Chain(self._source, given, self._mailboxes)
        # The workers' seeds come from the process's random numbers, because they must differ between the peers.
        generator = torch.Generator().manual_seed(int(torch.randint(2**62, (), device="cpu")))
        own = {"dataset": chain, "collate_fn": chain.collate, "num_workers": self._count, "persistent_workers": False}
        with torch.device("cpu"):
            pieces: Iterator[Piece] = iter(copy_of(given, generator=generator, **own))
        return pieces

    def _send(self, number: int, order: Order) -> None:
        if self._readers.is_first:
            if self._pieces is None:
                self._pieces = self._begin_loader()
            self._mailboxes[number].put(order)
        worker = self._workers[number]
        worker.orders += 1
        worker.is_hungry = False
        worker.has_rest = order is not None

    def _wanted(self) -> int:
        return len(self._given) + sum(worker.portion for worker in self._workers if worker.is_hungry)

    def _feed(self) -> None:
        """Gives hungry workers new parts. All workers begin again if the run has taken a part back or moved its position."""
        assert self._parts is not None
        loans = self._loans.open(self._wanted())
        if not self._given.items() <= dict(loans).items():
            self.close()
        hungry = [number for number, worker in enumerate(self._workers) if worker.is_hungry]
        for turn, loan in enumerate(one for one in loans if one.place not in self._given):
            self._given[loan.place] = loan.position
            self._send(hungry[turn % len(hungry)] if hungry else 0, (loan, self._parts.at(loan.place)))
        for number in hungry:
            if self._workers[number].is_hungry and self._workers[number].has_rest and not self._loans.has_free:
                self._send(number, None)

    def _next_piece(self) -> Piece:
        assert self._pieces is not None
        with torch.device("cpu"):
            piece = next(self._pieces)
        return piece._replace(batches=detached(piece.batches)) if can_reuse_memory(self._loader) else piece

    def _read(self) -> None:
        try:
            piece = self._readers.of_first(self._next_piece)
        except BaseException:
            self.close()
            raise
        worker = self._workers[piece.worker]
        if piece.batches:
            worker.has_made_batch = True
            self._ready.append(piece)
            return
        if self._ready:
            self._ready[-1].progress.update(piece.progress)
        else:
            self._note(piece.progress)
        if piece.orders == worker.orders and not worker.is_hungry:
            worker.portion = max(1, worker.portion // 2) if worker.has_made_batch else min(2 * worker.portion, self._loans.count)
            worker.is_hungry = True
            worker.has_made_batch = False

    def _note(self, progress: Progress) -> None:
        for place, (position, is_read) in progress.items():
            self._loans.note(place, position, is_read)
            self._given[place] = position
            if is_read:
                del self._given[place]

    def is_ready(self) -> bool:
        """Returns whether there is a batch. It waits for the data set, but not for other machines."""
        while True:
            self._feed()
            if len(self._ready) == self._ranks:
                return True
            if all(worker.is_hungry for worker in self._workers):
                return bool(self._ready) and not self._loans.has_free
            self._read()

    def wait(self, returns_samples: bool) -> None:
        """Waits for a further part, or for the end of the pass."""
        if self._loans.is_fruitless:
            raise ValueError("invalid argument: loader has no batches in a pass over its shards. Pass one with at least one")
        self._loans.wait(self._wanted(), returns_samples)

    def load(self) -> Any:
        """A process that would get no batch repeats that of another one, because all of them must make the step."""
        pieces = self._ready
        self._ready = []
        self._loans.note_use()
        for piece in pieces:
            self._note(piece.progress)
        return pieces[self._rank % len(pieces)].batches[0]

    def close(self) -> None:
        """Ends the workers. The next reading begins at the positions that the run has."""
        self._pieces = None
        for mailbox in self._mailboxes if self._count else ():
            mailbox.cancel_join_thread()
            mailbox.close()
        self._mailboxes = []
        self._workers = [_Worker() for _ in range(max(1, self._count))]
        self._given = {}
        self._ready = []
