"""`scale_lr` with real peers. test_step_rates.py has the optimizers, and the simulator has joins, losses and resumes."""

import functools
import time
from concurrent.futures import ProcessPoolExecutor

import pytest
import torch
from pccl import MasterNode
from pccl.torch import Participant
from torch import nn
from torch.utils import data
from world import all_at_once, torch_processes

RATE = 1e-3


def train(master, wrap=lambda model: model, steps=300, loss_at=lambda step: 1.0, schedule=lambda step: 0.999**step, **settings):
    """The gradient is nearly constant. Returns the model, and the factor that each step has really had."""
    nn.init.ones_((net := nn.Linear(64, 2, False)).weight)
    model, dice, factors = wrap(net), torch.Generator(), []
    optimizer = torch.optim.Adam(model.parameters(), RATE)
    scheduler = torch.optim.lr_scheduler.LambdaLR(optimizer, schedule)
    parts = {"optimizer": optimizer, "scheduler": scheduler, "loader": data.DataLoader(range(steps // 2)), "epochs": 2}
    with Participant(model, master=master, **parts, **settings) as peer:
        optimizer.register_step_pre_hook(lambda *_: factors.append(optimizer.param_groups[0]["lr"] / scheduler.get_last_lr()[0]))
        for batch in peer.batches():
            assert optimizer.param_groups[0]["lr"] == pytest.approx(RATE * schedule(peer.steps))
            optimizer.zero_grad()
            model(1 + 0.2 * torch.randn(64, generator=dice.manual_seed(int(batch)))).sum().backward()
            optimizer.step()
            scheduler.step()
            time.sleep(0.015 * (peer.status.world_size > 1))
            peer.step(loss_at(len(factors)))
    return net.weight.tolist(), factors


def fleet(master, *scale_lr, **settings):
    return all_at_once(*(functools.partial(train, master, min_peers=len(scale_lr), scale_lr=one, **settings) for one in scale_lr))


def test_fleet_goes_as_far_as_one_machine(master, capfd):
    (model, factors), *others = fleet(master, None, None, True)
    assert all(other == model for other, _ in others) and 2 < max(factors) <= 3.001 and factors[-1] < max(factors)
    assert 1 - model[0][0] > 0.9 * RATE * sum(0.999**step for step in range(300))
    assert "times the program's learning rate" in capfd.readouterr().err


def test_lone_machine_has_the_same_bits(master, capfd):
    with MasterNode("127.0.0.1:0", daemon=True) as other:
        other.run()
        assert train(master, scale_lr=True) == train(other.join_string, scale_lr=False)
    assert "scale_lr" not in capfd.readouterr().err


def test_run_scales_only_if_all_ask_for_it(master, capfd):
    assert {one for _, factors in fleet(master, True, None, False, steps=120) for one in factors} == {1}
    assert "Give all peers scale_lr=True" in capfd.readouterr().err


def test_rising_loss_ends_the_factor(master):
    _, factors = fleet(master, True, True, steps=400, loss_at=lambda step: 1.0 + (step > 64))[0]
    assert max(factors[:96]) > 1.3 and set(factors[125:]) == {1}


def test_restart_of_the_schedule_ends_the_factor_at_once(master):
    _, factors = fleet(master, True, True, schedule=lambda step: 0.1 if step < 150 else 1)[0]
    restart = factors.index(1, 60)
    assert factors[restart - 1] > 1.25 and max(factors[restart : restart + 6]) < 1.25 < max(factors[restart:])


def member(number, master, meeting):
    if number == 2:
        return train(master, min_peers=2, scale_lr=True)
    torch.distributed.init_process_group("gloo", meeting, world_size=2, rank=number)
    return train(master, nn.parallel.DistributedDataParallel, min_peers=2, scale_lr=True)


def test_replicas_have_one_factor_in_each_step(master, tmp_path):
    with ProcessPoolExecutor(3, torch_processes()) as pool:
        first, second, single = pool.map(functools.partial(member, master=master, meeting=f"file://{tmp_path}/meeting"), range(3))
    assert first == second and first[0] == single[0] and max(first[1]) > 1.1


@pytest.mark.parametrize(
    ("settings", "words"),
    [({"epochs": None}, "needs shared epochs"), ({}, "Pass optimizer="), ({"scale_lr": "4"}, "scale_lr is")],
)
def test_error_says_what_the_setting_needs(master, settings, words):
    with pytest.raises((TypeError, ValueError), match=words):
        Participant(nn.Linear(2, 2), master=master, **{"loader": data.DataLoader([1]), "epochs": 1, "scale_lr": True} | settings)
