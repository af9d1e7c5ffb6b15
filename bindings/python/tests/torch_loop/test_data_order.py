"""A peer has the program's own batches: the first one in the program's order, and the others from other places in it."""

import itertools
import pickle
import random
from collections.abc import Iterator

import pccl.torch
import pytest
import torch
from hypothesis import given, settings
from hypothesis import strategies as st
from pccl.torch._loop._data_order import DataOrder
from pccl.torch._loop._data_place import DataPlace
from torch.utils import data


class Numbers(data.IterableDataset):
    def __init__(self, rows):
        self.start, self.end = 0, rows

    def __iter__(self):
        return iter(range(self.start, self.end))


def divide(number):
    own = data.get_worker_info().dataset
    own.start, own.end = (0, own.end // 2) if number == 0 else (own.end // 2, own.end)


class Buckets:
    """Batches of several sizes, in an order that depends on the epoch."""

    def __init__(self, rows):
        self.rows, self.epoch = rows, 0

    def set_epoch(self, epoch):
        self.epoch = epoch

    def __iter__(self):
        order = iter(torch.randperm(self.rows, generator=torch.Generator().manual_seed(self.epoch)).tolist())
        return itertools.takewhile(bool, (list(itertools.islice(order, 1 + i % 3)) for i in itertools.count()))


def make_loader(kind, rows, size, drop_last, workers):
    options = {"num_workers": workers, "multiprocessing_context": "fork" if workers else None}
    if kind == "buckets":
        return data.DataLoader(range(rows), batch_sampler=Buckets(rows), **options)
    if kind == "stream":
        return data.DataLoader(Numbers(rows), size, drop_last=drop_last, worker_init_fn=divide, **options)
    seeded = torch.Generator().manual_seed(1)
    sampler = data.RandomSampler(range(rows), generator=seeded) if kind == "shuffled" else None
    return data.DataLoader(range(rows), size, sampler=sampler, drop_last=drop_last, **options)


def epochs_of(loader, count):
    seen = []
    for epoch in range(count):
        if isinstance(loader.batch_sampler, Buckets):
            loader.batch_sampler.set_epoch(epoch)
        seen.append([batch.tolist() for batch in loader])
    return seen


@settings(max_examples=40, deadline=None, derandomize=True, database=None)
@given(
    kind=st.sampled_from(["plain", "shuffled", "buckets", "stream"]),
    rows=st.integers(60, 120),
    size=st.integers(1, 5),
    drop_last=st.booleans(),
    workers=st.sampled_from([0, 0, 0, 0, 2]),
    epochs=st.integers(1, 2),
)
def test_peers_have_the_same_batches_from_other_places(kind, rows, size, drop_last, workers, epochs):
    expected, firsts = epochs_of(make_loader(kind, rows, size, drop_last, workers), epochs), set()
    for stream in range(3):
        loader = make_loader(kind, rows, size, drop_last, workers)
        sources = loader.dataset, loader.batch_sampler
        order = DataOrder(loader, stream)
        seen = epochs_of(loader, epochs)
        order.close()
        assert seen == expected if stream == 0 else list(map(sorted, seen)) == list(map(sorted, expected))
        assert loader.dataset is sources[0] and loader.batch_sampler is sources[1] and loader.generator is None
        firsts.add(tuple(seen[0][0]))
    assert len(firsts) == (1 if kind == "stream" else 3)


@pytest.mark.parametrize(("stream", "most"), [(0, 8), (1, 1_000_100)])
def test_endless_sampler_is_read_up_to_a_bound(stream, most):
    drawn = itertools.count()
    loader = data.DataLoader(range(10), 4, sampler=(number % 10 for number in drawn))
    DataOrder(loader, stream)
    assert len(next(iter(loader))) == 4 and next(drawn) <= most


@pytest.mark.parametrize(("source", "most"), [(random, 1), (random.Random(0), 1_000_000 // 250)], ids=["process", "own"])
def test_endless_batch_sampler_follows_the_program(source, most):
    drawn, rows = itertools.count(), [0]
    loader = data.DataLoader(range(2), batch_sampler=(source.choices(rows, k=250) for _ in drawn))
    DataOrder(loader, 1)
    next(batches := iter(loader))
    assert next(drawn) <= most
    rows[0] = 1
    assert next(batches).all()


@pytest.mark.parametrize(("seed", "draw"), [(random.seed, random.random), (torch.manual_seed, lambda: torch.rand(()))])
def test_endless_sampler_that_sets_a_seed_gives_peers_other_batches(seed, draw):
    def indices():
        seed(0)
        while True:
            yield [int(draw() * 1000)] * 1000

    def first(stream):
        seed(stream + 1)
        DataOrder(loader := data.DataLoader(range(1000), batch_sampler=indices()), stream)
        return int(next(iter(loader))[0])

    assert first(0) != first(1)


def test_iterator_from_before_the_join_gives_a_warning():
    batches = iter(loader := data.DataLoader(range(8), 2))
    (place := DataPlace([loader], True)).begin(1, resumes=False)
    next(batches)
    with pytest.warns(UserWarning, match="same data"):
        place.check_use()


class WithState(data.DataLoader):
    def load_state_dict(self, state):
        raise AssertionError("only the program calls this")


@pytest.mark.parametrize("kind", [data.DataLoader, WithState])
@pytest.mark.parametrize(("varies", "step"), [(True, 0), (False, 0), (False, 7)])
def test_batches_have_the_epochs_and_the_place_of_the_run(kind, varies, step):
    sampler, expected = data.DistributedSampler(range(10), 1, 0), []
    for epoch in range(3):
        sampler.set_epoch(epoch)
        expected += sampler
    (place := DataPlace([kind(range(10), 2, sampler=sampler)], varies)).begin(0, resumes=False)
    place.follow_run(step)
    assert torch.cat(list(itertools.islice(place.batches(lambda: False), 15 - step))).tolist() == expected[2 * step :]


def test_data_set_keeps_its_attributes_and_can_go_to_a_worker():
    numbers = Numbers(8)
    loader = data.DataLoader(numbers, 2)
    DataOrder(loader, 1)
    loader.dataset.start = 2
    assert numbers.start == loader.dataset.start == 2 and isinstance(loader.dataset, Numbers)
    assert not hasattr(loader.dataset, "__len__") and list(pickle.loads(pickle.dumps(loader.dataset))) == list(loader.dataset)


def resumed_batches(vary_data, step, generator, saved, leaves=False):
    torch.manual_seed(bool(saved))
    loader, seen, state = data.DataLoader(range(10), 2, shuffle=True, generator=generator), [], None
    source = loader.batch_sampler
    peer = pccl.torch.Participant(pccl.torch.Local, torch.nn.Linear(1, 1), loader=loader, total_steps=14, vary_data=vary_data)
    if saved:
        peer.load_state_dict(saved)
    with peer:
        assert vary_data or loader.batch_sampler is source
        for batch in peer.batches():
            seen.append((batch.tolist(), torch.rand(()).item()))
            peer.step()
            if leaves and peer.steps == step:
                peer.leave()
            state = peer.state_dict() if peer.steps == step else state
    return seen, state


@pytest.mark.parametrize("vary_data", [True, False])
@pytest.mark.parametrize("step", [5, 7])
@pytest.mark.parametrize("make_generator", [lambda: None, torch.Generator], ids=["global", "own"])
def test_resumed_loop_continues_its_epoch(vary_data, step, make_generator):
    unbroken, state = resumed_batches(vary_data, step, make_generator(), None)
    assert resumed_batches(vary_data, step, make_generator(), state)[0] == unbroken[step:]


@pytest.mark.parametrize("vary_data", [True, False])
def test_state_after_leaving_continues_the_epoch(vary_data):
    unbroken, _ = resumed_batches(vary_data, 7, None, None)
    _, state = resumed_batches(vary_data, 7, None, None, leaves=True)
    assert resumed_batches(vary_data, 7, None, state)[0] == unbroken[7:]


class Shards(data.IterableDataset):
    """Each worker has a shard of its own length."""

    def __init__(self, *lengths: int) -> None:
        self.lengths = lengths

    def __iter__(self) -> Iterator[int]:
        worker = data.get_worker_info().id
        return iter(range(100 * worker, 100 * worker + self.lengths[worker]))


@pytest.mark.parametrize("stream", [0, 1])
@pytest.mark.parametrize("persistent", [False, True])
@pytest.mark.parametrize("lengths", [(20,), (10, 10), (17, 3)], ids=str)
def test_workers_skip_the_batches_of_one_epoch(lengths: tuple[int, ...], persistent: bool, stream: int) -> None:
    workers = {"num_workers": len(lengths), "persistent_workers": persistent, "multiprocessing_context": "fork"}
    loader = data.DataLoader(Shards(*lengths), 2, **workers)
    order = DataOrder(loader, stream)
    [whole] = epochs_of(loader, 1)
    order.move_to(0, 7)
    assert epochs_of(loader, 3) == [whole[7:], whole, whole]
    order.move_to(3, 7)
    order.close()
    assert len(list(loader)) == len(whole)
