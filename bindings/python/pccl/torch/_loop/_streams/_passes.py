"""Makes the passes of a loader's copy, which have the same batches at all machines."""

from __future__ import annotations

import itertools
import zlib
from collections.abc import Iterator, Sequence
from typing import Any

import torch

from .._data_check import stand_in
from .._data_order import base_loader
from .._epoch_order import with_own_random
from ._loader_copy import can_reuse_memory, copy_of, detached
from ._source import Source


def begin_epoch(loader: Any, epoch: int) -> None:
    """Calls `set_epoch` where a loader of Accelerate would. With any other loader, only the program does that."""
    if hasattr(loader, "base_dataloader") and hasattr(loader, "set_epoch"):
        loader.set_epoch(epoch)


class Passes:
    """Begins passes by their numbers. A stream that shuffles itself with the global random numbers does so equally everywhere."""

    def __init__(self, given: Any, loader: Any, source: Source | None, variants: Sequence[int] | None) -> None:
        """`loader` is `given`, or its base. `variants` is as in `process_seeded`, or None if the stream is this machine's own."""
        self._given = given
        self._loader = loader
        self._source = source
        self._variants = variants
        self._copy: Any = None
        base = base_loader(loader)
        has_own_epochs = hasattr(base.dataset, "set_epoch") and given is base
        self.has_memory = (source is None or bool(base.persistent_workers)) and not has_own_epochs
        """Whether a pass can depend on the earlier ones, through a counter or a random generator of the program."""

    def _copy_with(self, dataset: Any, seed: int) -> Any:
        if self._loader is not (base := base_loader(self._loader)):
            return self._loader
        made = copy_of(base, dataset=dataset, in_order=True)
        if base.generator is not None and self._variants is not None:
            made.generator = torch.Generator().manual_seed((base.generator.initial_seed() + seed) % 2**63)
        return made

    def _dataset(self, seed: int, number: int) -> Any:
        is_seeded = self._source and self._source.is_seedless and self._variants is not None
        return self._source.seeded(seed, number) if self._source and is_seeded else base_loader(self._loader).dataset

    def _batches(self, loader: Any, seed: int) -> Iterator[Any]:
        batches = iter(loader) if self._variants is None else with_own_random(loader, seed, self._variants)
        with torch.device("cpu"):
            first = list(itertools.islice(batches, 1))
        batches = itertools.chain(first, batches)
        return map(detached, batches) if can_reuse_memory(self._loader) else batches

    def begin(self, number: int, seed: int | None) -> Iterator[Any]:
        """`seed` is the run's. None gives the pass that a checkpoint of 2.8.0 counts, whose seed and epoch are its number."""
        begin_epoch(self._given, number)
        dataset = self._dataset(seed or 0, number)
        if seed is None and hasattr(dataset, "set_epoch"):
            dataset.set_epoch(number)
        own_seed = number if seed is None else zlib.crc32(f"{seed} {number}".encode())
        if self._copy is None or not base_loader(self._loader).persistent_workers:
            self._copy = self._copy_with(dataset, own_seed)
        return self._batches(self._copy, own_seed)

    def first_batch(self) -> Iterator[Any] | None:
        """Yields a first batch that depends on no seed. Returns None if reading it would take samples from the program."""
        dataset = self._dataset(0, 0)
        try:
            dataset = dataset if self._source or base_loader(self._loader).num_workers else stand_in(dataset)
        except ValueError:
            return None
        return itertools.islice(self._batches(self._copy_with(dataset, 0), 0), 1)

    def close(self) -> None:
        self._copy = None
