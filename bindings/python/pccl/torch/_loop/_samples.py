"""Reads real samples of a data set and compares them with another machine's, so that machines with other data share no epochs.

Labels, tokens and texts must be equal. Images and other measured values get a tolerance, because decoders and processors round
differently. A path counts without its folder. A field that differs between two readings is random, and is not compared."""

from __future__ import annotations

import contextlib
import os
import re
import sys
import zlib
from collections.abc import Iterator, Mapping
from typing import Any

import torch
from torch.utils.data import DataLoader, Dataset

from ._data_check import is_container, spaced_indices, stand_in
from ._epoch_order import process_seeded

Summary = list[Any] | str
"""Describes one field of a sample. A string must be equal; a list has a shape, a scale and the means of some blocks."""
Samples = dict[str, list[Summary | None]]
"""Has the summary of each sample, by the name of the field. It is None if a sample lacks the field."""

_OF_CONTAINER = 64
_OF_OWN_CLASS = 12
"""Such a class can decode a file for each sample, and each is read twice."""
_MOST_FIELDS = 64
_LIMIT_S = 60
_BLOCKS = 8
_SMALLEST_IMAGE = 64
_TOLERANCE = 0.02
"""The means of two blocks can differ by this share of the field's root mean square."""
_TOLERATED_SHARE = 0.25
"""This share of the samples can exceed the tolerance, because a dark image has a small scale."""
_PATH = re.compile(r"\S*[/\\][^\s/\\]+\.\w{1,5}")


def _digest(value: object) -> str:
    return str(zlib.crc32(ascii(value).encode()))


def _summary_of(values: torch.Tensor, is_batch: bool) -> Summary:
    of_sample = values.shape[is_batch:]
    is_image = sum(length > 1 for length in of_sample) >= 2 and of_sample.numel() >= _SMALLEST_IMAGE
    if not (values.is_floating_point() or is_image) or not values.numel():
        return _digest(values.flatten().tolist())
    numbers = values.flatten().double().nan_to_num(0, 0, 0)
    means = [block.mean().item() for block in numbers.chunk(_BLOCKS)]
    if is_batch and of_sample:
        # The means of a large batch are close to those of any other batch.
        means += [block.mean().item() for block in numbers[: of_sample.numel()].chunk(_BLOCKS)]
    return [list(values.shape), numbers.square().mean().sqrt().item(), means]


def _fields_of(value: Any, name: str, is_batch: bool) -> Iterator[tuple[str, Summary]]:
    """Yields the name and the summary of each field. Objects of unknown types are left out."""
    if isinstance(value, Mapping):
        for key in sorted(value, key=str):
            yield from _fields_of(value[key], f"{name}[{key!r}]" if isinstance(key, str | int) else name, is_batch)
    elif isinstance(value, list | tuple) and len(value) > _BLOCKS and all(type(one) is int for one in value):
        yield name, _digest(list(value))
    elif isinstance(value, list | tuple):
        for index, one in enumerate(value[:_MOST_FIELDS]):
            yield from _fields_of(one, f"{name}[{index}]", is_batch)
    elif isinstance(value, os.PathLike) or (isinstance(value, str) and (_PATH.fullmatch(value) or os.path.exists(value))):
        yield name, _digest(re.split(r"[/\\]", os.fsdecode(value))[-1])
    elif isinstance(value, str | int):
        yield name, _digest(value)
    elif torch.is_tensor(value) or isinstance(value, float):
        yield name, _summary_of(torch.as_tensor(value).detach().to_dense().cpu(), is_batch)
    elif hasattr(value, "__array_interface__"):
        array = sys.modules["numpy"].array(value)
        if array.dtype.kind in "biuf":
            yield name, _summary_of(torch.from_numpy(array.astype(float if array.dtype.kind == "f" else int)), is_batch)


def summary_of(sample: Any, is_batch: bool = False) -> dict[str, Summary]:
    """With `is_batch`, the first dimension of each tensor counts samples, so a matrix of tokens is not taken for an image."""
    return dict(list(_fields_of(sample, "sample", is_batch))[:_MOST_FIELDS])


def agreeing_fields(first: list[dict[str, Summary]], second: list[dict[str, Summary]]) -> Samples:
    """Returns the fields that are equal in two readings of the same samples."""
    names = sorted({name for sample in first for name in sample})[:_MOST_FIELDS]
    columns = {name: [sample.get(name) for sample in first] for name in names}
    return {name: column for name, column in columns.items() if column == [sample.get(name) for sample in second]}


class _Summaries(Dataset[dict[str, Summary]]):
    """Reads each sample with the global random generators seeded by its index, and summarizes it."""

    def __init__(self, dataset: Any) -> None:
        self._dataset = dataset

    def __getitem__(self, index: int) -> dict[str, Summary]:
        with process_seeded(index % 2**32), torch.device("cpu"):
            return summary_of(self._dataset[index])


def read_samples(loader: Any) -> Samples:
    """Returns the summaries of evenly spaced samples, or none if they cannot be read apart from the program's own loader.

    If the loader has workers, a worker reads them, because a data set can open files that later workers must not inherit."""
    with contextlib.suppress(Exception):
        dataset = loader.dataset
        # The samples of such a data set depend on the epoch, and a newcomer reads them in another one than the first member.
        if hasattr(dataset, "set_epoch"):
            return {}
        count = _OF_CONTAINER if is_container(dataset) else _OF_OWN_CLASS
        places = spaced_indices(len(dataset), count)
        if is_container(dataset):
            first = second = [_Summaries(dataset)[place] for place in places]
        else:
            workers = {"num_workers": 1, "timeout": _LIMIT_S, "multiprocessing_context": loader.multiprocessing_context}
            settings = workers | {"worker_init_fn": loader.worker_init_fn} if loader.num_workers else {}
            reader = DataLoader(
                _Summaries(stand_in(dataset)), None, sampler=2 * places, collate_fn=dict, generator=torch.Generator(), **settings
            )
            both = list(reader)
            first, second = both[:count], both[count:]
        return agreeing_fields(first, second)
    return {}


def _are_close(own: list[Any], other: list[Any]) -> bool:
    limit = _TOLERANCE * max(own[1], other[1])
    return own[0] == other[0] and all(abs(a - b) <= limit for a, b in zip(own[2], other[2], strict=True))


def differing_field(own: Samples, other: Samples) -> str:
    """Returns the name of a field in which the samples of two machines differ, or "" if there is none."""
    for name in sorted(own.keys() & other.keys()):
        unequal = [(a, b) for a, b in zip(own[name], other[name], strict=False) if a != b]
        measured = [(a, b) for a, b in unequal if isinstance(a, list) and isinstance(b, list)]
        far = sum(not _are_close(a, b) for a, b in measured)
        if len(measured) < len(unequal) or far > _TOLERATED_SHARE * len(own[name]):
            return name
    return ""
