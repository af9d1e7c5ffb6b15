"""Chooses how the machines of a run divide a stream."""

from __future__ import annotations

from typing import Any, NamedTuple

from torch.utils.data import DataLoader, IterableDataset

from ..._trainer._calls import LoopCalls
from ..._trainer._readers import Readers
from .._samples import Samples, differing_field, summary_of
from ._lent_shards import LentShards, can_lend, probe
from ._loans import Loans
from ._skipping import Skipping


def is_stream(loader: Any) -> bool:
    # Accelerate wraps the real DataLoader in `base_dataloader`.
    base = getattr(loader, "base_dataloader", loader)
    return isinstance(base, DataLoader) and isinstance(base.dataset, IterableDataset)


class Stream(NamedTuple):
    """The source of a stream's batches, and the summary by which machines compare their streams."""

    source: LentShards | Skipping
    samples: Samples


def open_stream(loader: Any, calls: LoopCalls, readers: Readers, is_common: bool) -> Stream:
    """All processes of a machine must call it. `is_common` says that all machines have the same stream.

    Processes whose streams differ have divided the data already, so each keeps its own part."""
    base = getattr(loader, "base_dataloader", loader)
    rank, ranks = readers.place()
    splits_batches = ranks > 1 and getattr(loader, "split_batches", False)

    def is_equal_here(samples: Samples) -> bool:
        first, *others = readers.gather(samples)
        return not any(differing_field(first, other) for other in others)

    has_shards = all(readers.gather(is_common and not splits_batches and can_lend(base.dataset)))
    if has_shards and is_equal_here(samples := probe(base.dataset)):
        loans = Loans(calls, base.dataset.num_shards)
        return Stream(LentShards(base, loans, rank, ranks, lambda: calls.status.world_size), samples)
    source = Skipping(loader if splits_batches else base)
    source.skips = is_common
    samples = {name.replace("sample", "the first batch", 1): [field] for name, field in summary_of(source.first).items()}
    if not splits_batches and is_equal_here(samples):
        source.rank = rank
        source.ranks = ranks
    return Stream(source, samples)
