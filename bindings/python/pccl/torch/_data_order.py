"""Gives each peer another order of the same data loader.

A peer begins each epoch at a place of its own in the order that the program's sampler has chosen, and wraps around. Every sample
that the program wants is still seen once in each epoch, so this also suits subsets, weights, and data that is divided already.
"""

from __future__ import annotations

import itertools
import warnings
from collections.abc import Callable, Iterator, Sized
from typing import Any

import torch
from torch.utils.data import DataLoader, IterableDataset

# Multiples of the golden ratio are evenly spread, however many there are. Five of them are an eighth apart.
_GOLDEN, _SPREAD = (5**0.5 - 1) / 2, 8
_MOST_SKIPPED = 20_000
"""An iterable dataset can only be skipped by reading it, and the members wait for a peer that reads."""


class _Turned:
    """Stands for a sampler or a dataset, `inner`. An item is what `inner` yields, and a batch has `per_batch` of them."""

    def __init__(self, inner: Any, per_batch: int, stream: int) -> None:
        self.inner, self.per_batch, self.start = inner, per_batch, stream * _GOLDEN % 1
        self.epoch: int | None = None
        self.skip = 0
        """Batches that the next iteration leaves out."""
        self.ahead = (0, 0)
        """Epochs and batches by which the data is ahead of the epoch that the program sets."""
        self.when_begun: Callable[[], None] | None = None

    def _begin(self) -> None:
        action, self.when_begun = self.when_begun, None
        if action is not None:
            action()

    def __getattr__(self, name: str) -> Any:
        if name == "inner" or name.startswith("__"):
            raise AttributeError(name)
        return getattr(self.inner, name)

    def __len__(self) -> int:
        return len(self.inner)

    def set_epoch(self, epoch: int) -> None:
        self.epoch = epoch
        if hasattr(self.inner, "set_epoch"):
            self.inner.set_epoch(epoch)


class _TurnedSampler(_Turned):
    def __init__(self, inner: Any, per_batch: int, stream: int) -> None:
        super().__init__(inner, per_batch, stream)
        self.drawn: tuple[int | None, list[torch.Tensor]] | None = None
        """The last epoch, and the states of the generators from which its order was drawn."""
        self.replays = False
        self.private: list[torch.Generator] = []
        """The generator that the loader has got for its iterators, if it has got one."""

    def generators(self) -> list[torch.Generator]:
        own = getattr(self.inner, "generator", None)
        is_drawn_from = isinstance(own, torch.Generator) and not hasattr(self.inner, "set_epoch")
        return [torch.default_generator, *([own] if own and is_drawn_from else []), *self.private]

    def exchange(self, states: list[torch.Tensor]) -> list[torch.Tensor]:
        """Sets the generators to `states`, and returns those that they had."""
        before = [generator.get_state() for generator in self.generators()]
        for generator, state in zip(self.generators(), states, strict=False):
            generator.set_state(state.cpu())
        return before

    def __iter__(self) -> Iterator[Any]:
        self._begin()
        replays, self.replays = self.replays, False
        if replays and self.drawn is not None and self.drawn[0] == self.epoch:
            present = self.exchange(self.drawn[1])
            order = self._order()
            self.exchange(present)
        else:
            self.drawn = self.epoch, self.exchange([])
            order = self._order()
        skip, self.skip = self.skip, 0
        yield from order[skip * self.per_batch :]

    def _order(self) -> list[Any]:
        epochs, lead = self.ahead[0], self.ahead[1] * self.per_batch
        order = self._draw(epochs)
        return order[lead:] + self._draw(epochs + 1)[:lead] if lead else order

    def _draw(self, later: int) -> list[Any]:
        if self.epoch is not None and hasattr(self.inner, "set_epoch"):
            self.inner.set_epoch(self.epoch + later)
        order = list(self.inner)
        first = int(self.start * len(order))
        return order[first:] + order[:first]


class _TurnedDataset(_Turned, IterableDataset[Any]):
    def __init__(self, inner: Any, per_batch: int, stream: int, window: int) -> None:
        super().__init__(inner, per_batch, stream)
        self.window = window
        """The number of items over which the peers' starts are spread."""

    def __iter__(self) -> Iterator[Any]:
        self._begin()
        worker = torch.utils.data.get_worker_info()
        number, workers = (worker.id, worker.num_workers) if worker else (0, 1)
        skip, self.skip = len(range(number, self.skip, workers)), 0
        return itertools.islice(self._items(int(self.start * self.window / workers)), skip * self.per_batch, None)

    def _items(self, first: int) -> Iterator[Any]:
        items = iter(self.inner)
        length = sum(1 for _ in itertools.islice(items, first))
        if length < first:  # the dataset is shorter than the window
            first = int(self.start * length)
            items = itertools.islice(self.inner, first, None)
        yield from items
        yield from itertools.islice(self.inner, first) if first else ()


