"""Streams for tests. The label of a row is its number."""

import itertools
import time

import torch


def row(number):
    return {"x": torch.tensor([number % 7, number % 5, 1.0]) / 7, "labels": torch.tensor(number)}


class Plain(torch.utils.data.IterableDataset):
    def __init__(self, rows, first=0):
        self.numbers = range(first, first + rows)

    def __iter__(self):
        return map(row, self.numbers)


class Sharded(torch.utils.data.IterableDataset):
    """Has the part of a Hugging Face IterableDataset that PCCL uses."""

    def __init__(self, shards, step="Mapped"):
        self.shards = shards
        self.num_shards = len(shards)
        self.step = step

    @classmethod
    def of(cls, count, rows, first=0, **options):
        return cls([range(first + rows * shard, first + rows * (shard + 1)) for shard in range(count)], **options)

    def shard(self, count, index):
        return Sharded(self.shards[index::count])

    def state_dict(self):
        return {"type": f"{self.step}ExamplesIterable"}

    def __iter__(self):
        return map(row, itertools.chain(*self.shards))


def work():
    """Gives a step some duration, so that every peer gets a part of the work."""
    time.sleep(0.005)
