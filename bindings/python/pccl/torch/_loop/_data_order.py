"""Gives each peer the program's own batches, but starting at a different offset in their order.

A peer begins each epoch at a batch of its own, and wraps around. No batch is cut or changed, so this also suits subsets, weights,
groups of related rows, and data that is divided already. A proxy replaces the loader's sampler or iterable dataset. The proxy has
no public attribute of its own except `set_epoch`, and forwards all other reads and writes to the original.
"""

from __future__ import annotations

import functools
import itertools
import warnings
from collections.abc import Callable, Iterator, Sized
from typing import Any

import torch
from torch.utils.data import DataLoader, IterableDataset

from .._base._torch_private import forget_workers, new_iterator, set_iterator_factory
from . import _random

# Peers start at multiples of the golden ratio modulo 1. Those are evenly spread for any number of peers: five of them are at
# least an eighth apart.
_GOLDEN = (5**0.5 - 1) / 2
_SPREAD = 8
_SEEDS_PER_STEP = 1_000_003
_MOST_INDICES = 1_000_000
"""The most sample indices that a peer stores for the batches that it postpones to the end of the epoch. A larger data set raises
the limit to one index per sample."""


def _with_epochs(source: Any) -> list[Any]:
    """Returns those objects among `source` and its nested samplers that have a `set_epoch` method."""
    found = []
    while source is not None:
        found += [source] if hasattr(source, "set_epoch") else []
        source = getattr(source, "batch_sampler", None) if hasattr(source, "num_processes") else getattr(source, "sampler", None)
    return found


def length_of(source: Any) -> int | None:
    """Returns `len(source)`, or None if the source has no length.

    The call must be tried, because a BatchSampler or a DataLoader has `__len__` even if its source is endless."""
    try:
        return len(source)
    except (TypeError, NotImplementedError, OverflowError):
        return None


def base_loader(loader: Any) -> Any:
    """Returns the real DataLoader of a loader that Accelerate has prepared, and any other loader itself."""
    return getattr(loader, "base_dataloader", loader)


def is_stream(loader: Any) -> bool:
    base = base_loader(loader)
    return isinstance(base, DataLoader) and isinstance(base.dataset, IterableDataset)


def batch_samples(loader: Any) -> float:
    """Returns the mean number of samples per batch in this process, or 0 if the loader does not reveal it."""
    loader = base_loader(loader)
    source = getattr(loader, "batch_sampler", None)
    parts = getattr(source, "num_processes", 1)
    if isinstance(size := getattr(loader, "batch_size", None) or getattr(source, "batch_size", None), int):
        return size / parts if getattr(source, "split_batches", False) else size
    samples = length_of(getattr(loader, "dataset", None))
    batches = length_of(source)
    return samples / (batches * parts * getattr(source, "num_replicas", 1)) if samples and batches else 0


def set_epoch(loader: Any, epoch: int) -> None:
    """Calls `set_epoch` on the samplers and the data set of a loader whose order PCCL has not replaced by a proxy."""
    sources = [one for name in ("sampler", "batch_sampler", "dataset") for one in _with_epochs(getattr(loader, name, None))]
    for source in {id(one): one for one in sources}.values():
        source.set_epoch(epoch)


def _kept(batches: Iterator[Any], most: int) -> list[Any]:
    """Returns the next `most` batches of indices.

    Lists are copied, because a batch sampler can refill the same list each time."""
    return [one.copy() if type(one) is list else one for one in itertools.islice(batches, most)]


class _Turn:
    """The rotated order in which one peer reads `inner`, a sampler or an iterable dataset: it starts midway and wraps around."""

    def __init__(self, inner: Any) -> None:
        self.inner = inner
        self.start = 0.0
        """The offset at which this peer starts to read, as a fraction from 0 to 1 of the range over which peers are spread."""
        self.per_step = 1
        """The number of batches in one optimizer step."""
        self.epoch: int | None = None
        self.skip = 0
        """The number of batches that the next iteration skips, in order to resume in the middle of an epoch."""
        self.when_begun: Callable[[], None] | None = None
        self.was_read = False

    def begin(self) -> int:
        """Begins an iteration, and returns the number of batches that it must skip."""
        self.was_read = True
        action = self.when_begun
        self.when_begun = None
        if action is not None:
            action()
        skip = self.skip
        self.skip = 0
        return skip

    def first_of(self, batches: int) -> int:
        """Returns the index of this peer's first batch among `batches` batches.

        If there are enough steps, the index is rounded down to the beginning of an optimizer step, so that the batches of a step
        stay together."""
        first = int(self.start * batches)
        return first - first % self.per_step if batches >= _SPREAD * self.per_step else first

    def items(self) -> Iterator[Any]:
        raise NotImplementedError


