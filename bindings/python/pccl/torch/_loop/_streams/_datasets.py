"""Reads some shards of a Hugging Face `IterableDataset`. This module has all private names of `datasets` that PCCL uses.

Such a data set is a tree of steps, with its files at the leaves. Some steps, such as `take`, `skip` or a mixture, give other
samples if they see only some shards. So only known steps of a known release count, and any doubt leaves the data set whole.
"""

from __future__ import annotations

import bisect
import importlib
import itertools
import random
import sys
from collections.abc import Iterable, Iterator, Sequence
from typing import Any

from ..._base._launcher import refusal
from ._loans import names_in

_KNOWN_RELEASE = "5"
_SOURCES = {"ExamplesIterable", "ArrowExamplesIterable"}
_BUFFER = "BufferShuffledExamplesIterable"
_INTERLEAVING = "InterleavedShardsExamplesIterable"
_CONCATENATION = "VerticallyConcatenatedMultiSourcesExamplesIterable"
_REPETITION = "RepeatExamplesIterable"
_MIXTURES = {"CyclingMultiSourcesExamplesIterable", "RandomlyCyclingMultiSourcesExamplesIterable"}
_OF_SAMPLES = {
    "FilteredExamplesIterable",
    "FormattedExamplesIterable",
    "MappedExamplesIterable",
    "RebatchedArrowExamplesIterable",
    "SelectColumnsIterable",
}
_DIVISIBLE = _SOURCES | _OF_SAMPLES | {_BUFFER, _INTERLEAVING, _CONCATENATION, _REPETITION}


def _kind(step: Any) -> str:
    return type(step).__name__


def _children(step: Any) -> list[Any]:
    if _kind(step) in _SOURCES:
        return []
    return list(step.ex_iterables) if _kind(step) in _MIXTURES | {_CONCATENATION} else [step.ex_iterable]


def _steps(step: Any) -> Iterator[Any]:
    """Yields the steps of a tree, but none below an unknown one."""
    yield step
    for child in _children(step) if _kind(step) in _DIVISIBLE | _MIXTURES else ():
        yield from _steps(child)


def _with(thing: Any, **fields: Any) -> Any:
    """Returns a copy with other values in fields that it has already. `copy.copy` of a data set would share all its fields."""
    made = object.__new__(type(thing))
    vars(made).update(vars(thing))
    for name, value in fields.items():
        getattr(thing, name)
        setattr(made, name, value)
    return made


def _generator(seed: Any) -> Any:
    return importlib.import_module("numpy.random").default_rng(seed)


def _is_seedless(step: Any) -> bool:
    """NumPy gives a generator without a seed 128 random bits."""
    entropy = step.generator.bit_generator.seed_seq.entropy if hasattr(step, "generator") else 0
    return isinstance(entropy, int) and entropy >= 2**64


def _lists_of(source: Any) -> dict[str, list[Any]]:
    """A source has one item for each shard in each of its lists."""
    return {name: value for name, value in source.kwargs.items() if isinstance(value, list) and value}


class _Tree:
    """A tree without mixtures, which gives a tree of any shards in a time that does not depend on the others."""

    def __init__(self, step: Any) -> None:
        self._step = step
        self._children = [_Tree(child) for child in _children(step)]
        self.items: list[list[Any]] = [item for child in self._children for item in child.items]
        """The description of each shard."""
        if not self._children:
            self.items = [list(one) for one in zip(*_lists_of(step).values(), strict=True)] or [[]]
        self._ends = list(itertools.accumulate(len(child.items) for child in self._children))

    def select(self, shards: Sequence[int], generator: Any) -> Any:
        """Returns copies of the steps for these shards. All random steps get `generator`, which they copy before they draw."""
        step = self._step
        if not self._children:
            lists = {name: [items[shard] for shard in shards] for name, items in _lists_of(step).items()}
            # The pause of 5 s is meant for the end of the program, and would follow each part.
            return _with(step, kwargs=step.kwargs | lists, _sleep_on_threads_shutdown=False)
        children = []
        for index, group in itertools.groupby(shards, lambda shard: bisect.bisect(self._ends, shard)):
            first = self._ends[index] - len(self._children[index].items)
            children.append(self._children[index].select([shard - first for shard in group], generator))
        if _kind(step) == _CONCATENATION:
            return _with(step, ex_iterables=children)
        return _with(step, ex_iterable=children[0], **{"generator": generator} if _kind(step) == _BUFFER else {})

    def by_name(self) -> list[int] | None:
        """A shard of a data set in memory has no name, so its first row stands for one."""
        in_memory = sys.modules["datasets"].Dataset
        names = [[*names_in(item), *(repr(one[:1]) for one in item if isinstance(one, in_memory))] for item in self.items]
        is_unique = len(set(map(tuple, names))) == len(names)
        return sorted(range(len(names)), key=names.__getitem__) if is_unique else None


