"""Makes the passes of a loader's copy, which have the same batches at all machines."""

from __future__ import annotations

import contextlib
import copy
import itertools
import random
import zlib
from collections.abc import Iterator, Sequence
from typing import Any

import torch

from ...._tensors import _type_of
from .._data_check import stand_in
from .._data_order import base_loader
from .._epoch_order import with_own_random
from ._loader_copy import can_reuse_memory, copy_of, detached
from ._source import Source


def sets_epochs(loader: Any) -> bool:
    """A loader of Accelerate calls `set_epoch` before each pass. With any other loader, only the program does that."""
    return hasattr(loader, "base_dataloader") and hasattr(loader, "set_epoch")


def _spare(dataset: Any) -> Any:
    """Returns a result of `stand_in` that also has its own random generators."""
    generators = random.Random, torch.Generator, _type_of("numpy.random", "Generator"), _type_of("numpy.random", "RandomState")
    if (made := stand_in(dataset)) is not dataset:
        drawing = {
            name: one for name, one in vars(made).items() if isinstance(one, generators) and type(one) is not random.SystemRandom
        }
        vars(made).update(copy.deepcopy(drawing))
    return made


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
        self._own = base.dataset
        """The program's data set, or the copy that has taken its place for a second reading."""
        self._before: dict[int, Any] = {}
        has_epochs = hasattr(base.dataset, "set_epoch")
        self.has_memory = (source is None or bool(base.persistent_workers)) and not has_epochs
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
        return self._source.seeded(seed, number) if self._source and is_seeded else self._own

    def _remember(self, number: int) -> None:
        """Copies the data set before a pass, so that a second reading of that pass begins in the same state."""
        if not self.has_memory or self._variants is None or base_loader(self._loader).num_workers:
            return
        with contextlib.suppress(ValueError):
            if number in self._before:
                self._own = _spare(self._before[number])
            else:
                self._before = {number: _spare(self._own)}

    def _batches(self, loader: Any, seed: int) -> Iterator[Any]:
        batches = iter(loader) if self._variants is None else with_own_random(loader, seed, self._variants)
        with torch.device("cpu"):
            first = list(itertools.islice(batches, 1))
        batches = itertools.chain(first, batches)
        return map(detached, batches) if can_reuse_memory(self._loader) else batches

    def begin(self, number: int, seed: int | None) -> Iterator[Any]:
        """`seed` is the run's. None gives the pass that a checkpoint of 2.8.0 counts, whose seed and epoch are its number."""
        if sets_epochs(self._given):
            self._given.set_epoch(number)
        self._remember(number)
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
            dataset = dataset if self._source or base_loader(self._loader).num_workers else _spare(dataset)
        except ValueError:
            return None
        return itertools.islice(self._batches(self._copy_with(dataset, 0), 0), 1)

    def close(self) -> None:
        self._copy = None
