"""Gives each peer the program's own batches, from another place in their order.

A peer begins each epoch at a batch of its own, and wraps around. No batch is cut or changed, so this also suits subsets, weights,
groups of related rows, and data that is divided already. A proxy stands in for the loader's source of batches. It has no
attribute of its own except `set_epoch`, and passes reads and writes on.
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

# Multiples of the golden ratio are evenly spread, however many there are. Five of them are an eighth apart.
_GOLDEN = (5**0.5 - 1) / 2
_SPREAD = 8
_SEEDS_PER_STEP = 1_000_003
_MOST_SKIPPED = 20_000
"""An iterable dataset can only be skipped by reading it, and the members wait for a peer that reads."""
_MOST_INDICES = 1_000_000
"""A peer keeps the indices of the batches that it has postponed: at most this many, or one for each sample of the data set."""


def _with_epochs(source: Any) -> list[Any]:
    """The source and the samplers inside it, as far as they have `set_epoch`."""
    found = []
    while source is not None:
        found += [source] if hasattr(source, "set_epoch") else []
        source = getattr(source, "batch_sampler", None) if hasattr(source, "num_processes") else getattr(source, "sampler", None)
    return found


def length_of(source: Any) -> int | None:
    """None for an endless source. A BatchSampler or DataLoader has `__len__` even then."""
    try:
        return len(source)
    except (TypeError, NotImplementedError, OverflowError):
        return None


def batch_samples(loader: Any) -> float:
    """The mean samples of a batch in this process; 0 if the loader does not show them."""
    loader = getattr(loader, "base_dataloader", loader)
    source = getattr(loader, "batch_sampler", None)
    parts = getattr(source, "num_processes", 1)
    if isinstance(size := getattr(loader, "batch_size", None) or getattr(source, "batch_size", None), int):
        return size / parts if getattr(source, "split_batches", False) else size
    samples = length_of(getattr(loader, "dataset", None))
    batches = length_of(source)
    return samples / (batches * parts * getattr(source, "num_replicas", 1)) if samples and batches else 0


def set_epoch(loader: Any, epoch: int) -> None:
    """For a loader without a proxy."""
    sources = [one for name in ("sampler", "batch_sampler", "dataset") for one in _with_epochs(getattr(loader, name, None))]
    for source in {id(one): one for one in sources}.values():
        source.set_epoch(epoch)


def _kept(batches: Iterator[Any], most: int) -> list[Any]:
    """A batch sampler can fill one list again and again."""
    return [one.copy() if type(one) is list else one for one in itertools.islice(batches, most)]


class _Turn:
    """The order in which one peer reads `inner`."""

    def __init__(self, inner: Any) -> None:
        self.inner = inner
        self.start = 0.0
        """The peer's place in the window, from 0 to 1."""
        self.window = 0
        self.per_step = 1
        """The batches over which the peers' places are spread, and those of one step."""
        self.epoch: int | None = None
        self.skip = 0
        """Batches that the next iteration leaves out."""
        self.when_begun: Callable[[], None] | None = None
        self.was_read = False

    def begin(self) -> None:
        self.was_read = True
        action = self.when_begun
        self.when_begun = None
        if action is not None:
            action()

    def first_of(self, batches: int) -> int:
        """The batches of a step stay together, if there are enough steps."""
        first = int(self.start * batches)
        return first - first % self.per_step if batches >= _SPREAD * self.per_step else first

    def items(self) -> Iterator[Any]:
        raise NotImplementedError


