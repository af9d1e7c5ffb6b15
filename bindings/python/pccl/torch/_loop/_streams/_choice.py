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
    ranks = readers.place()[1]
    splits_batches = ranks > 1 and getattr(loader, "split_batches", False)
    is_dispatched = isinstance(loader, _type_of("accelerate.data_loader", "DataLoaderDispatcher"))

    def is_one_stream(samples: Samples) -> bool:
        return is_dispatched or all(other == samples for other in readers.gather(samples))

    shards = shards_of(base.dataset, ranks) if is_common and not splits_batches else None
    if all(readers.gather(shards is not None)) and shards and is_one_stream(samples := shards.probe()):
        return Stream(LentShards(base, shards, calls, readers), samples)
    sharing = readers if is_dispatched and not splits_batches else Readers()
    # Processes with equal seeds can divide one shuffled stream, and those with different seeds can draw different samples.
    variants = (0, 0, 0) if is_dispatched else _random.first_equals(readers.gather)
    source = Skipping(loader if splits_batches else base, is_common, sharing, variants)
    fields = summary_of(source.first, is_batch=True).items()
    samples = {name.replace("sample", "the first batch", 1): [field] for name, field in fields}
    # A position has one batch for each process, so machines with other numbers of them would disagree on its samples.
    return Stream(source, samples | {"the number of processes, for a stream without shards,": [str(ranks)]})
