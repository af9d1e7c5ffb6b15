"""Takes a data set apart into its shards. This module wraps the private names of Hugging Face's `datasets` that PCCL uses.

Such a data set is a tree of steps, with its files at the leaves. Its `shard` applies each step to one shard alone, which changes
the samples of some steps, such as `take`, `skip` or a mixture of several data sets. Only known steps are therefore accepted.
"""

from __future__ import annotations

import copy
import importlib
import itertools
import random
from collections.abc import Iterator
from typing import Any

import torch

from ...._tensors import _type_of
from .._epoch_order import process_seeded
from .._samples import Samples, agreeing_fields, summary_of
from ._loans import key_of, names_in

FEWEST_SHARDS = 8
"""With fewer shards, machines would often wait for one."""
MIXED_SHARDS = 4
"""A machine fills each batch of a shuffled data set from this many shards, because `shuffle` mixes several shards too."""
_PROBED_SAMPLES = 4
_SOURCES = {"ExamplesIterable", "ArrowExamplesIterable"}
_SHUFFLES = {"BufferShuffledExamplesIterable", "InterleavedShardsExamplesIterable"}
_CONCATENATION = "VerticallyConcatenatedMultiSourcesExamplesIterable"
_REPETITION = "RepeatExamplesIterable"
_OTHER_STEPS = {
    "FilteredExamplesIterable",
    "FormattedExamplesIterable",
    "MappedExamplesIterable",
    "RebatchedArrowExamplesIterable",
    "SelectColumnsIterable",
}


def _steps_below(step: Any) -> Iterator[Any]:
    yield step
    for child in [step.ex_iterable] if hasattr(step, "ex_iterable") else getattr(step, "ex_iterables", ()):
        yield from _steps_below(child)


def _steps_of(dataset: Any) -> list[Any]:
    is_of_datasets = isinstance(dataset, _type_of("datasets", "IterableDataset"))
    return list(_steps_below(dataset._ex_iterable)) if is_of_datasets else []


def _kind(step: Any) -> str:
    return type(step).__name__


def _can_apply_to_shards(step: Any) -> bool:
    if _kind(step) == _CONCATENATION:
        # A repeated part of a concatenation has more weight, which the passes of the run would not give it.
        return _REPETITION not in map(_kind, _steps_below(step))
    return _kind(step) in _SOURCES | _SHUFFLES | _OTHER_STEPS | {_REPETITION} and not getattr(step, "with_indices", False)


def _names_of_shards(source: Any) -> Iterator[list[str]]:
    """Yields the files or numbers of each shard. A source has one item for each shard in each of its lists."""
    lists = [one for one in source.kwargs.values() if isinstance(one, list) and len(one) == source.num_shards]
    return ([name for one in lists for name in names_in(one[index])] for index in range(source.num_shards))


class Shards:
    """The shards of a data set, in an order that is equal at all machines even if its shuffle has no seed."""

    def __init__(self, dataset: Any) -> None:
        self.dataset = dataset
        self.count: int = dataset.num_shards
        steps = _steps_of(dataset)
        self.is_shuffled = not _SHUFFLES.isdisjoint(map(_kind, steps))
        names = [one for step in steps if _kind(step) in _SOURCES for one in _names_of_shards(step)] or [[]] * self.count
        self._order = sorted(range(self.count), key=names.__getitem__) if self.is_shuffled else list(range(self.count))
        self.key = key_of([name for index in self._order for name in names[index]])

    def at(self, place: int, seed: int) -> Any:
        """Returns the data set of one shard. Its samples depend only on `place` and on the run's `seed`."""
        number, index = divmod(place, self.count)
        order = random.Random(f"{seed} {number}").sample(self._order, self.count) if self.is_shuffled else self._order
        shard = self.dataset.shard(self.count, order[index])
        # These steps are the shard's own copies.
        for step in _steps_of(shard):
            if _kind(step) == _REPETITION:
                step.num_times = 1
            elif _kind(step) in _SOURCES:
                # The pause of 5 s is meant for the end of the program, and would follow each shard.
                step._sleep_on_threads_shutdown = False
            elif hasattr(step, "generator"):
                step.generator = importlib.import_module("numpy.random").default_rng([seed, place])
        if hasattr(shard, "set_epoch"):
            shard.set_epoch(number)
        return shard

    def probe(self) -> Samples:
        """Returns the summaries of the first samples of two shards, without the fields that are random."""

        def read() -> list[Any]:
            with process_seeded(0), torch.device("cpu"):
                shards = [self.at(place, 0) for place in (0, self.count - 1)]
                return [summary_of(sample) for shard in shards for sample in itertools.islice(shard, _PROBED_SAMPLES)]

        return agreeing_fields(read(), read()) | {"the list of shards": [f"{self.count} {self.key}"]}


def shards_of(dataset: Any, processes: int) -> Shards | None:
    """Returns None unless the data set has enough shards, which together have the same samples as the whole."""
    if division := getattr(dataset, "_distributed", None):
        if division.world_size != processes:
            return None
        # The program has divided the data set among this machine's processes. They divide each batch instead.
        dataset = copy.copy(dataset)
        dataset._distributed = None
    has_shards = hasattr(dataset, "shard") and getattr(dataset, "num_shards", 0) >= FEWEST_SHARDS
    if not has_shards or not all(map(_can_apply_to_shards, _steps_of(dataset))):
        return None
    # A shard of a wrapper or a subclass can be a plain data set, which lacks what that class does to the samples.
    return Shards(dataset) if type(dataset.shard(dataset.num_shards, 0)) is type(dataset) else None
