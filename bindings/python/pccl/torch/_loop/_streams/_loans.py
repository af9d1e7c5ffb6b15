"""Borrows the shards of a stream from the run (src/train/epochs/shard_ledger.h)."""

from __future__ import annotations

import itertools
import os
import re
import zlib
from collections.abc import Callable, Iterator, Sequence
from typing import Any, NamedTuple

from ...._pccl import StepReport
from ..._trainer._calls import LoopCalls


class Loan(NamedTuple):
    """A shard that this peer may read."""

    place: int
    """The number of the pass times the number of shards, plus the index of the shard."""
    position: int
    """The number of the shard's samples that this program or the model has already."""


class Loans:
    """The calls with which a peer gets the shards of one stream, and reports its progress in them."""

    def __init__(self, calls: LoopCalls, count: int, key: int = 0) -> None:
        """`key` identifies the `count` shards. The run refuses a peer with other ones."""
        self._calls = calls
        self.count = count
        self.key = key
        self.has_free = False
        """Whether the pass had a shard that no member holds, at the last call of `open`."""
        self._unused = 0
        """The number of shards that this peer has finished since it last trained."""

    @property
    def is_fruitless(self) -> bool:
        """Returns whether this peer has gone through all shards twice without training, so that it would go on for ever."""
        return self._unused > 2 * self.count

    def note_use(self) -> None:
        self._unused = 0

    def open(self, wanted: int) -> list[Loan]:
        """Returns all shards that this peer has begun and not finished. It begins new ones while it has fewer than `wanted`."""
        loans, self.has_free = self._calls.take_shards(self.count, self.key, wanted)
        return [Loan(*one) for one in loans]

    def wait(self, wanted: int, returns_samples: bool) -> None:
        """Blocks until `open` has news: a further shard, or none is left in this pass. It also returns when the training ends.

        With `returns_samples`, the program has not seen the batches that the run has assigned to it since its last step."""
        self._calls.await_shards(self.count, self.key, wanted, returns_samples)

    def note(self, place: int, position: int, is_read: bool) -> None:
        self._unused += is_read
        self._calls.report(StepReport(shard=place, shard_position=position, has_read_shard=is_read))


def names_in(value: Any) -> Iterator[str]:
    """Yields the texts, paths and numbers in the description of a shard."""
    if isinstance(value, list | tuple | dict):
        for one in value.values() if isinstance(value, dict) else value:
            yield from names_in(one)
    elif isinstance(value, str | int | os.PathLike):
        yield str(value)


def key_of(items: Sequence[Any]) -> int:
    """Returns a hash of the names in `items`.

    Folders can differ between machines, so paths count with only as many of their folders as it takes to tell them apart."""
    paths = [tuple(re.split(r"[/\\]", name)) for item in items for name in names_in(item)]
    depth = next(depth for depth in itertools.count(1) if len({path[-depth:] for path in paths}) == len(set(paths)))
    return zlib.crc32(ascii(["/".join(path[-depth:]) for path in paths]).encode())


def lent_items[T](
    items: Sequence[T], loans: Loans, wait: Callable[[], None], is_done: Callable[[], bool], batches: Callable[[], int]
) -> Iterator[T]:
    """Yields each item that the run lends to this peer. An item counts as read when the program asks for the next one.

    `wait` blocks until there can be a further item. `batches` returns how many batches the program has trained on."""
    while not is_done():
        if loans.is_fruitless:
            raise RuntimeError("the program takes all items of peer.shards without a step. Train on each one before the next")
        if held := loans.open(1):
            before = batches()
            yield items[held[0].place % loans.count]
            if batches() != before:
                loans.note_use()
            if not is_done():
                loans.note(held[0].place, 0, is_read=True)
        else:
            wait()
