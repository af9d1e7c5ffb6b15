"""Computes the sample order of a shared epoch. A copy of the loader's sampler draws it from the run's seed, so all peers agree.

A *place* is a position in that order, and normally holds one sample. If the program has its own batch sampler, a place holds a
whole batch, because such a batch must not be split.
"""

from __future__ import annotations

import array
import contextlib
import copy
import hashlib
import itertools
import os
import random
import sys
import threading
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any

import torch
from torch.utils.data import BatchSampler, DistributedSampler, IterableDataset, RandomSampler, SequentialSampler

from .._base._launcher import of_sharing
from . import _random
from ._data_order import base_loader, length_of

_COMPARED = 1000
"""How many items at the beginning of an epoch's order enter the fingerprint by which peers compare their orders."""
_SPARE_ITEMS = 100_000
"""How many items a sampler can yield beyond a multiple of its length before it is considered endless."""
_OF_PROCESS = threading.RLock()
"""The lock that `process_seeded` holds while it has replaced the state of the process's global random generators."""
_SHUFFLES = 1, 2
"""The ids of the two standard shuffles: 1 for RandomSampler's and 2 for DistributedSampler's. A script can use either, depending
on its number of processes, so a run keeps the shuffle of its first member. Checkpoints store these ids."""
_OF_ACCELERATE = "accelerate.data_loader.SeedableRandomSampler"


def _refuse(why: str, remedy: str) -> ValueError:
    return of_sharing(ValueError(f"invalid argument: epochs cannot be shared, because {why}. {remedy}"))


def _hash(thing: object, size: int) -> int:
    return int.from_bytes(hashlib.sha256(repr(thing).encode()).digest()[:size], "little")


def _fingerprint(order: Sequence[Any]) -> int:
    return _hash(list(_plain(order)), 3) + 1


def _shuffled(number: int, places: int, seed: int, epoch: int, most: int | None) -> Any:
    """Returns the permutation of standard shuffle `number` (see `_SHUFFLES`) for an epoch, cut to `most` items.

    The result is a tensor, whereas PyTorch's samplers would convert it to a large Python list."""
    generator = torch.Generator().manual_seed(_hash((seed, epoch), 4) if number == 1 else seed % 2**31 + epoch)
    return torch.randperm(places, generator=generator, device="cpu")[:most]


def _shuffle_of(sampler: Any, places: int) -> int:
    """Returns the id in `_SHUFFLES` of the standard shuffle that the sampler's type implies, or 0 for any other sampler."""
    wrapped = getattr(getattr(sampler, "dataset", None), "_sampler", None)
    sampler = sampler if wrapped is None else wrapped
    if (kind := type(sampler)) is DistributedSampler:
        return 2 if sampler.shuffle and len(sampler.dataset) == places else 0
    number = 1 if kind is RandomSampler else 2 if f"{kind.__module__}.{kind.__name__}" == _OF_ACCELERATE else 0
    device = getattr(getattr(sampler, "generator", None), "device", None) or torch.get_default_device()
    is_plain = number and not sampler.replacement and len(sampler) == len(sampler.data_source) == places
    return number if is_plain and device.type == "cpu" else 0


def _plain(item: Any) -> Any:
    return item.tolist() if hasattr(item, "tolist") else [_plain(one) for one in item] if isinstance(item, list) else item


def _layers(sampler: Any) -> Iterator[Any]:
    while sampler is not None:
        yield sampler
        sampler = getattr(sampler, "__dict__", {}).get("sampler")