def _source_of(loader: DataLoader[Any]) -> tuple[Any, str, int]:
    """The object and its attribute that decide the order, and how many of its items make a batch."""
    owner: Any = loader
    if isinstance(loader.dataset, IterableDataset):
        return loader, "dataset", loader.batch_size or 1
    name, per_batch = "sampler" if loader.batch_sampler is None else "batch_sampler", 1
    while True:
        source = getattr(owner, name)
        if hasattr(source, "num_processes") and hasattr(source, "batch_sampler"):  # Accelerate deals batches to processes
            owner, name = source, "batch_sampler"
            per_batch *= 1 if source.split_batches else source.num_processes
        elif type(source) is torch.utils.data.BatchSampler:
            owner, name, per_batch = source, "sampler", per_batch * source.batch_size
        else:
            return owner, name, per_batch


class DataOrder:
    """Changes the order of a loader until `close`. `batches` is how many the peer will train on, if that is known."""

    def __init__(self, loader: Any, stream: int, batches: int | None) -> None:
        self._loader = getattr(loader, "base_dataloader", loader)  # Accelerate's wrapper
        self.source: _Turned | None = None
        self._states: list[torch.Tensor] = []
        if isinstance(self._loader, DataLoader):
            self._owner, self._name, per_batch = _source_of(self._loader)
            inner = getattr(self._owner, self._name)
            if self._name == "dataset":
                self.source = _TurnedDataset(inner, per_batch, stream, self._window(stream, batches and batches * per_batch))
            elif isinstance(inner, Sized):
                self.source = _TurnedSampler(inner, per_batch, stream)
                if stream and self._loader.generator is None:
                    # Each iterator draws a seed. A newcomer's epochs begin at other steps than they do after it has resumed,
                    # so that draw must not change the numbers of dropout.
                    self._loader.generator = torch.Generator().manual_seed((torch.initial_seed() + stream) % 2**63)
                    self.source.private = [self._loader.generator]
        if self.source is not None:
            self._install(self.source)
        elif stream:
            _warn(f"the order of a {type(loader).__name__} without a sampler that has a length cannot be changed")

    @staticmethod
    def _window(stream: int, samples: int | None) -> int:
        if samples and samples * _SPREAD <= _MOST_SKIPPED:
            return samples * _SPREAD
        if stream:
            _warn(f"peers begin at most {_MOST_SKIPPED} samples apart in an iterable dataset")
        return _MOST_SKIPPED

    def _install(self, source: Any) -> None:
        object.__setattr__(self._owner, self._name, source)  # DataLoader refuses a plain assignment
        self._loader._iterator = None  # persistent workers have a copy

    def move_to(self, epoch: int, batch: int = 0) -> None:
        """The next iteration continues this epoch after `batch` batches."""
        if self.source is not None:
            self.source.set_epoch(epoch)
            self.source.skip = batch

    def when_begun(self, action: Callable[[], None]) -> None:
        """Calls `action` when the next iteration reads its first item, if it does so in this process."""
        if self.source is not None and not (self._name == "dataset" and self._loader.num_workers):
            self.source.when_begun = action

    def run_ahead(self, epochs: int, batches: int) -> None:
        """For a program that counts its epochs from an earlier step than the run."""
        if self.source is not None:
            self.source.ahead = epochs, batches

    def state_dict(self) -> dict[str, Any]:
        if not isinstance(self.source, _TurnedSampler):
            return {}
        return {"drawn": self.source.drawn, "present": self.source.exchange([])}

    def load_state_dict(self, state: dict[str, Any]) -> None:
        if state and isinstance(self.source, _TurnedSampler):
            self.source.drawn, self.source.replays = state["drawn"], True
            self._states = state["present"]
            self.restore_generators()

    def restore_generators(self) -> None:
        if isinstance(self.source, _TurnedSampler):
            self.source.exchange(self._states)

    def close(self) -> None:
        if isinstance(self.source, _TurnedSampler) and self.source.private:
            self._loader.generator = None
        if self.source is not None:
            self._install(self.source.inner)
            self.source = None


def _warn(cause: str) -> None:
    warnings.warn(
        f"peers may train on the same data: {cause}. Give each peer a part of the data, and pass vary_data=False", stacklevel=2
    )