class _SamplerTurn(_Turn):
    """`inner` yields the indices of one batch at a time."""

    def __init__(self, inner: Any) -> None:
        super().__init__(inner)
        self.most_indices = _MOST_INDICES
        self.per_batch = 0
        """`per_batch` is 0 if the source does not state it."""
        self.ahead = (0, 0)
        """Epochs and batches by which the data is ahead of the epoch that the program sets."""
        self.behind = 0
        """Batches by which earlier epochs were cut. The next one begins where they have stopped."""
        self.drawn: tuple[int | None, list[torch.Tensor]] | None = None
        """The last epoch, and the states of the generators from which its order was drawn."""
        self.replays = False
        self.private: list[torch.Generator] = []
        """The generator that the loader has got for its iterators, if it has got one."""

    def generators(self) -> list[torch.Generator]:
        source = self.inner
        while hasattr(source, "num_processes") and hasattr(source, "batch_sampler"):  # Accelerate deals batches to processes
            source = source.batch_sampler
        source = source.sampler if isinstance(source, torch.utils.data.BatchSampler) and hasattr(source, "sampler") else source
        own = getattr(source, "generator", None)
        is_drawn_from = isinstance(own, torch.Generator) and not hasattr(source, "set_epoch")
        return [torch.default_generator, *([own] if own and is_drawn_from else []), *self.private]

    def exchange(self, states: list[torch.Tensor]) -> list[torch.Tensor]:
        """Sets the generators to `states`, and returns those that they had."""
        before = [generator.get_state() for generator in self.generators()]
        for generator, state in zip(self.generators(), states, strict=False):
            generator.set_state(state.cpu())
        return before

    def items(self) -> Iterator[Any]:
        self.begin()
        replays = self.replays
        self.replays = False
        skip = self.skip
        self.skip = 0
        order = itertools.islice(self._order(), skip, None)
        if replays and self.drawn is not None and self.drawn[0] == self.epoch:
            present = self.exchange(self.drawn[1])
            first = list(itertools.islice(order, 1))
            # The sampler's own generator has now drawn as much as it had then, and possibly the rest of an epoch that was over.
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
        yield from itertools.islice(batches, None)  # a bare iterator of the program would be closed with this one
        yield from head

    def _head(self, batches: Iterator[Any]) -> tuple[list[Any], int]:
        """The batches that must be drawn to find this peer's first one, and its number.

        A source without a length can follow the program's state, so the peer draws only what it skips. It skips nothing if the
        source uses the process's random numbers, which differ between the peers."""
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
    """`inner` yields samples, of which each worker of the loader joins `per_batch` to a batch."""

    def __init__(self, inner: Any, per_batch: int) -> None:
        super().__init__(inner)
        self.per_batch = per_batch
        self.has_own_place = False
        """The next iteration continues at a place that the loader has restored."""

    def items(self) -> Iterator[Any]:
        self.begin()
        worker = torch.utils.data.get_worker_info()
        workers = worker.num_workers if worker else 1
        skip = self.skip
        self.skip = 0
        has_own_place = self.has_own_place
        self.has_own_place = False
        first = 0 if has_own_place else self.first_of(self.window // workers) * self.per_batch
        return itertools.islice(self._turned(first) if first else self.inner, skip * self.per_batch, None)

    def _turned(self, first: int) -> Iterator[Any]:
        samples = iter(self.inner)
        length = sum(1 for _ in itertools.islice(samples, first))
        batch = list(itertools.islice(samples, self.per_batch))
        if len(batch) < self.per_batch:  # the data set is shorter than the window
            first = self.first_of(length // self.per_batch) * self.per_batch
            samples = itertools.islice(self.inner, first, None)
            batch = list(itertools.islice(samples, self.per_batch))
        while len(batch) == self.per_batch:
            yield from batch
            batch = list(itertools.islice(samples, self.per_batch))
        yield from itertools.islice(self.inner, first) if first else ()
        yield from batch  # a short batch must be the last, or the loader would fill it from the next


def _resume_workers(loader: Any, order: _StreamTurn) -> Iterator[Any]:
    """Makes the one iterator that continues an epoch. Workers change only their copies of `order`, so this process resets it.

    This process also skips the batches. Shards can differ in length, so a worker cannot know how many of them were its own."""
    set_iterator_factory(loader, None)
    skip = order.skip
    order.skip = 0
    batches: Iterator[Any] = new_iterator(loader)
    order.has_own_place = False
    for _ in itertools.islice(batches, skip):
        pass
    return batches


class _Proxy:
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
    """Whether the loader has a state of its own, as torchdata's StatefulDataLoader."""
    return hasattr(getattr(loader, "base_dataloader", loader), "load_state_dict")


def is_plain(loader: Any) -> bool:
    """Whether the proxy would stand in for a batch sampler that the loader has made itself, and so for nothing of the program."""
    loader = getattr(loader, "base_dataloader", loader)
    return type(loader) is DataLoader and loader.batch_size is not None and not isinstance(loader.dataset, IterableDataset)


class DataOrder:
    """Changes the order of a loader until `close`. `batches` is how many the peer will train on, if that is known.
    `step` gives a loader that is made again other random numbers. A loader that has an order keeps what it has drawn."""

    def __init__(self, loader: Any, stream: int, batches: int | None = None, per_step: int = 1, step: int = 0) -> None:
        # Accelerate's wrapper
        loader = getattr(loader, "base_dataloader", loader)
        self._loader = loader
        self.turn: _Turn | None = None
        self._states: list[torch.Tensor] = []
        self._last_state: dict[str, Any] = {}
        """For a checkpoint after `close`, such as one after an exception or a notice."""
        if not isinstance(loader, DataLoader):
            if stream:
                warn_of_same_data(f"the order of a {type(loader).__name__} cannot be changed")
            return
        if not stream and restores_place(loader):
            return
        is_stream = isinstance(loader.dataset, IterableDataset)
        self._name = "dataset" if is_stream else "sampler" if loader.batch_sampler is None else "batch_sampler"
        source = getattr(loader, self._name)
        per_batch = loader.batch_size or (1 if is_stream else getattr(source, "batch_size", None) or 0)
        if issubclass(type(source), _Proxy):
            turn = source._pccl_turn
            self.turn = turn
        else:
            turn = _StreamTurn(source, per_batch) if is_stream else _SamplerTurn(source)
            self.turn = turn
            self._install(_proxy_of(turn))
        turn.start = stream * _GOLDEN % 1
        turn.per_step = per_step
        turn.was_read = False
        if not isinstance(turn, _SamplerTurn):
            turn.window = self._window(stream, batches, per_batch)
            if stream:
                forget_workers(loader)  # persistent workers have a copy of the turn
            return
        turn.most_indices = max(_MOST_INDICES, length_of(loader.dataset) or 0)
        turn.per_batch = per_batch
        if stream and loader.generator is None:
            # Each iterator draws a seed. A newcomer's epochs begin at other steps than they do after it has resumed, so that
            # draw must not change the numbers of dropout.
            loader.generator = torch.Generator().manual_seed((torch.initial_seed() + stream + step * _SEEDS_PER_STEP) % 2**63)
            turn.private = [loader.generator]

    @staticmethod
    def _window(stream: int, batches: int | None, per_batch: int) -> int:
        if batches and batches * per_batch * _SPREAD <= _MOST_SKIPPED:
            return batches * _SPREAD
        if stream:
            warn_of_same_data(f"peers begin at most {_MOST_SKIPPED} samples apart in an iterable dataset")
        return max(_MOST_SKIPPED // per_batch, _SPREAD)

    def _install(self, source: Any) -> None:
        object.__setattr__(self._loader, self._name, source)  # DataLoader refuses a plain assignment
        forget_workers(self._loader)  # persistent workers have a copy

    def move_to(self, epoch: int, batch: int = 0) -> None:
        """The next iteration continues this epoch after `batch` batches."""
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
        """Whether the loader should have another order, and has not read the proxy. Workers read copies of a data set."""
        if self.turn is None or (self._name == "dataset" and self._loader.num_workers):
            return False
        return bool(self.turn.start) and not self.turn.was_read

    def note_epoch(self, epoch: int) -> None:
        """For a program that sets its samplers' epochs itself."""
        if self.turn is not None:
            self.turn.epoch = epoch

    def when_begun(self, action: Callable[[], None]) -> None:
        """Calls `action` when the next iteration reads its first item, if it does so in this process."""
        if self.turn is not None and not (self._name == "dataset" and self._loader.num_workers):
            self.turn.when_begun = action

    def run_ahead(self, batches: int) -> None:
        """For a program that counts its epochs from an earlier step than the run."""
        if isinstance(self.turn, _SamplerTurn):
            try:
                self.turn.ahead = divmod(batches, len(self.turn.inner))
            except TypeError:  # an endless sampler has no epochs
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
            self.turn.has_own_place = restores_place(self._loader) and hasattr(self.turn.inner, "load_state_dict")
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