class _SamplerTurn(_Turn):
    """The rotated order of a sampler. `inner` yields the indices of one batch at a time."""

    def __init__(self, inner: Any) -> None:
        super().__init__(inner)
        self.most_indices = _MOST_INDICES
        self.per_batch = 0
        """The number of samples in a batch, or 0 if the sampler does not state it."""
        self.ahead = (0, 0)
        """The number of epochs and of further batches by which the data is ahead of the epoch that the program sets."""
        self.behind = 0
        """The total number of batches that were cut from earlier epochs. The next epoch begins where those have stopped."""
        self.drawn: tuple[int | None, list[torch.Tensor]] | None = None
        """The most recent epoch, and the states that the random generators had before its order was drawn."""
        self.replays = False
        """Whether the next iteration must reproduce the order of a checkpoint's epoch, from the generator states in `drawn`."""
        self.private: list[torch.Generator] = []
        """The generator that PCCL has given the loader for the seeds of its iterators. The list is empty if there is none."""

    def generators(self) -> list[torch.Generator]:
        source = self.inner
        # Unwrap Accelerate's BatchSamplerShard, which distributes the batches among processes.
        while hasattr(source, "num_processes") and hasattr(source, "batch_sampler"):
            source = source.batch_sampler
        source = source.sampler if isinstance(source, torch.utils.data.BatchSampler) and hasattr(source, "sampler") else source
        own = getattr(source, "generator", None)
        is_drawn_from = isinstance(own, torch.Generator) and not hasattr(source, "set_epoch")
        return [torch.default_generator, *([own] if own and is_drawn_from else []), *self.private]

    def exchange(self, states: list[torch.Tensor]) -> list[torch.Tensor]:
        """Sets the random generators to `states`, and returns their previous states. An empty list only reads the states."""
        before = [generator.get_state() for generator in self.generators()]
        for generator, state in zip(self.generators(), states, strict=False):
            generator.set_state(state.cpu())
        return before

    def items(self) -> Iterator[Any]:
        skip = self.begin()
        replays = self.replays
        self.replays = False
        order = itertools.islice(self._order(), skip, None)
        if replays and self.drawn is not None and self.drawn[0] == self.epoch:
            present = self.exchange(self.drawn[1])
            first = list(itertools.islice(order, 1))
            # The sampler's own generator keeps its new state, and only the others are reset. It has now drawn as much as it had
            # at the checkpoint, and possibly the rest of an epoch that was already over.
            own = slice(1, len(present) - len(self.private))
            present[own] = self.exchange([])[own]
            self.exchange(present)
            yield from first
        else:
            self.drawn = self.epoch, self.exchange([])
        yield from order

    def _order(self) -> Iterator[Any]:
        epochs, lead = self.ahead
        if self.behind and (length := length_of(self.inner)):
            lead = (lead - self.behind) % length
        yield from itertools.islice(self._draw(epochs), lead, None)
        yield from itertools.islice(self._draw(epochs + 1), lead)

    def _draw(self, later: int) -> Iterator[Any]:
        if self.epoch is not None and self.ahead != (0, 0):
            for sampler in _with_epochs(self.inner):
                sampler.set_epoch(self.epoch + later)
        batches = iter(self.inner)
        head, first = self._head(batches) if self.start else ([], 0)
        yield from itertools.islice(head, first, None)
        del head[first:]
        # `islice` shields the program's iterator: a plain `yield from` would close it when this generator is closed.
        yield from itertools.islice(batches, None)
        yield from head

    def _head(self, batches: Iterator[Any]) -> tuple[list[Any], int]:
        """Draws the batches that are needed to find this peer's first one. Returns them, and the index of that first batch.

        A sampler without a length can depend on the program's current state, so the peer draws only the batches that it skips. It
        skips nothing if such a sampler uses the process's random numbers, because those differ between the peers already."""
        is_endless = length_of(self.inner) is None
        before = _random.mark()
        head = _kept(batches, 1)
        if not head or (is_endless and _random.has_drawn_since(before)):
            return head, 0
        window = self.most_indices // (self.per_batch or length_of(head[0]) or 1) + 1
        wanted = self.first_of(window) if is_endless else window
        indices = 0
        while len(head) < wanted and indices <= self.most_indices and (more := _kept(batches, 1)):
            head += more
            indices += length_of(more[0]) or 1
        return head, wanted if is_endless and len(head) >= wanted else self.first_of(len(head))


