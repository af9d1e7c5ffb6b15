"""Ordinary pipelines of `datasets`, `webdataset` and PyTorch. Each batch has "labels", the numbers of its rows."""

import dataclasses
import io
import itertools
import random
import tarfile

import pytest
import torch
from streams import Plain, Shuffled, load_datasets, row, sharded
from torch.utils.data import DataLoader, IterableDataset, get_worker_info
from world import torch_processes

ROWS, BATCH = 640, 8
WORKERS = {"num_workers": 2}


@dataclasses.dataclass
class Pipeline:
    make: object
    """Returns the data set or the loader. Its argument is a folder that all machines share."""
    is_lent: bool = False
    is_exact: bool = False
    """Whether one machine gets the very batches of the script alone."""
    sets_epoch: bool = False
    group: int = 1
    """This many successive rows of a batch are equal."""
    loading: dict = dataclasses.field(default_factory=dict)

    def loader(self, folder):
        made = self.make(folder)
        settings = {"batch_size": BATCH} | self.loading
        if "num_workers" in settings:  # A fork of this process, with its threads, can hang.
            load_datasets()
            settings["multiprocessing_context"] = torch_processes("datasets", "pipelines")
        return made if isinstance(made, DataLoader) else DataLoader(made, **settings)


def even(shards):
    return sharded(shards, ROWS // shards)


def parquet(folder, files):
    paths = [f"{folder}/{file:03}.parquet" for file in range(files)]
    if not (folder / "written").exists():
        for path, numbers in zip(paths, itertools.batched(range(ROWS), ROWS // files, strict=True), strict=True):
            load_datasets().Dataset.from_dict({"labels": numbers}).to_parquet(path)
        (folder / "written").touch()
    return load_datasets().load_dataset("parquet", data_files=paths, split="train", streaming=True, cache_dir=folder)


def in_memory(shards):
    return load_datasets().Dataset.from_dict({"labels": range(ROWS)}).to_iterable_dataset(num_shards=shards)


def tars(folder, **settings):
    webdataset = pytest.importorskip("webdataset")
    for file, numbers in enumerate(itertools.batched(range(ROWS), ROWS // 16, strict=True)):
        if not (path := folder / f"{file:02}.tar").exists():
            with tarfile.open(path, "w") as tar:
                for number in numbers:
                    entry = tarfile.TarInfo(f"{number}.cls")
                    entry.size = len(str(number))
                    tar.addfile(entry, io.BytesIO(str(number).encode()))
    return webdataset.WebDataset(f"{folder}/{{00..15}}.tar", **settings)


def label_of(sample):
    return {"labels": sample["cls"]}


def repeated(batch):
    """TRL's GRPOTrainer repeats each prompt in this way, after its shuffle."""
    return {name: [value for value in values for _ in range(4)] for name, values in batch.items()}


def labels_of(shards):
    yield from ({"labels": number} for span in shards for number in range(*span))


def halves():
    return [sharded(8, ROWS // 16, first, labels_of) for first in (0, ROWS // 2)]


def mixture(**settings):
    return load_datasets().interleave_datasets(halves(), **settings)


class Normalizing(DataLoader):
    def __iter__(self):
        return ({"labels": ROWS - 1 - batch["labels"]} for batch in super().__iter__())


class Reusing:
    """Collates each batch into the same tensor."""

    def __init__(self):
        self.room = torch.zeros(BATCH, dtype=torch.int64)

    def __call__(self, rows):
        return {"labels": self.room.copy_(torch.tensor([int(one["labels"]) for one in rows]))}


class OfWorkers(IterableDataset):
    def __iter__(self):
        worker = get_worker_info()
        return map(row, range(worker.id, ROWS, worker.num_workers))


class WithOwnGenerator(IterableDataset):
    """Its order depends on all earlier passes."""

    def __init__(self):
        self.chance = random.Random(0)

    def __iter__(self):
        rest = list(range(ROWS))
        while rest:
            yield row(rest.pop(self.chance.randrange(len(rest))))


class WithEpochs(IterableDataset):
    def set_epoch(self, epoch):
        self._seed = epoch

    def __iter__(self):
        return map(row, random.Random(getattr(self, "_seed", -1)).sample(range(ROWS), ROWS))


PIPELINES = {
    "plain shards": Pipeline(lambda _: even(16), is_lent=True, is_exact=True),
    "few shards": Pipeline(lambda _: even(4), is_exact=True),
    "parquet": Pipeline(lambda folder: parquet(folder, 16).with_format("torch"), is_lent=True, is_exact=True),
    "one file for each class": Pipeline(lambda folder: parquet(folder, 10).shuffle(seed=1, buffer_size=100), is_exact=True),
    "many shuffled shards": Pipeline(lambda _: even(128).shuffle(seed=1, buffer_size=16), is_lent=True),
    "shuffle without a seed": Pipeline(lambda _: even(128).shuffle(buffer_size=16), is_lent=True),
    "few shards without a seed": Pipeline(lambda _: even(4).shuffle(buffer_size=40)),
    "in memory without a seed": Pipeline(lambda _: in_memory(80).shuffle(buffer_size=16), is_lent=True),
    "set_epoch": Pipeline(lambda _: even(4).shuffle(seed=1, buffer_size=40), is_exact=True, sets_epoch=True),
    "set_epoch with parts": Pipeline(lambda _: even(128).shuffle(seed=1, buffer_size=16), is_lent=True, sets_epoch=True),
    "groups after a shuffle": Pipeline(
        lambda _: sharded(80, 2).shuffle(seed=1, buffer_size=20).map(repeated, batched=True), is_lent=True, group=4
    ),
    "filter and map": Pipeline(
        lambda _: even(16).filter(lambda one: one["labels"] % 7 > 0).map(lambda one: {"y": 1}).remove_columns("x"),
        is_lent=True,
        is_exact=True,
    ),
    "indices": Pipeline(lambda _: even(16).map(lambda _, at: {"labels": at}, with_indices=True), is_exact=True),
    "held out": Pipeline(lambda _: even(16).shuffle(seed=1, buffer_size=200).skip(48), is_exact=True),
    "take": Pipeline(lambda _: even(16).take(500), is_exact=True),
    "batches of the data set": Pipeline(
        lambda _: sharded(16, 41).batch(BATCH).with_format("torch"), is_exact=True, loading={"batch_size": None}
    ),
    "dropped remainder": Pipeline(lambda _: even(16).map(dict, batched=True, batch_size=32, drop_last_batch=True), is_exact=True),
    "concatenation without seeds": Pipeline(
        lambda _: load_datasets().concatenate_datasets([half.shuffle(buffer_size=200) for half in halves()])
    ),
    "one row in each shard": Pipeline(lambda _: even(ROWS), is_lent=True, is_exact=True),
    "short last batch": Pipeline(lambda _: sharded(15, 43), is_lent=True, is_exact=True),
    "repeat": Pipeline(lambda _: sharded(16, 20).repeat(2), is_lent=True, is_exact=True),
    "concatenation": Pipeline(lambda _: load_datasets().concatenate_datasets(halves()), is_lent=True, is_exact=True),
    "mixture": Pipeline(lambda _: mixture(), is_exact=True),
    "mixture without a seed": Pipeline(
        lambda _: mixture(probabilities=[0.7, 0.3], stopping_strategy="all_exhausted_without_replacement")
    ),
    "workers": Pipeline(lambda _: even(16), is_lent=True, loading=WORKERS | {"persistent_workers": True}),
    "workers with few shards": Pipeline(lambda _: even(4).shuffle(seed=1, buffer_size=40), is_exact=True, loading=WORKERS),
    "workers that mix together": Pipeline(lambda _: even(64).shuffle(seed=1, buffer_size=20), is_lent=True, loading=WORKERS),
    "subclass of the loader": Pipeline(lambda _: Normalizing(even(16), BATCH), is_exact=True),
    "reused tensor": Pipeline(lambda _: DataLoader(even(16), BATCH, collate_fn=Reusing()), is_lent=True, is_exact=True),
    "tar files": Pipeline(lambda folder: tars(folder, shardshuffle=100).shuffle(8).decode().map(label_of), is_lent=True),
    "tar files with a large buffer": Pipeline(lambda folder: tars(folder, shardshuffle=100).shuffle(200).decode().map(label_of)),
    "own class": Pipeline(lambda _: Plain(ROWS - 3), is_exact=True),
    "own class with workers": Pipeline(lambda _: OfWorkers(), is_exact=True, loading=WORKERS),
    "own shuffle": Pipeline(lambda _: Shuffled(ROWS)),
    "own generator": Pipeline(lambda _: WithOwnGenerator(), is_exact=True),
    "own set_epoch": Pipeline(lambda _: WithEpochs(), is_exact=True, sets_epoch=True),
}
