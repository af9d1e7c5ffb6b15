"""The order of a shared epoch. A copy of the loader's sampler draws it from the run's seed, so all peers get the same.

A *place* is a sample of that order. With a batch sampler of the program it is a batch, because such a batch must stay whole.
"""

from __future__ import annotations

import array
import contextlib
import copy
import hashlib
import itertools
import random
import sys
import threading
from collections.abc import Callable, Iterator, Sequence
from typing import Any

import torch
from torch.utils.data import BatchSampler, DistributedSampler, IterableDataset, RandomSampler, SequentialSampler

from .._base._launcher import of_sharing
from . import _random
from ._data_order import length_of

_COMPARED = 1000
"""The first places, in which peers compare their orders."""
_SPARE_ITEMS = 100_000
_OF_PROCESS = threading.Lock()
_SHUFFLES = 1, 2
"""A script shuffles as RandomSampler or as DistributedSampler, by its number of processes. A run keeps its founder's way.
Checkpoints store these numbers."""
_OF_ACCELERATE = "accelerate.data_loader.SeedableRandomSampler"


def _refuse(why: str, remedy: str) -> ValueError:
    return of_sharing(ValueError(f"invalid argument: epochs cannot be shared, because {why}. {remedy}"))


def _hash(thing: object, size: int) -> int:
    return int.from_bytes(hashlib.sha256(repr(thing).encode()).digest()[:size], "little")


def _fingerprint(order: Sequence[Any]) -> int:
    return _hash(list(_plain(order)), 3) + 1


def _shuffled(number: int, places: int, seed: int, epoch: int, most: int | None) -> Any:
    """The order of one of _SHUFFLES, as a tensor. Those samplers would make a list of it."""
    generator = torch.Generator().manual_seed(_hash((seed, epoch), 4) if number == 1 else seed % 2**31 + epoch)
    return torch.randperm(places, generator=generator, device="cpu")[:most]


def _shuffle_of(sampler: Any, places: int) -> int:
    """The number in _SHUFFLES of a sampler that is known by its type, or 0."""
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
    """A copy with random numbers of its own, for all processes if it `is_whole`. It can change its lists without an effect."""
    wrapped = getattr(getattr(sampler, "dataset", None), "_sampler", None)  # in Lightning's DistributedSamplerWrapper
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


@contextlib.contextmanager
def process_seeded(number: int) -> Iterator[None]:
    with _OF_PROCESS:
        before = _random.state()
        torch.default_generator.manual_seed(number)
        random.seed(number)
        if numpy := sys.modules.get("numpy"):
            numpy.random.seed(number)
        try:
            yield
        finally:
            _random.restore(before)


