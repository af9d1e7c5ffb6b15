"""Streams for tests. The label of a row is its number."""

import itertools
import os
import random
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
    def __init__(self, shards):
        self.shards = shards
        self.num_shards = len(shards)

    @classmethod
    def of(cls, count, rows, first=0):
        return cls([range(first + rows * shard, first + rows * (shard + 1)) for shard in range(count)])

    def shard(self, count, index):
        return Sharded(self.shards[index::count])

    def __iter__(self):
        return map(row, itertools.chain(*self.shards))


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


class Unsteady(Sharded):
    """Drops other rows in each process."""

    def shard(self, count, index):
        return Unsteady(self.shards[index::count])

    def __iter__(self):
        chance = random.Random(os.getpid())
        return (one for one in super().__iter__() if chance.random() < 0.7)


def work():
    """Gives a step some duration, so that every peer gets a part of the work."""
    time.sleep(0.005)