def _seeded(step: Any, seed: list[int], is_reordered: bool = False) -> Any:
    """Returns copies of the steps, with `seed` in place of each missing one. A shuffle also reorders the shards below it."""
    # Without a shuffle above it, a concatenation keeps the order of its children, and each child its own buffer.
    joins = _MIXTURES if is_reordered or _is_seedless(step) else _MIXTURES | {_CONCATENATION}
    if not any(_kind(one) in joins for one in _steps(step)):
        if not (is_reordered or any(map(_is_seedless, _steps(step)))) or (order := (tree := _Tree(step)).by_name()) is None:
            return step
        return tree.select(random.Random(str(seed)).sample(order, len(order)), _generator(seed))
    is_reordered |= _kind(step) == _BUFFER and _is_seedless(step)
    children = [_seeded(child, [*seed, number], is_reordered) for number, child in enumerate(_children(step), 1)]
    fields = {"ex_iterables": children} if hasattr(step, "ex_iterables") else {"ex_iterable": children[0]}
    return _with(step, **fields | ({"generator": _generator(seed)} if _is_seedless(step) else {}))


class _OutsideWorkers:
    """Stands for a data set that is none of PyTorch's, so that `datasets` does not divide it among a loader's workers again."""

    def __init__(self, dataset: Any) -> None:
        self._dataset = dataset

    def __getattr__(self, name: str) -> Any:
        return getattr(self._dataset, name)

    def __iter__(self) -> Iterator[Any]:
        samples: Iterator[Any] = type(self._dataset).__iter__(self)
        return samples


class HuggingFaceSource:
    """The `Source` of a Hugging Face data set."""

    is_drawn = False

    def __init__(self, dataset: Any, processes: int) -> None:
        self._dataset = dataset
        steps = list(_steps(dataset._ex_iterable))
        kinds = set(map(_kind, steps))
        repetitions = [step.num_times for step in steps if _kind(step) == _REPETITION]
        self.is_shuffled = bool(kinds & {_BUFFER, _INTERLEAVING})
        self.mixed_shards = max([1, *(step.max_input_shards for step in steps if _kind(step) == _INTERLEAVING)])
        self.mixed_samples = max([1, *(step.buffer_size for step in steps if _kind(step) == _BUFFER)])
        self.repeats: int | None = repetitions[0] if repetitions else 1
        # A seed of ours would move the samples that `take` and `skip` hold out.
        self.is_seedless = kinds <= _DIVISIBLE | _MIXTURES and any(map(_is_seedless, steps))
        concatenated = [child for step in steps if _kind(step) == _CONCATENATION for child in _children(step)]
        # A repeated child of a concatenation has more weight than the others, and a shuffled one mixes only its own shards.
        has_plain_children = not any(_kind(one) == _REPETITION for child in concatenated for one in _steps(child))
        has_buffers_apart = any(_kind(one) == _BUFFER and one.num_shards > 1 for child in concatenated for one in _steps(child))
        # A step that drops its last batch would drop one in each part.
        if has_buffers_apart or any(getattr(step, "drop_last_batch", False) for step in steps):
            self.mixed_shards = dataset._ex_iterable.num_shards
        division = dataset._distributed
        is_divisible = (
            kinds <= _DIVISIBLE
            and not any(step.with_indices for step in steps if _kind(step).startswith(("Mapped", "Filtered")))
            and has_plain_children
            and len(repetitions) <= 1
            and (division is None or division.world_size == processes)
        )
        self._tree = _Tree(dataset._ex_iterable) if is_divisible else None
        self.names = [list(names_in(item)) for item in self._tree.items] if self._tree else []

    def by_name(self) -> list[int] | None:
        return self._tree.by_name() if self._tree else None

    def part(self, shards: Sequence[int], seed: Sequence[int]) -> Iterable[Any]:
        assert self._tree is not None
        root = self._tree.select(shards, _generator(list(seed)))
        for step in _steps(root):
            if _kind(step) == _REPETITION:
                step.num_times = 1
        # The machine's processes take turns with the batches, in place of the program's own division. `shard` returns a data set
        # with an epoch of its own.
        return _OutsideWorkers(_with(self._dataset, _ex_iterable=root, _distributed=None).shard(1, 0))

    def seeded(self, seed: int, number: int) -> Any:
        """The copy shares the program's epoch, which alone decides whether passes differ."""
        return _with(self._dataset, _ex_iterable=_seeded(self._dataset._ex_iterable, [seed]))


def source_of(dataset: Any, processes: int) -> HuggingFaceSource | None:
    """A subclass can do anything to the samples, so it has no source."""
    package = sys.modules.get("datasets")
    if type(dataset) is not getattr(package, "IterableDataset", None):
        return None
    if getattr(dataset, "_starting_state_dict", None):
        cause = "the data set has loaded a state, which cannot tell the machines of a run where to continue"
        raise refusal(ValueError(f"invalid argument: {cause}. Leave load_state_dict out: PCCL's checkpoints have that position"))
    if package is None or package.__version__.partition(".")[0] != _KNOWN_RELEASE:
        return None
    try:
        source = HuggingFaceSource(dataset, processes)
        if source.names:
            source.part([0], [0])
    except AttributeError:
        return None
    return source
