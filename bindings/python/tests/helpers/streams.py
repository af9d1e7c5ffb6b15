"""Streams for tests. The label of a row is its number."""

import itertools
import os
import random
import sys
import time

import pytest
import torch


def row(number):
    return {"x": torch.tensor([number % 7, number % 5, 1.0]) / 7, "labels": torch.tensor(number)}


class Plain(torch.utils.data.IterableDataset):
    def __init__(self, rows, first=0):
        self.numbers = range(first, first + rows)

    def __iter__(self):
        return map(row, self.numbers)


def load_datasets():
    """Transformers would import the package in every test, so it has a folder of its own."""
    if (folder := f"{sys.prefix}/apart") not in sys.path:
        sys.path.append(folder)
    package = pytest.importorskip("datasets")
    package.config.SLEEP_TIME_ON_THREADS_SHUTDOWN = 0
    package.disable_progress_bars()
    return package


def rows_of(shards):
    yield from (row(number) for first, end in shards for number in range(first, end))


def sharded(count, rows, first=0, read=rows_of):
    """A Hugging Face stream with `rows` in each shard, or with a list of such numbers."""
    ends = itertools.accumulate(rows if isinstance(rows, list) else [rows] * count, initial=first)
    return load_datasets().IterableDataset.from_generator(read, gen_kwargs={"shards": list(itertools.pairwise(ends))})


def unsteady_rows(shards):
    """Drops other rows in each process."""
    chance = random.Random(os.getpid())
    yield from (one for one in rows_of(shards) if chance.random() < 0.7)


class Shuffled(Plain):
    """Shuffles with a buffer and the global random numbers."""

    def __iter__(self):
        buffer = []
        for one in super().__iter__():
            buffer.append(one)
            if len(buffer) > 50:
                yield buffer.pop(random.randrange(len(buffer)))
        yield from buffer


class Drawn(Plain):
    """Draws its rows with the global random numbers."""

    def __iter__(self):
        return (row(random.choice(self.numbers)) for _ in itertools.count())


def work():
    """Gives a step some duration, so that every peer gets a part of the work."""
    time.sleep(0.005)
