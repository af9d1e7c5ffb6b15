"""A peer observes how its program divides data, steps schedulers and keeps state, and warns if its counts are wrong."""

import contextlib
import itertools
import time
import types
import warnings

import pccl
import pytest
import torch
from accelerate import data_loader, scheduler
from accelerate.utils.deepspeed import DeepSpeedSchedulerWrapper
from pccl.torch import DiLoCo, Participant
from pccl.torch._loop._epoch_order import EpochOrder
from pccl.torch._model._poisoned_moments import reset_poisoned_moments
from pccl.torch._model._schedules._schedule import advance, steps_per_step
from torch import nn
from torch.utils import data
from world import all_at_once, until

ROWS = list(range(64))


class OwnShard(data.Sampler):
    def __init__(self, part):
        self.part = part

    def __len__(self):
        return len(ROWS) // 2

    def __iter__(self):
        return iter(ROWS[self.part :: 2])


def prepared(rank, processes=2, **settings):
    return data_loader.prepare_data_loader(data.DataLoader(ROWS, 4, shuffle=True), None, processes, rank, **settings)


def orders_of(make):
    """Those of two processes."""
    shown = []
    for rank in range(2):
        with pytest.raises(ZeroDivisionError):
            EpochOrder(make(rank), rank, 2, lambda own: shown.append(own) or 1 / 0)
    return [EpochOrder(make(rank), rank, 2, lambda _: shown) for rank in range(2)]


@pytest.mark.parametrize(
    ("make", "copies", "per_batch"),
    [
        (lambda rank: data.DataLoader(ROWS, 4, sampler=data.DistributedSampler(ROWS, 2, rank)), 1, 8),
        (lambda rank: data.DataLoader(ROWS, 4, shuffle=True), 1, 4),
        (lambda rank: data.DataLoader(ROWS, 4, sampler=data.DistributedSampler(ROWS, 1, 0)), 2, 4),
        (prepared, 1, 8),
        (lambda rank: prepared(rank, split_batches=True), 1, 4),
        (lambda rank: prepared(0, processes=1), 2, 4),
    ],
    ids=["disjoint", "undivided", "equal", "dealt", "split", "context parallel"],
)
def test_processes_read_as_without_pccl(make, copies, per_batch):
    orders = orders_of(make)
    first, second = (order.indices(0, [(0, len(ROWS))]) for order in orders)
    assert sorted(itertools.chain(*first, *second)) == sorted(ROWS * copies) and (first == second) == (copies == 2)
    assert orders[0].per_batch * orders[0].batches == len(ROWS) and orders[0].per_batch == per_batch


def test_sampler_that_cannot_give_all_samples_is_refused():
    with pytest.raises(ValueError, match="a OwnShard, gives each process other samples"):
        orders_of(lambda rank: data.DataLoader(ROWS, 4, sampler=OwnShard(rank)))
    with pytest.raises(ValueError, match="divides the data among 4 ranks"):
        orders_of(lambda rank: data.DataLoader(ROWS, 4, sampler=data.DistributedSampler(ROWS, 4, rank)))


def test_batch_sampler_whose_length_depends_on_its_seed_is_taken():
    class Packing(data.Sampler):
        def __init__(self):
            self.seed = 42

        def __len__(self):
            return 64 if self.seed == 0 else 58

        def __iter__(self):
            return ([row] for row in range(len(self)))

    assert EpochOrder(data.DataLoader(ROWS, batch_sampler=Packing()), 0, 1, list).places == 64


def test_sampler_with_a_length_and_no_end_is_refused(master):
    endless = type("Endless", (OwnShard,), {"__iter__": lambda _: itertools.cycle(ROWS)})(0)
    with pytest.raises(ValueError, match="has the length 32 and does not end"):
        with Participant(nn.Linear(1, 1), loader=data.DataLoader(ROWS, sampler=endless), epochs=1, master=master) as peer:
            next(peer.batches())


def test_wrapper_shows_how_often_it_steps(monkeypatch):
    monkeypatch.setattr(scheduler, "AcceleratorState", lambda: types.SimpleNamespace(num_processes=3))
    inner = torch.optim.lr_scheduler.LinearLR(torch.optim.SGD([torch.zeros(1)]))
    wrappers = [scheduler.AcceleratedScheduler(inner, [], split_batches=splits) for splits in (False, True)]
    assert [steps_per_step(one) for one in (*wrappers, DeepSpeedSchedulerWrapper(inner, []))] == [3, 1, 1]
    assert inner.last_epoch == 0


