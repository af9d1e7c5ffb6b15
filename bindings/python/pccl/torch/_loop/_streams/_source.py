"""The interface of a data set that PCCL knows well enough to give a loader only some of its shards."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any, Protocol


class Source(Protocol):
    """Knows the shards and the random steps of a data set. It never changes the data set, and can be pickled with it."""

    names: list[list[str]]
    """The files or numbers of each shard, in the data set's own order. It is empty if the shards cannot be read apart."""
    is_shuffled: bool
    mixed_shards: int
    """The number of shards that one reader has open at a time."""
    mixed_samples: int
    """The size of the largest shuffle buffer."""
    repeats: int | None
    """How often one pass of the loader goes through the shards, or None if it never ends."""
    is_seedless: bool
    """Whether a random step draws other numbers in each process."""
    is_drawn: bool
    """Whether it draws its shards at random, so that machines need not divide them."""

    def by_name(self) -> list[int] | None:
        """Returns the indices of the shards in an order that all machines share, or None if their names do not give one."""

    def part(self, shards: Sequence[int], seed: Sequence[int]) -> Iterable[Any]:
        """Returns the samples of these shards, once. They depend only on the arguments, also within a loader's worker."""

    def seeded(self, seed: int, number: int) -> Any:
        """Returns a copy of the data set for pass `number`, whose seedless steps have seeds that derive from `seed`."""