def _seeded(sampler: Any, seed: int, epoch: int, cursor: dict[str, int] | None = None, is_whole: bool = True) -> Any:
    """Returns a copy of `sampler` whose random generators are seeded from `seed` and `epoch`.

    With `is_whole`, the copy yields the samples of all processes instead of one rank's share. `cursor` overrides integer
    attributes. The copy has its own lists, so that it can change them without affecting the original."""
    # Lightning's DistributedSamplerWrapper keeps the program's sampler in `dataset._sampler`.
    wrapped = getattr(getattr(sampler, "dataset", None), "_sampler", None)
    sampler = wrapped if is_whole and wrapped is not None else sampler
    if not hasattr(sampler, "__dict__"):
        return sampler
    made = copy.copy(sampler)
    numpy = sys.modules.get("numpy")
    number = _hash((seed, epoch), 4)
    integers = {"seed": seed % 2**31, "initial_seed": seed % 2**31, "epoch": epoch}
    integers |= {"num_replicas": 1, "rank": 0} if is_whole and hasattr(made, "num_replicas") else {}
    inner = {"sampler"} if is_whole else {"sampler", "_sampler", "batch_sampler"}
    if not is_whole and wrapped is not None:
        inner.add("dataset")
    for name, value in (vars(sampler) | (cursor or {})).items():
        if isinstance(value, torch.Generator) or (name == "generator" and value is None):
            value = torch.Generator(value.device if value else torch.get_default_device()).manual_seed(number)
        elif isinstance(value, random.Random):
            value = random.Random(number)
        elif numpy and isinstance(value, numpy.random.Generator | numpy.random.RandomState):
            value = type(value)(numpy.random.PCG64(number))
        elif name in inner:
            value = _seeded(value, seed, epoch, is_whole=is_whole)
        elif type(value) is int:
            value = integers.get(name, value)
        elif name not in ("dataset", "data_source"):
            value = _copied(value)
        vars(made)[name] = value
    if is_whole and isinstance(made, DistributedSampler):
        size = len(made.dataset)  # type: ignore[arg-type]
        made.num_samples = size
        made.total_size = size
    if hasattr(made, "set_epoch"):
        made.set_epoch(epoch)
    return made


def _integers_of(sampler: Any) -> dict[str, int]:
    return {name: value for name, value in getattr(sampler, "__dict__", {}).items() if type(value) is int and name != "epoch"}


def _copied(value: Any) -> Any:
    if isinstance(value, dict):
        (made := copy.copy(value)).update({key: _copied(one) for key, one in value.items()})
        return made
    if type(value) is list:
        return [_copied(one) for one in value] if value and hasattr(value[0], "copy") else value.copy()
    return value.copy() if type(value).__name__ == "ndarray" else value


def _renew_lock() -> None:
    """Frees the lock in a loader's worker, which can be forked while another thread holds it."""
    global _OF_PROCESS
    _OF_PROCESS = threading.RLock()


os.register_at_fork(after_in_child=_renew_lock)


@contextlib.contextmanager
def process_seeded(number: int, variants: Sequence[int] = (0, 0, 0)) -> Iterator[None]:
    """Seeds the global generators of PyTorch (CPU), Python and NumPy for a `with` block, and restores them afterwards.

    Each of the three gets other numbers with another one of `variants`."""
    of_torch, of_python, of_numpy = (number ^ 0x9E3779B1 * variant % 2**32 for variant in variants)
    with _OF_PROCESS:
        before = _random.state()
        torch.default_generator.manual_seed(of_torch)
        random.seed(of_python)
        if numpy := sys.modules.get("numpy"):
            numpy.random.seed(of_numpy)
        try:
            yield
        finally:
            _random.restore(before)


def with_own_random[T](items: Iterable[T], seed: int, variants: Sequence[int] = (0, 0, 0)) -> Iterator[T]:
    """Yields the items, which are made with global random numbers of their own. Those depend only on the arguments."""
    with process_seeded(seed, variants):
        iterator = iter(items)
        own = _random.of_host()
    while True:
        with _OF_PROCESS:
            outer = _random.swap_host(own)
            try:
                taken = list(itertools.islice(iterator, 1))
            finally:
                own = _random.swap_host(outer)
        if not taken:
            return
        yield taken[0]