class EpochOrder:
    def __init__(self, loader: Any, rank: int, ranks: int, of_readers: Callable[[Any], list[Any]]) -> None:
        """This process is number `rank` of the `ranks` that can read different batches. `of_readers` gathers their values."""
        base = getattr(loader, "base_dataloader", loader)  # Accelerate's wrapper
        if isinstance(base.dataset, IterableDataset) or length_of(loader) is None:
            raise _refuse("a stream has no indices or no length", "Use total_steps instead, or max_steps without share_epochs")
        given: Any = base.sampler if base.batch_sampler is None else base.batch_sampler
        if length_of(given) is None:
            raise _refuse(
                f"the sampler of the {type(base).__name__} has no end", "Pass a DataLoader with persistent_workers=True"
            )
        source = given.batch_sampler if hasattr(given, "num_processes") else given  # Accelerate deals batches to processes
        self.is_of_samples = base.batch_sampler is not None and type(source) is BatchSampler
        self._source = source.sampler if self.is_of_samples else source
        self._drops = self.is_of_samples and source.drop_last
        self.batches = len(loader)
        self.length = length_of(base.dataset) or 0
        if not self.batches:
            raise ValueError("invalid argument: loader has no batches. Pass one with at least one batch")
        self._cursors: list[dict[str, int]] = [{}]
        """By epoch: the integers that the sampler has changed in itself while it drew the earlier ones."""
        with process_seeded(0):
            self.places = len(_seeded(self._source, 0, 0))
        generator = getattr(self._source, "generator", None)
        self.own_seed = generator.initial_seed() if isinstance(generator, torch.Generator) else torch.initial_seed()
        self._drawn: dict[tuple[int, int], Sequence[Any]] = {}
        self.fingerprint = 0
        self.shuffle = 0
        self._used_shuffle = 0
        """`shuffle` is the one of _SHUFFLES whose order the sampler draws, or 0."""
        self.shuffle = _shuffle_of(self._source, self.places) or self._observe_shuffle()
        self._used_shuffle = self.shuffle
        if self.shuffle:  # this shows a PyTorch that draws otherwise
            self.fingerprint = _fingerprint(_shuffled(1, min(self.places, 10 * _COMPARED), 0, 0, _COMPARED))
        self._rank, self.ranks, parts = self._observe_division(loader, given, rank, of_readers) if ranks > 1 else (0, 1, 1)
        is_split = getattr(given, "split_batches", False) or getattr(loader, "split_batches", False)
        size = source.batch_size // (parts if is_split else 1) if self.is_of_samples else 1
        self.per_take = size * self.ranks
        self.per_batch = size * parts
        """The places of one batch in each process, and those that `len(loader)` counts as a batch."""
        if self.places > max(len(given) + 1, 1.5 * len(given)) * self.per_batch:  # a length can depend on the seed
            among = round(self.places / (len(given) * size))
            raise _refuse(f"the sampler divides the data among {among} ranks", "Give each machine the whole data set")

    def _observe_shuffle(self) -> int:
        self.fingerprint, again = (_fingerprint(self._draw(0, 0, _COMPARED)) for _ in range(2))
        if self.fingerprint != again:
            raise _refuse(
                "the sampler draws two orders from one seed", "Draw from its `generator`, or from PyTorch's default one"
            )
        known = () if type(self._source) is SequentialSampler else reversed(_SHUFFLES)
        return next((one for one in known if _fingerprint(_shuffled(one, self.places, 0, 0, _COMPARED)) == self.fingerprint), 0)

    def _observe_division(
        self, loader: Any, given: Any, rank: int, of_readers: Callable[[Any], list[Any]]
    ) -> tuple[int, int, int]:
        """Returns this process's part of each step's places, their number, and the parts that the program itself makes."""
        with process_seeded(0):
            own = _fingerprint([_plain(one) for one in itertools.islice(_seeded(given, 0, 0, is_whole=False), _COMPARED)])
        firsts, orders = zip(*of_readers((own, (self.places, self.fingerprint))), strict=True)
        parts = list(dict.fromkeys(firsts))
        ranks = len(firsts)
        if len(parts) == 1:
            is_prepared = hasattr(loader, "base_dataloader")
            if is_prepared and (len(loader) < len(given) or getattr(loader, "split_batches", False)):  # the first one dispatches
                return rank, ranks, ranks
            if is_prepared or any(hasattr(one, "num_replicas") for one in _layers(given)):  # as in context parallelism
                return 0, 1, 1
        if len(set(orders)) > 1:
            raise _refuse(
                f"the sampler, a {type(self._source).__name__}, gives each process other samples, and cannot give all",
                "Use a sampler of the whole data set, a DistributedSampler, or total_steps",
            )
        return (parts.index(own), len(parts), len(parts)) if len(parts) > 1 else (rank, ranks, 1)

    def forget(self) -> None:
        """The program can have changed its sampler."""
        if not _shuffle_of(self._source, self.places):
            self._drawn = {}

    def use_shuffle(self, number: int) -> None:
        """That of the run."""
        if self.shuffle and number not in (0, self._used_shuffle):
            self._used_shuffle = number
            self._drawn = {}

    def _draw(self, seed: int, epoch: int, most: int | None = None) -> Any:
        if self._used_shuffle != self.shuffle:
            return _shuffled(self._used_shuffle, self.places, seed, epoch, most)
        if number := _shuffle_of(self._source, self.places):
            return _shuffled(number, self.places, seed, epoch, most)
        if type(self._source) is SequentialSampler:
            return range(self.places)[:most]
        is_of_torch = all(type(one).__module__.startswith("torch.") for one in _layers(self._source))
        while not is_of_torch and len(self._cursors) <= epoch and (len(self._cursors) == 1 or self._cursors[-1]):
            self._draw(seed, len(self._cursors) - 1)
        cursor = self._cursors[min(epoch, len(self._cursors) - 1)]
        with contextlib.nullcontext() if is_of_torch else process_seeded(_hash((seed, epoch), 4)):
            before = _integers_of(sampler := _seeded(self._source, seed, epoch, cursor))
            endless = max(4 * self.places, 2 * self.length) + _SPARE_ITEMS
            items = map(_plain, itertools.islice(sampler, most or endless))
            head = list(itertools.islice(items, 1))
            order = array.array("q", itertools.chain(head, items)) if head and type(head[0]) is int else head + list(items)
        if len(order) == endless:
            why = f"the sampler, a {type(self._source).__name__}, has the length {self.places} and does not end"
            raise _refuse(why, "End its iteration after one epoch, or use total_steps")
        if most is None and len(self._cursors) == epoch + 1:
            self._cursors.append(cursor | dict(_integers_of(sampler).items() - before.items()))
        return order

    def indices(self, seed: int, ranges: list[tuple[int, int]]) -> list[Any]:
        """The indices of this process's batches for these places. A sampler can give more or fewer items than its length."""
        items: list[Any] = []
        for place, count in ranges:
            epoch, first = divmod(place, self.places)
            if (seed, epoch) not in self._drawn:
                self._drawn = {(seed, epoch): self._draw(seed, epoch)}
            order = self._drawn[seed, epoch]
            part = order[first * len(order) // self.places : (first + count) * len(order) // self.places]
            items += part.tolist() if torch.is_tensor(part) else part
        found = []
        for first in range(0, len(items), self.per_take):
            taken = items[first : first + self.per_take]
            own = taken[self._rank :: self.ranks] or [taken[self._rank % len(taken)]]  # each process must make the step
            if not self._drops or len(taken) == self.per_take:
                found.append(own if self.is_of_samples else own[0])
        return found
