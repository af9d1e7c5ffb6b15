"""Computes fingerprints of a data set, which checkpoints and autosaves store. `_samples` compares the data of two peers.

`describe_data` runs no code of the program's data set, because reading a sample can
have a side effect, such as consuming a record.
"""

from __future__ import annotations

import array
import collections
import contextlib
import inspect
import math
import os
import sys
import zlib
from collections.abc import Iterator, Mapping
from types import SimpleNamespace
from typing import Any

import torch
from torch.utils.data import ConcatDataset, DataLoader, Dataset, Subset, TensorDataset

from .._checkpoint._directory._tensor_file import checksum
from ._data_order import length_of
from ._epoch_order import process_seeded

_SAMPLES = 6
_MOST_FIELDS = 64
_MOST_WRAPPERS = 4
_LIMIT_S = 60


def _checksums_of(indices: Any) -> list[int]:
    """Returns two checksums of a large subset's indices: the first ignores their order, and the second depends on it.

    They are computed from bytes, whereas those of a small subset come from text. A third number, 0, marks this format."""
    if not torch.is_tensor(indices):
        indices = torch.frombuffer(array.array("q", indices), dtype=torch.int64)
    values = indices.to("cpu", torch.int64) * 0x2545F4914F6CDD1D
    return [int((values ^ (values >> 29)).sum()) % 2**32, checksum(values), 0]


def _subsets_of(dataset: Any, most_printed: float) -> list[list[int]]:
    """Returns two checksums for each `Subset` in `dataset`: one ignores the order of its indices, and one depends on it.

    The indices are hashed as text if there are at most `most_printed`, and otherwise as bytes."""
    if isinstance(dataset, ConcatDataset):
        return [found for one in dataset.datasets for found in _subsets_of(one, most_printed)]
    if not isinstance(dataset, Subset):
        return []
    if len(dataset.indices) > most_printed:
        return [_checksums_of(dataset.indices), *_subsets_of(dataset.dataset, most_printed)]
    indices = list(map(int, dataset.indices.tolist() if hasattr(dataset.indices, "tolist") else dataset.indices))
    return [[zlib.crc32(repr(one).encode()) for one in (sorted(indices), indices)], *_subsets_of(dataset.dataset, most_printed)]


def _fields_of(sample: Any) -> list[float]:
    """Reduces each field of a sample to one number.

    The number must hardly change if the files are in another folder, or if floats are rounded differently."""
    if isinstance(sample, Mapping):
        sample = [sample[key] for key in sorted(sample, key=str)]
    # A long list of integers is taken to be a sequence of token ids, and counts as one field.
    if isinstance(sample, list) and len(sample) > _SAMPLES and all(type(one) is int for one in sample):
        return [zlib.crc32(repr(sample).encode())]
    if isinstance(sample, list | tuple):
        return [field for one in sample[:_MOST_FIELDS] for field in _fields_of(one)][:_MOST_FIELDS]
    if isinstance(sample, str | os.PathLike):
        return [zlib.crc32(os.fsencode(os.path.basename(sample)))]
    if torch.is_tensor(sample) or isinstance(sample, int | float) or type(sample).__module__ == "numpy":
        values = torch.asarray(sample, device="cpu", copy=True, requires_grad=False).flatten().double().nan_to_num(0, 0, 0).abs()
        return [float(values @ (torch.arange(len(values), device="cpu") % 7 + 1).double())]
    return []


def is_container(thing: Any) -> bool:
    """Returns whether `thing` is a plain container, whose items can be read without running any of the user's code."""
    if type(thing) in (Subset, ConcatDataset):
        return all(map(is_container, thing.datasets if type(thing) is ConcatDataset else [thing.dataset]))
    if type(thing) is TensorDataset:
        return all(map(is_container, thing.tensors))
    if type(thing) is getattr(sys.modules.get("datasets"), "Dataset", None):
        return bool(thing.format["type"] != "custom")
    return type(thing) in (list, tuple, range, dict, torch.Tensor) or type(thing).__module__ == "numpy"


