"""The callbacks share max_steps and limit_train_batches, and divide a stream."""

import collections
import itertools
import os
import random

import pccl.torch
import pytest
import torch
from frameworks import BATCH, WithLightning, WithTransformers, in_processes
from streams import Drawn, Plain, Shuffled, sharded, unsteady_rows, work
from world import until

STEPS = 60
DATA = {
    "shards": lambda: sharded(16, 50 * BATCH),
    "unsteady": lambda: sharded(16, 30 * BATCH, read=unsteady_rows),
    "plain": lambda: Plain(1000 * BATCH),
    "rows": lambda: list(Plain(100 * BATCH)),
}


def train(number, kind, folder, settings, data, options, workers=0):
    def after(*_):
        """A machine whose workers start late must still get a part of the work."""
        (folder / f"stepped-{number}").touch()
        until(lambda: len(list(folder.glob("stepped-*"))) >= settings.get("min_peers", 1), 50, "all machines have made a step")
        work()

    settings = settings | {"share_epochs": None}
    choices = {"steps": STEPS, "schedule": 4 * STEPS, "workers": workers, "after": after, "options": options}
    program = kind(folder / str(number), settings, "AutoDiLoCo", iterable=True, **choices)
    program.data = DATA[data]()
    program.prepare()
    return program.train(), [label for batch in program.net.seen for label in batch], program.weights()


def check(results, steps, samples):
    assert all(made == steps and read and weights == results[0][2] for made, read, weights in results)
    reads = collections.Counter(label for _, read, _ in results for label in read)
    assert reads.total() == samples
    return reads


@pytest.mark.parametrize(("data", "workers"), [("shards", 0), ("shards", 2), ("plain", 0)])
@pytest.mark.parametrize(
    ("kind", "options"), [(WithTransformers, {"gradient_accumulation_steps": 4}), (WithLightning, {"accumulate_grad_batches": 4})]
)
def test_stream_is_divided(master, tmp_path, kind, options, data, workers):
    results = in_processes(2, train, kind, tmp_path, {"master": master, "min_peers": 2}, data, options, workers)
    assert max(check(results, STEPS, 4 * STEPS * BATCH).values()) == 1


@pytest.mark.parametrize("data", ["rows", "shards"])
def test_limit_of_batches_counts_for_the_run(master, tmp_path, data):
    """Lightning begins its loader again in each epoch."""
    options = {"max_steps": -1, "max_epochs": 3, "limit_train_batches": 30}
    results = in_processes(2, train, WithLightning, tmp_path, {"master": master, "min_peers": 2}, data, options)
    assert set(check(results, 90, 90 * BATCH).values()) == {3}


def resume_own_stream(number, kind, folder, settings, steps, resume):
    choices = {"steps": steps, "schedule": 4 * STEPS, "save_every": 10}
    program = kind(folder, settings | {"share_epochs": True, "vary_data": False}, "AutoDiLoCo", iterable=True, **choices)
    program.data = DATA["plain"]()
    program.prepare()
    program.train(resume)
    return [label for batch in program.net.seen for label in batch]


@pytest.mark.parametrize("kind", [WithTransformers, WithLightning])
def test_own_stream_resumes_at_its_place(master, tmp_path, kind):
    [first], [second] = (
        in_processes(1, resume_own_stream, kind, tmp_path, {"master": master}, *run) for run in ((20, None), (30, 20))
    )
    assert first + second == list(range(30 * BATCH))


def train_in_island(number, folder, settings, data):
    machine, rank = divmod(number, 2)
    os.environ.update(
        RANK=str(rank), LOCAL_RANK=str(rank), WORLD_SIZE="2", LOCAL_WORLD_SIZE="2", MASTER_ADDR="127.0.0.1", MASTER_PORT="1"
    )
    torch.distributed.init_process_group("gloo", f"file://{folder}/store{machine}", rank=rank, world_size=2)
    return train(machine, WithTransformers, folder, settings, data, {"ddp_backend": "gloo"})


@pytest.mark.parametrize("data", ["shards", "plain"])
def test_processes_of_a_machine_divide_its_batches(master, tmp_path, data):
    results = in_processes(4, train_in_island, tmp_path, {"master": master, "min_peers": 2}, data)
    assert max(check(results, STEPS, 2 * STEPS * BATCH).values()) == 1


def read_in_island(number, master, folder, dataset, seed_of_rank, loading):
    torch.distributed.init_process_group("gloo", f"file://{folder}/store", rank=number, world_size=2)
    random.seed(number * seed_of_rank)
    torch.manual_seed(number * seed_of_rank)
    model = torch.nn.parallel.DistributedDataParallel(torch.nn.Linear(3, 1))
    loader = torch.utils.data.DataLoader(dataset, 4, **loading)
    # Lightning also fetches a batch before the training, after which the processes have drawn different amounts of numbers.
    next(iter(torch.utils.data.DataLoader(dataset, 4)))
    read = []
    with pccl.torch.Participant(model, master=master, loader=loader, max_steps=9) as peer:
        for batch in peer.batches():
            read += batch["labels"].tolist()
            peer.step()
    return read


class ShuffledAndDivided(Shuffled):
    def __iter__(self):
        return itertools.islice(super().__iter__(), torch.distributed.get_rank(), None, 2)


@pytest.mark.parametrize(
    ("dataset", "seed_of_rank", "loading"),
    [
        (Drawn(2**24), 1, {}),
        (Drawn(2**24), 1, {"num_workers": 1, "persistent_workers": True, "multiprocessing_context": "fork"}),
        (ShuffledAndDivided(72), 0, {}),
    ],
    ids=["drawn", "drawn by a worker", "divided"],
)
def test_processes_read_different_samples_of_a_random_stream(master, tmp_path, dataset, seed_of_rank, loading):
    first, second = in_processes(2, read_in_island, master, tmp_path, dataset, seed_of_rank, loading)
    assert len(first) == len(second) == 36 and set(first).isdisjoint(second)


def test_processes_need_not_find_the_same_samples(master, tmp_path):
    results = in_processes(2, train_in_island, tmp_path, {"master": master}, "unsteady")
    assert max(check(results, STEPS, 2 * STEPS * BATCH).values()) == 1
