"""Reads some tar files of a pipeline of the package `webdataset`, through its public names."""

from __future__ import annotations

import copy
import sys
from collections.abc import Iterable, Sequence
from typing import Any

_OF_SAMPLES = "decode extract_keys map map_dict map_tuple rename rename_keys select shuffle to_tuple xdecode".split()
"""These filters of the package give the same samples for any part of the files."""
_DEFAULT_BUFFER = 1000


def _package() -> Any:
    return sys.modules["webdataset"]


def _function_of(stage: Any) -> Any:
    return stage.f if isinstance(stage, _package().filters.FilterFunction) else stage


def _divides_files(stage: Any) -> bool:
    package = _package()
    return stage in (package.single_node_only, package.split_by_node, package.split_by_worker)


def _reads_files(stage: Any) -> bool:
    tars = _package().tariterators
    return _function_of(stage) in (tars.tar_file_expander, tars.tarfile_samples)


def _is_shuffle(stage: Any) -> bool:
    return _function_of(stage) is _package().shuffle.f or type(stage) is _package().detshuffle


def _is_divisible(stage: Any) -> bool:
    package = _package()
    functions = [getattr(package.filters, name).f for name in _OF_SAMPLES] + [package.tariterators.group_by_keys]
    is_opener = type(stage) in (package.cache.StreamingOpen, package.cache.FileCache)
    is_check = stage is package.compat.check_empty
    return _function_of(stage) in functions or is_opener or is_check or _reads_files(stage) or _is_shuffle(stage)


def _buffer_of(shuffle: Any) -> int:
    if type(shuffle) is _package().detshuffle:
        return int(shuffle.bufsize)
    return int(shuffle.args[0] if shuffle.args else shuffle.kw.get("bufsize", _DEFAULT_BUFFER))


def _seeded(stage: Any, seed: int) -> Any:
    made = copy.copy(stage)
    if type(stage) is _package().SimpleShardList and stage.seed is not None:
        made.seed = seed
    elif type(stage) is _package().detshuffle:
        made.seed = seed
        made.epoch = -1
    elif _is_shuffle(stage):
        made.kw = stage.kw | {"seed": seed, "rng": None}
    else:
        return stage
    return made


class WebSource:
    """The `Source` of a `DataPipeline`. Its shuffles always count as seedless, because the package draws a missing seed."""

    mixed_shards = 1

    def __init__(self, dataset: Any) -> None:
        package = _package()
        self._dataset = dataset
        first, *stages = dataset.pipeline
        is_list = type(first) is package.SimpleShardList
        self.is_shuffled = any(map(_is_shuffle, stages)) or (is_list and first.seed is not None)
        self.is_seedless = self.is_shuffled
        self.is_drawn = isinstance(first, package.ResampledShards)
        of_samples = stages[next((index for index, stage in enumerate(stages) if _reads_files(stage)), 0) :]
        self.mixed_samples = max([1, *(_buffer_of(stage) for stage in of_samples if _is_shuffle(stage))])
        is_endless = dataset.nsamples <= 0 and (dataset.repetitions == sys.maxsize or self.is_drawn)
        self.repeats: int | None = None if is_endless else dataset.repetitions
        is_plain = type(dataset) in (package.WebDataset, package.DataPipeline) and dataset.nsamples <= 0
        is_divisible = is_list and is_plain and all(_divides_files(stage) or _is_divisible(stage) for stage in stages)
        self.names: list[list[str]] = [[url] for url in first.urls] if is_divisible else []

    def by_name(self) -> list[int] | None:
        return list(range(len(self.names)))

    def part(self, shards: Sequence[int], seed: Sequence[int]) -> Iterable[Any]:
        files = _package().SimpleShardList([self.names[shard][0] for shard in shards])
        stages = [_seeded(stage, hash(tuple(seed))) for stage in self._dataset.pipeline[1:] if not _divides_files(stage)]
        samples: Iterable[Any] = _package().DataPipeline(files, *stages)
        return samples

    def seeded(self, seed: int, number: int) -> Any:
        made = copy.copy(self._dataset)
        made.pipeline = [_seeded(stage, hash((seed, number))) for stage in self._dataset.pipeline]
        return made


def source_of(dataset: Any) -> WebSource | None:
    if "webdataset" not in sys.modules or not isinstance(dataset, _package().DataPipeline):
        return None
    try:
        return WebSource(dataset)
    except AttributeError:
        return None