class _StreamTurn(_Turn):
    """The order of an iterable dataset, which only skips the batches before a checkpoint. Each has `per_batch` samples."""

    def __init__(self, inner: Any, per_batch: int) -> None:
        super().__init__(inner)
        self.per_batch = per_batch

    def items(self) -> Iterator[Any]:
        return itertools.islice(self.inner, self.begin() * self.per_batch, None)


def _resume_workers(loader: Any, order: _StreamTurn) -> Iterator[Any]:
    """Creates the iterator that resumes an epoch of an iterable dataset with worker processes. It is used only once.

    Workers change only their own copies of `order`, so the main process resets it. The main process also skips the batches:
    shards can differ in length, so a worker cannot know how many of the skipped batches were its own."""
    set_iterator_factory(loader, None)
    skip = order.skip
    order.skip = 0
    batches: Iterator[Any] = new_iterator(loader)
    for _ in itertools.islice(batches, skip):
        pass
    return batches


class _Proxy:
    """Replaces a loader's sampler or iterable dataset. It looks like the original, but iterates in this peer's order."""

    _pccl_turn: _Turn

    def __init__(self, turn: _Turn) -> None:
        object.__setattr__(self, "_pccl_turn", turn)

    @property  # type: ignore[misc]
    def __class__(self) -> type[Any]:
        return type(self._pccl_turn.inner)

    def __reduce_ex__(self, protocol: Any) -> tuple[Any, ...]:
        return _proxy_of, (self._pccl_turn,)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._pccl_turn.inner, name)

    def __setattr__(self, name: str, value: Any) -> None:
        setattr(self._pccl_turn.inner, name, value)

    def __iter__(self) -> Iterator[Any]:
        return self._pccl_turn.items()

    def set_epoch(self, epoch: int) -> None:
        turn = self._pccl_turn
        turn.epoch = epoch
        if hasattr(turn.inner, "set_epoch"):
            turn.inner.set_epoch(epoch)


class _SizedProxy(_Proxy):
    def __len__(self) -> int:
        return len(self._pccl_turn.inner)


def _proxy_of(turn: _Turn) -> _Proxy:
    return _SizedProxy(turn) if isinstance(turn.inner, Sized) else _Proxy(turn)


def restores_place(loader: Any) -> bool:
    """Returns whether the loader saves and restores its own position, as torchdata's StatefulDataLoader does."""
    return hasattr(base_loader(loader), "load_state_dict")


def is_plain(loader: Any) -> bool:
    """Returns whether `loader` is an ordinary DataLoader that has created its batch sampler itself.

    A proxy can then replace that batch sampler without touching any object of the user's program."""
    loader = base_loader(loader)
    return type(loader) is DataLoader and loader.batch_size is not None and not isinstance(loader.dataset, IterableDataset)