def test_skipped_steps_show_no_warning_again():
    own = torch.optim.lr_scheduler.LinearLR(torch.optim.SGD([torch.zeros(1)]))
    with warnings.catch_warnings(record=True) as shown:
        warnings.simplefilter("default")
        for _ in range(5):
            advance(own, 2)
            warnings.warn("of the program", stacklevel=1)
    assert [str(one.message) for one in shown] == ["of the program"] and own.last_epoch == 10


@pytest.mark.parametrize("ahead", [1, 16])
def test_loop_that_takes_batches_ahead_is_stopped(master, ahead):
    optimizer = torch.optim.SGD((model := nn.Linear(1, 1)).parameters())
    stop = pytest.raises(ValueError, match="this peer counts 20 steps in an epoch, and its program alone would have 320")
    peer = Participant(model, optimizer=optimizer, loader=range(320), epochs=2, master=master)
    with stop if ahead > 1 else contextlib.nullcontext(), peer:
        batches = peer.batches()
        while taken := list(itertools.islice(batches, ahead)):
            for _ in taken:
                peer.step()
    assert (peer.steps == 640) == (ahead == 1)


def test_scheduler_that_the_peer_cannot_move_is_named(master):
    class Stuck(torch.optim.lr_scheduler.LinearLR):
        def step(self, is_of_program=False):
            if is_of_program or self.last_epoch < 0:
                super().step()

    def live():
        own = Stuck(optimizer := torch.optim.SGD((model := nn.Linear(1, 1)).parameters()))
        with Participant(model, optimizer=optimizer, scheduler=own, loader=range(200), epochs=1, master=master) as peer:
            for _ in peer.batches():
                time.sleep(0.02)
                optimizer.step()
                own.step(True)
                peer.step()

    def cause():
        try:
            live()
        except ValueError as error:
            return str(error)
        return ""

    assert any("steps of a scheduler, and its program alone would have" in one for one in all_at_once(cause, cause, cause))


def test_state_with_any_names_recovers():
    weight, table = torch.ones(4), torch.linspace(0, 1, 4)
    optimizer = torch.optim.SGD([weight, other := torch.ones(4)])
    spoiled = {"state1": torch.full((4,), 1e20), "state2": torch.tensor([9, 9, 9, torch.inf]), "step": 7}
    optimizer.state.update(
        {
            weight: spoiled | {"master": torch.tensor([1.01, 1.01, 1.01, torch.nan]), "codes": table},
            other: {"m": torch.ones(4) * 3, "codes": table},
        }
    )
    assert reset_poisoned_moments([optimizer]) and not reset_poisoned_moments([optimizer])
    sums = {name: round(float(torch.as_tensor(one).sum()), 2) for name, one in optimizer.state[weight].items()}
    assert sums == {"state1": 0, "state2": 0, "step": 0, "master": 4.03, "codes": 2} and optimizer.state[other]["m"].sum() == 12


class Quantized(nn.Module):
    def __init__(self, scale):
        super().__init__()
        self.scale, self.weight = scale, nn.Parameter((torch.arange(8.0) / scale).byte(), requires_grad=False)

    def _save_to_state_dict(self, state, prefix, keep_vars):
        super()._save_to_state_dict(state, prefix, keep_vars)
        state[f"{prefix}weight.scale"] = torch.tensor(self.scale)


@pytest.mark.parametrize("scale", [0.5, 0.25])
def test_newcomer_with_another_quantization_is_refused(master, scale):
    member, newcomer = (
        DiLoCo(nn.Sequential(Quantized(one), nn.Linear(1, 1)), communicator=pccl.Communicator(master), sync_every=1)
        for one in (0.5, scale)
    )
    outcome = []

    def join():
        try:
            with newcomer:
                outcome.append("joined")
        except pccl.PCCLError as error:
            outcome.append(str(error))

    with member:
        all_at_once(join, lambda: until(lambda: member.step() and outcome and member.status.world_size == 1))
    assert ("joined" if scale == 0.5 else "differ from the run's in '0.weight.scale'") in outcome[0]
