"""Groups the shards of a `Source` into parts, each of which one worker of a loader reads from its beginning to its end."""

from __future__ import annotations

import importlib
import itertools
import math
import random
from collections.abc import Sequence
from typing import Any, NamedTuple

import torch

from .._epoch_order import process_seeded
from .._samples import Samples, agreeing_fields, summary_of
from ._loans import key_of
from ._source import Source

FEWEST_PARTS = 8
"""With fewer parts, machines would often wait for one."""
_STEPS_OF_PART = 16
_PARTS_FOR_BALANCE = 32
"""A part lasts for `_STEPS_OF_PART` batches, unless a pass would then have fewer parts than this."""
_REACH_OF_BUFFER = 4
"""A shuffle buffer mixes samples that are up to about this many times its size apart."""
_MOST_PLACES = 2**40 - 1
_PROBED_SAMPLES = 4
LIST_FIELD = "the list of shards"


class Part(NamedTuple):
    """The arguments of `Source.part`."""

    shards: Sequence[int]
    seed: Sequence[int]


def count_parts(source: Source, batch: int, readers: int) -> int:
    """Returns the number of parts, or 0 if they are too few. A machine has `readers` workers, and `batch` samples at a time.

    A part has the shards that one worker mixes. If that leaves too few, the machine's workers together mix that many."""
    shards = len(source.names)
    if shards < FEWEST_PARTS or source.repeats == 0:
        return 0
    reach = _REACH_OF_BUFFER * (source.mixed_samples - 1)
    with process_seeded(0), torch.device("cpu"):
        samples = max(1, sum(1 for _ in itertools.islice(source.part([0], [0]), max(reach, _STEPS_OF_PART * batch))))
    mixed = max(source.mixed_shards, math.ceil(reach / samples))
    lasting = min(math.ceil(_STEPS_OF_PART * batch / samples), shards // _PARTS_FOR_BALANCE)
    counts = (shards // max(size, lasting) for size in (mixed, math.ceil(mixed / readers)))
    return next((count for count in counts if count >= max(FEWEST_PARTS, 2 * readers)), 0)


class Shards:
    """The shards of a source, in an order that is equal at all machines even if its shuffle has no seed."""

    def __init__(self, source: Source, order: list[int]) -> None:
        self.source = source
        self.order = order
        self.key = key_of([name for index in order for name in source.names[index]])

    @classmethod
    def of(cls, source: Source | None) -> Shards | None:
        if source is None or not source.names:
            return None
        order = source.by_name() if source.is_shuffled else list(range(len(source.names)))
        return None if order is None else cls(source, order)

    def probe(self) -> Samples:
        """Returns the summaries of the first samples of two shards, without the fields that are random."""

        def read() -> list[Any]:
            with process_seeded(0), torch.device("cpu"):
                parts = (self.source.part([shard], [0]) for shard in (self.order[0], self.order[-1]))
                return [summary_of(sample) for part in parts for sample in itertools.islice(part, _PROBED_SAMPLES)]

        return agreeing_fields(read(), read()) | {LIST_FIELD: [f"{len(self.order)} {self.key}"]}


class Parts:
    """The parts of one pass of the loader, by the places at which the run lends them."""

    def __init__(self, shards: Shards, count: int, seed: int, epoch: int, is_reordered: bool) -> None:
        """With `is_reordered`, the framework's `set_epoch` gives the shards another order although there is no shuffle."""
        self._shards = shards
        self._count = count
        self._seed = seed
        self._epoch = epoch
        self._is_shuffled = shards.source.is_shuffled or is_reordered
        self._orders: dict[int, list[int]] = {}
        self.places = min(count * (shards.source.repeats or _MOST_PLACES), _MOST_PLACES)
        self.key = shards.key + (self._is_shuffled != shards.source.is_shuffled)

    def _order_of(self, number: int) -> list[int]:
        order = self._shards.order
        if self._is_shuffled and number not in self._orders:
            self._orders = {number: random.Random(f"{self._seed} {number}").sample(order, len(order))}
        return self._orders.get(number, order)

    def at(self, place: int) -> Part:
        repetition, index = divmod(place, self._count)
        order = self._order_of(self._epoch + repetition)
        shards = order[index * len(order) // self._count : (index + 1) * len(order) // self._count]
        return Part(shards, [self._seed, self._epoch, place])


class StoredShards(Parts):
    """The single shards that a checkpoint of 2.8.0 has lent, with the orders to which its positions refer."""

    def __init__(self, source: Source, seed: int, has_workers: bool) -> None:
        indices = range(len(source.names))
        order = sorted(indices, key=source.names.__getitem__) if source.is_shuffled else list(indices)
        super().__init__(Shards(source, order), len(order), seed, 0, is_reordered=False)
        self._has_workers = has_workers
        self.places = len(order)

    def at(self, place: int) -> Part:
        number = place // self.places
        seed = [self._seed, place]
        # `datasets` has derived a new seed for the epoch, and then another one within a worker.
        for shift in [number] * bool(number) + [0] * self._has_workers:
            seed = [int(importlib.import_module("numpy.random").default_rng(seed).integers(0, 1 << 63)) - shift]
        return Part(super().at(place).shards, seed)