class DataOrder:
    """Makes a loader start each epoch at this peer's own offset, until `close`.

    `stream` is the peer's number that selects the offset, and 0 keeps the program's order. An iterable dataset has no
    offset. `step` enters the seed, so that a recreated loader gets new random numbers. A loader that has
    a proxy already keeps the order that it has drawn."""

    def __init__(self, loader: Any, stream: int, per_step: int = 1, step: int = 0) -> None:
        loader = base_loader(loader)
        self._loader = loader
        self.turn: _Turn | None = None
        self._states: list[torch.Tensor] = []
        self._last_state: dict[str, Any] = {}
        """The result of `state_dict` at `close`. A checkpoint can still be saved later, as after an exception or a preemption."""
        if not isinstance(loader, DataLoader):
            if stream:
                warn_of_same_data(f"the order of a {type(loader).__name__} cannot be changed")
            return
        if not stream and restores_place(loader):
            return
        is_iterable = isinstance(loader.dataset, IterableDataset)
        self._name = "dataset" if is_iterable else "sampler" if loader.batch_sampler is None else "batch_sampler"
        source = getattr(loader, self._name)
        per_batch = loader.batch_size or (1 if is_iterable else getattr(source, "batch_size", None) or 0)
        if issubclass(type(source), _Proxy):
            turn = source._pccl_turn
        else:
            turn = _StreamTurn(source, per_batch) if is_iterable else _SamplerTurn(source)
            self._install(_proxy_of(turn))
        self.turn = turn
        turn.start = 0.0 if is_iterable else stream * _GOLDEN % 1
        turn.per_step = per_step
        turn.was_read = False
        if not isinstance(turn, _SamplerTurn):
            return
        turn.most_indices = max(_MOST_INDICES, length_of(loader.dataset) or 0)
        turn.per_batch = per_batch
        if stream and loader.generator is None:
            # Each iterator of a loader draws a seed, so the loader gets a generator of its own. A newcomer's epochs begin at
            # other steps than they do after it has resumed, so that draw must not change the random numbers of dropout.
            loader.generator = torch.Generator().manual_seed((torch.initial_seed() + stream + step * _SEEDS_PER_STEP) % 2**63)
            turn.private = [loader.generator]

    def _install(self, source: Any) -> None:
        # DataLoader refuses a plain assignment to these attributes after its construction.
        object.__setattr__(self._loader, self._name, source)
        # Persistent workers must be restarted, because they have a copy of the old source.
        forget_workers(self._loader)

    def move_to(self, epoch: int, batch: int = 0) -> None:
        """Makes the next iteration of the loader continue `epoch` after its first `batch` batches."""
        if self.turn is not None:
            self.turn.epoch = epoch
            self.turn.skip = batch
            for source in _with_epochs(self.turn.inner):
                source.set_epoch(epoch)
            if batch:
                forget_workers(self._loader)
                self._prepare_workers()
        else:
            set_epoch(self._loader, epoch)

    def _prepare_workers(self) -> None:
        if isinstance(self.turn, _StreamTurn) and self._loader.num_workers:
            set_iterator_factory(self._loader, functools.partial(_resume_workers, self._loader, self.turn))

    def is_bypassed(self) -> bool:
        """Returns whether the loader should use this peer's order, but has never read from the proxy.

        It returns False for an iterable dataset, which has no offset."""
        return self.turn is not None and bool(self.turn.start) and not self.turn.was_read

    def note_epoch(self, epoch: int) -> None:
        """Records the current epoch without calling `set_epoch`, for a program that sets the epoch of its samplers itself."""
        if self.turn is not None:
            self.turn.epoch = epoch

    def when_begun(self, action: Callable[[], None]) -> None:
        """Arranges for `action` to be called when the next iteration reads its first item, unless worker processes read it."""
        if self.turn is not None and not (self._name == "dataset" and self._loader.num_workers):
            self.turn.when_begun = action

    def run_ahead(self, batches: int) -> None:
        """Shifts the data forward by `batches`, for a program that counts its epochs from an earlier step than the run does."""
        if isinstance(self.turn, _SamplerTurn):
            try:
                self.turn.ahead = divmod(batches, len(self.turn.inner))
            except TypeError:
                # An endless sampler has no length, and so no epochs to shift.
                return

    def stay_behind(self, batches: int) -> None:
        if isinstance(self.turn, _SamplerTurn):
            self.turn.behind = batches

    def state_dict(self) -> dict[str, Any]:
        if not isinstance(self.turn, _SamplerTurn):
            return self._last_state
        return {"drawn": self.turn.drawn, "present": self.turn.exchange([])}

    def load_state_dict(self, state: dict[str, Any]) -> None:
        if isinstance(self.turn, _StreamTurn):
            self._prepare_workers()
        elif state and isinstance(self.turn, _SamplerTurn):
            self.turn.drawn = state["drawn"]
            self.turn.replays = True
            self._states = state["present"]
            self.restore_generators()

    def restore_generators(self) -> None:
        if isinstance(self.turn, _SamplerTurn):
            self.turn.exchange(self._states)

    def close(self) -> None:
        self._last_state = self.state_dict()
        if isinstance(self.turn, _SamplerTurn) and self.turn.private:
            self._loader.generator = None
            self.turn.private = []
        if self.turn is not None:
            set_iterator_factory(self._loader, None)
            self._install(self.turn.inner)
            self.turn = None


def warn_of_same_data(cause: str) -> None:
    warnings.warn(
        f"peers may train on the same data: {cause}. Give each peer a part of the data, and pass vary_data=False", stacklevel=2
    )