def spaced_indices(length: int, count: int = _SAMPLES) -> list[int]:
    """Returns the evenly spaced indices of the `count` samples that represent a data set of this length."""
    return [(2 * number + 1) * length // (2 * count) for number in range(count)]


def _by_field(samples: list[list[float]]) -> list[list[float]]:
    return list(map(list, zip(*samples, strict=False)))


def _base_of(loader: Any) -> Any:
    dataset = loader.dataset
    # A `Subset` is unwrapped, because its indices are compared separately.
    while type(dataset) is Subset and not loader.worker_init_fn:
        dataset = dataset.dataset
    return dataset


def _samples_in(container: Any) -> list[list[float]]:
    with process_seeded(0), torch.device("cpu"):
        return _by_field([_fields_of(container[index]) for index in spaced_indices(len(container))])


def _tables_of(dataset: Any, depth: int = 0) -> Iterator[Any]:
    """Yields the containers in which a data set keeps one item per sample, such as its list of file names."""
    if is_container(dataset):
        yield dataset
    elif isinstance(dataset, list):
        yield list.copy(dataset)
    elif depth < _MOST_WRAPPERS:
        attributes = [value for _, value in sorted(getattr(dataset, "__dict__", {}).items())]
        for one in dataset.datasets if isinstance(dataset, ConcatDataset) else attributes:
            if isinstance(one, Dataset) or (is_container(one) and length_of(one) == length_of(dataset)):
                yield from _tables_of(one, depth + 1)


def _numbers_of(dataset: Any) -> dict[str, str]:
    """Returns the numeric attributes of a data set, which are the only hint at the samples if it computes them on demand.

    Attributes with "epoch" in their name are left out, because `set_epoch` changes them."""
    attributes = sorted(getattr(dataset, "__dict__", {}).items())
    return dict(
        [(name, repr(one)) for name, one in attributes if type(one) in (int, float) and "epoch" not in name][:_MOST_FIELDS]
    )


def describe_data(loader: Any, most_printed: float = 100_000) -> dict[str, Any]:
    """Returns a fingerprint of the loader's data set, without running the data set's own code.

    "subsets" has checksums of the indices of each `Subset`. For a plain container, "samples" has six numbers per field, one from
    each of six samples. Any other data set gets "tables", the same for its per-sample lists, and "numbers", its numeric
    attributes."""
    described: dict[str, Any] = {"subsets": [], "samples": []}
    # The fingerprint stays incomplete if the data set cannot be read this way, for example if its keys are not numbers.
    with contextlib.suppress(Exception):
        described["subsets"] = _subsets_of(loader.dataset, most_printed)
        if is_container(dataset := _base_of(loader)):
            described["samples"] = _samples_in(dataset)
        else:
            described["numbers"] = _numbers_of(dataset)
            tables = (one for one in _tables_of(dataset) if type(one) is not dict)
            described["tables"] = [field for one in tables for field in _samples_in(one)][:_MOST_FIELDS]
    return described


def stand_in(thing: Any) -> Any:
    """Returns a copy of a data set with its own attributes and lists, so that reading the copy leaves the original unchanged.

    An object that cannot be copied safely is returned itself. Raises ValueError if the data set holds an iterator or a queue,
    which the copy and the original would share."""
    if isinstance(thing, Iterator) or hasattr(type(thing), "get_nowait"):
        raise ValueError("a reading would take samples from the program")
    if type(thing) in (list, collections.deque):
        return type(thing)(map(stand_in, thing) if thing and isinstance(thing[0], Dataset) else thing)
    is_of_python = hasattr(thing, "__dict__") and inspect.isfunction(getattr(type(thing), "__getitem__", None))
    if is_container(thing) or not is_of_python or not (isinstance(thing, Dataset) or type(thing).__base__ is object):
        return thing
    attributes = {name: stand_in(value) for name, value in vars(thing).items()}
    # A copy would close the original's files in `__del__`. The copy of a list or a dictionary would lack its items.
    if hasattr(type(thing), "__del__") or isinstance(thing, list | dict):
        return thing
    vars(made := object.__new__(type(thing))).update(attributes)
    return made


def read_data(loader: Any) -> dict[str, Any]:
    """Returns a fingerprint that identifies the loader's data set in the names of autosaves.

    Unlike `describe_data`, it reads "samples" from any data set. It reads each sample twice, and leaves a field empty if the two
    readings differ. If the loader has workers, a worker process reads the samples, because a data set can open files that later
    workers must not inherit."""
    described = {name: one for name, one in describe_data(loader, math.inf).items() if name in ("subsets", "samples")}
    if is_container(loader.dataset):
        return described
    workers = {"num_workers": 1, "timeout": _LIMIT_S, "multiprocessing_context": loader.multiprocessing_context}
    with contextlib.suppress(Exception), process_seeded(0), torch.device("cpu"):
        dataset = stand_in(_base_of(loader))
        settings = workers if loader.num_workers else {}
        read = list(DataLoader(dataset, None, sampler=2 * spaced_indices(len(dataset)), collate_fn=_fields_of, **settings))
        described["samples"] = [one[:_SAMPLES] if one[:_SAMPLES] == one[_SAMPLES:] else [] for one in _by_field(read)]
    return described


def hash_of(described: dict[str, Any]) -> int:
    """Returns a hash of a data set's fingerprint, or 0 if the fingerprint has no reproducible field.

    The indices of subsets are left out, because they differ at each start of a script that sets no seed."""
    fields = described["samples"] + described.get("tables", [])
    return zlib.crc32(" ".join(f"{value:.2g}" for field in fields for value in field).encode())


def difference_of_subsets(own: dict[str, Any], other: dict[str, Any]) -> str:
    """Compares the indices of the subsets in two fingerprints. Returns the difference with advice, or "" if there is none."""
    for subset, theirs in zip(own["subsets"], other["subsets"], strict=False):
        if subset != theirs and len(subset) == len(theirs):
            effect = "so the run can train on this peer's validation data" if subset[0] != theirs[0] else "in their order"
            return f"the indices of its subset differ, {effect}. Give the split a seed, as with random_split(generator=...)"
    return ""


def difference(own: dict[str, Any], other: dict[str, Any]) -> str:
    """Compares the fingerprints of two data sets. Returns the likely cause of a difference with advice, or "" if none is seen."""
    if cause := difference_of_subsets(own, other):
        return cause
    fields = [both for kind in ("samples", "tables") for both in zip(own.get(kind, []), other.get(kind, []), strict=False)]
    pairs = [pair for both in fields for pair in zip(*both, strict=False)]
    if all(math.isclose(*pair, rel_tol=1e-2) for pair in pairs):
        return ""
    return "it has other samples at the same indices, so an epoch misses some. Sort the list of files or tokens, and seed splits"


def describe_validation(datasets: list[Any]) -> list[Any]:
    loaders = (SimpleNamespace(dataset=one, worker_init_fn=None) for one in datasets)
    return [(length_of(one.dataset), describe_data(one)) for one in loaders]


def validate_alike(own: list[Any], other: list[Any]) -> bool:
    """Returns whether two peers appear to have the same validation data, so that their metrics can be compared."""
    pairs = zip(own, other, strict=False)
    return all(length == theirs and not difference(described, their) for (length, described), (theirs, their) in pairs)


def change_since(own: dict[str, Any], saved: dict[str, Any]) -> str:
    """Returns how the data set has changed since a checkpoint saved its fingerprint, or "" if no change is seen.

    Unlike `difference`, it also compares numeric attributes. Peers do not compare those with each other, because they can include
    a rank or a peer's own seed."""
    now = own.get("numbers", {})
    then = saved.get("numbers", {})
    changes = [f"{name} is {now[name]} instead of {then[name]}" for name in now if now[name] != then.get(name, now[name])]
    return difference(own, saved) or (f"its attribute {changes[0]}. Restore it if the samples depend on it" if changes else "")
