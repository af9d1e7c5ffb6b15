"""Chooses how the machines of a run divide a stream."""

from __future__ import annotations

from typing import Any, NamedTuple

from torch.utils.data import DataLoader, IterableDataset

from ...._tensors import _type_of
from ..._trainer._calls import LoopCalls
from ..._trainer._readers import Readers
from .. import _random
from .._data_order import base_loader
from .._samples import Samples, differing_field, summary_of
from ._lent_shards import LentShards
from ._shards import shards_of
from ._skipping import Skipping


def is_stream(loader: Any) -> bool:
    base = base_loader(loader)
    return isinstance(base, DataLoader) and isinstance(base.dataset, IterableDataset)


class Stream(NamedTuple):
    """The source of a stream's batches, and the summary by which machines compare their streams."""

    source: LentShards | Skipping
    samples: Samples

    def difference(self, other: Samples) -> str:
        """Returns how the stream with the summary `other` differs from this one, or "" if it does not."""
        if other and self.samples.keys().isdisjoint(other):
            return "only one of the two streams has enough shards to lend. Use the same data everywhere"
        if field := differing_field(self.samples, other):
            return f"{field} is not the same. Use the same data and batch size, sort lists of files, and seed the shuffling"
        return ""


def open_stream(loader: Any, calls: LoopCalls, readers: Readers, is_common: bool) -> Stream:
    """All processes of a machine must call it. `is_common` says that all machines have the same stream.

    Each process keeps its own stream, as it does without PCCL, because the program can have divided the data already. The
    processes divide one stream only if they have the same shards, or if Accelerate reads only that of the first process."""
    base = base_loader(loader)
    rank, ranks = readers.place()
    splits_batches = ranks > 1 and getattr(loader, "split_batches", False)
    is_dispatched = isinstance(loader, _type_of("accelerate.data_loader", "DataLoaderDispatcher"))

    def is_one_stream(samples: Samples) -> bool:
        return is_dispatched or all(other == samples for other in readers.gather(samples))

    shards = shards_of(base.dataset, ranks) if is_common and not splits_batches else None
    if all(readers.gather(shards is not None)) and shards and is_one_stream(samples := shards.probe()):
        return Stream(LentShards(base, shards, calls, readers), samples)
    sharing = readers if is_dispatched and not splits_batches else Readers()
    # Processes with equal seeds can divide one shuffled stream, and those with different seeds can draw different samples.
    first = readers.gather(_random.mark())[0]
    variants = [rank if is_other and not is_dispatched else 0 for is_other in _random.has_other_seeds(first)]
    source = Skipping(loader if splits_batches else base, is_common, sharing, variants)
    of_all = readers.gather(summary_of(source.first, is_batch=True))
    samples = {name.replace("sample", "the first batch", 1): [fields.get(name) for fields in of_all] for name in of_all[0]}
    # A position has one batch for each process, so machines with other numbers of them would disagree on its samples.
    return Stream(source, samples | {"the number of processes, for a stream without shards,": [str(ranks)]})