class EpochOrder:
    """The order of the samples in each shared epoch. It turns ranges of positions in that order into data set indices."""

    def __init__(
        self, loader: Any, rank: int, ranks: int, of_readers: Callable[[Any], list[Any]], most_batches: int | None = None
    ) -> None:
        """Inspects the loader's sampler, and raises ValueError if its epochs cannot be shared.

        This process is number `rank` of the `ranks` processes that can read different batches. `of_readers` gathers one value
        from each of those. With `most_batches`, an epoch has only the beginning of its order."""
        base = base_loader(loader)
        if isinstance(base.dataset, IterableDataset) or length_of(loader) is None:
            raise _refuse("the loader has no indices or no length", "Pass a DataLoader of the stream itself, and max_steps")
        given: Any = base.sampler if base.batch_sampler is None else base.batch_sampler
        if length_of(given) is None:
            raise _refuse(
                f"the sampler of the {type(base).__name__} has no end", "Pass a DataLoader with persistent_workers=True"
            )
        # Unwrap Accelerate's BatchSamplerShard, which distributes the batches among processes.
        source = given.batch_sampler if hasattr(given, "num_processes") else given
        self.is_of_samples = base.batch_sampler is not None and type(source) is BatchSampler
        """Whether the order consists of single samples. Otherwise each of its items is a whole batch."""
        self._source = source.sampler if self.is_of_samples else source
        self._drops = self.is_of_samples and source.drop_last
        self.batches = len(loader)
        self.length = length_of(base.dataset) or 0
        if not self.batches:
            raise ValueError("invalid argument: loader has no batches. Pass one with at least one batch")
        self._cursors: list[dict[str, int]] = [{}]
        """The integer attributes, for each epoch, that the sampler has changed in itself while it drew the earlier epochs."""
        with process_seeded(0):
            self._all_places = len(_seeded(self._source, 0, 0))
        generator = getattr(self._source, "generator", None)
        self.own_seed = generator.initial_seed() if isinstance(generator, torch.Generator) else torch.initial_seed()
        self._drawn: dict[tuple[int, int], Sequence[Any]] = {}
        self.fingerprint = 0
        """A hash of the beginning of the order for a fixed seed, by which peers check that their samplers agree."""
        self.shuffle = 0
        """The id in `_SHUFFLES` of the standard shuffle that this program's sampler draws, or 0 if it draws another order."""
        self._used_shuffle = 0
        """The id of the shuffle that is actually used. It differs from `shuffle` if the run began with the other standard one."""
        self.shuffle = _shuffle_of(self._source, self._all_places) or self._observe_shuffle()
        self._used_shuffle = self.shuffle
        # RandomSampler and DistributedSampler get the same fingerprint. It only reveals a PyTorch that permutes differently.
        if self.shuffle:
            self.fingerprint = _fingerprint(_shuffled(1, min(self._all_places, 10 * _COMPARED), 0, 0, _COMPARED))
        self._rank, self.ranks, parts = self._observe_division(loader, given, rank, of_readers) if ranks > 1 else (0, 1, 1)
        is_split = getattr(given, "split_batches", False) or getattr(loader, "split_batches", False)
        size = source.batch_size // (parts if is_split else 1) if self.is_of_samples else 1
        self.per_take = size * self.ranks
        """How many items of the order this machine takes at a time, so that each of its processes gets one batch."""
        self.per_batch = size * parts
        """How many items of the order make up what `len(loader)` counts as one batch."""
        # The comparison is generous, because a sampler's length can depend on its seed.
        if self._all_places > max(len(given) + 1, 1.5 * len(given)) * self.per_batch:
            among = round(self._all_places / (len(given) * size))
            raise _refuse(f"the sampler divides the data among {among} ranks", "Give each machine the whole data set")
        self.places = self._all_places
        """The number of items in an epoch."""
        if most_batches is not None and most_batches < self.batches:
            self.batches = most_batches
            self.places = min(self.places, most_batches * self.per_batch)

    def _observe_shuffle(self) -> int:
        """Draws the order to compute `fingerprint`. Returns the id of the standard shuffle that it matches, or 0."""
        self.fingerprint, again = (_fingerprint(self._draw(0, 0, _COMPARED)) for _ in range(2))
        if self.fingerprint != again:
            raise _refuse(
                "the sampler draws two orders from one seed", "Draw from its `generator`, or from PyTorch's default one"
            )
        known = () if type(self._source) is SequentialSampler else reversed(_SHUFFLES)
        return next(
            (one for one in known if _fingerprint(_shuffled(one, self._all_places, 0, 0, _COMPARED)) == self.fingerprint), 0
        )

    def _observe_division(
        self, loader: Any, given: Any, rank: int, of_readers: Callable[[Any], list[Any]]
    ) -> tuple[int, int, int]:
        """Finds out how this machine's processes divide the data, by comparing the first batches of their samplers.

        Returns the index of this process's share of each step, the number of shares, and the number of shares into which the
        program's own loader divides the data."""
        with process_seeded(0):
            own = _fingerprint([_plain(one) for one in itertools.islice(_seeded(given, 0, 0, is_whole=False), _COMPARED)])
        firsts, orders = zip(*of_readers((own, (self._all_places, self.fingerprint))), strict=True)
        parts = list(dict.fromkeys(firsts))
        ranks = len(firsts)
        if len(parts) == 1:
            is_prepared = hasattr(loader, "base_dataloader")
            # All samplers give the same batches. If the prepared loader is shorter or splits them, Accelerate's first process
            # reads all batches, and dispatches them to the others.
            if is_prepared and (len(loader) < len(given) or getattr(loader, "split_batches", False)):
                return rank, ranks, ranks
            # In this case, all processes read the same batches on purpose, as in context parallelism.
            if is_prepared or any(hasattr(one, "num_replicas") for one in _layers(given)):
                return 0, 1, 1
        if len(set(orders)) > 1:
            raise _refuse(
                f"the sampler, a {type(self._source).__name__}, gives each process other samples, and cannot give all",
                "Use a sampler of the whole data set, a DistributedSampler, or total_steps",
            )
        return (parts.index(own), len(parts), len(parts)) if len(parts) > 1 else (rank, ranks, 1)

    def forget(self) -> None:
        """Drops the cached order, because the program can have changed its sampler. A standard shuffle stays cached."""
        if not _shuffle_of(self._source, self._all_places):
            self._drawn = {}

    def use_shuffle(self, number: int) -> None:
        """Switches to the run's standard shuffle, whose id is `number`, if this program's sampler draws the other standard
        one."""
        if self.shuffle and number not in (0, self._used_shuffle):
            self._used_shuffle = number
            self._drawn = {}

    def _draw(self, seed: int, epoch: int, most: int | None = None) -> Any:
        if self._used_shuffle != self.shuffle:
            return _shuffled(self._used_shuffle, self._all_places, seed, epoch, most)
        if number := _shuffle_of(self._source, self._all_places):
            return _shuffled(number, self._all_places, seed, epoch, most)
        if type(self._source) is SequentialSampler:
            return range(self._all_places)[:most]
        is_of_torch = all(type(one).__module__.startswith("torch.") for one in _layers(self._source))
        while not is_of_torch and len(self._cursors) <= epoch and (len(self._cursors) == 1 or self._cursors[-1]):
            self._draw(seed, len(self._cursors) - 1)
        cursor = self._cursors[min(epoch, len(self._cursors) - 1)]
        with contextlib.nullcontext() if is_of_torch else process_seeded(_hash((seed, epoch), 4)):
            before = _integers_of(sampler := _seeded(self._source, seed, epoch, cursor))
            endless = max(4 * self._all_places, 2 * self.length) + _SPARE_ITEMS
            items = map(_plain, itertools.islice(sampler, most or endless))
            head = list(itertools.islice(items, 1))
            order = array.array("q", itertools.chain(head, items)) if head and type(head[0]) is int else head + list(items)
        if len(order) == endless:
            why = f"the sampler, a {type(self._source).__name__}, has the length {self._all_places} and does not end"
            raise _refuse(why, "End its iteration after one epoch, or use total_steps")
        if most is None and len(self._cursors) == epoch + 1:
            self._cursors.append(cursor | dict(_integers_of(sampler).items() - before.items()))
        return order

    def indices(self, seed: int, ranges: list[tuple[int, int]]) -> list[Any]:
        """Returns the data set indices of this process's batches for `ranges`, which are (start, count) pairs in the run's order.

        The ranges are scaled if the sampler yields more or fewer items than its length states."""
        items: list[Any] = []
        for place, count in ranges:
            epoch, first = divmod(place, self.places)
            if (seed, epoch) not in self._drawn:
                self._drawn = {(seed, epoch): self._draw(seed, epoch)}
            order = self._drawn[seed, epoch]
            part = order[first * len(order) // self._all_places : (first + count) * len(order) // self._all_places]
            items += part.tolist() if torch.is_tensor(part) else part
        found = []
        for first in range(0, len(items), self.per_take):
            taken = items[first : first + self.per_take]
            # A process that would get no sample repeats one of another process, because all of them must make the step.
            own = taken[self._rank :: self.ranks] or [taken[self._rank % len(taken)]]
            if not self._drops or len(taken) == self.per_take:
                found.append(own if self.is_of_samples else own[0])
        return found
