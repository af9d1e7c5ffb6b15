"""A peer with default settings stops where it would otherwise end with a wrong model."""

import time

import pccl
import pytest
import torch
from pccl.torch import DiLoCo, Participant
from pccl.torch._loop._average_watch import Update, lags
from saving import Program, pace
from torch import nn
from world import all_at_once, until


@pytest.mark.parametrize("follows", [False, True])
def test_moving_average_must_follow_the_steps_of_the_run(master, follows):
    def live(pause_s):
        model = nn.Linear(8, 8)
        optimizer = torch.optim.SGD(model.parameters(), 0.01)
        average = {name: one.detach().clone() for name, one in model.named_parameters()}
        peer = Participant(model, optimizer=optimizer, loader=range(600), epochs=1, master=master)
        peer.share(ema=average)
        try:
            with peer:
                last = peer.steps
                for _ in peer.batches():
                    time.sleep(pause_s)
                    optimizer.zero_grad()
                    (model(torch.randn(4, 8)) - 5).square().mean().backward()
                    optimizer.step()
                    for name, one in model.named_parameters():
                        average[name].lerp_(one.detach(), 1 - 0.99 ** (max(1, peer.steps - last) if follows else 1))
                    last = peer.steps
                    peer.step()
        except ValueError as error:
            return str(error)
        return ""

    causes = all_at_once(lambda: live(0.01), lambda: live(0.016))
    assert any("the moving average ema would lag" in cause for cause in causes) != follows, causes


def test_plain_mean_and_short_average_do_not_lag():
    steps = [2, 3] * 20
    assert lags([Update(one, 0.001) for one in steps], 1000)
    assert not lags([Update(one, 0.1) for one in steps], 1000)
    assert not lags([Update(one, 1 / (500 + number)) for number, one in enumerate(steps)], 1000)


def test_late_machine_with_an_empty_directory_trains_no_second_model(master, tmp_path, monkeypatch):
    def train_in(machine):
        (tmp_path / machine).mkdir()
        monkeypatch.chdir(tmp_path / machine)
        return Program(master, "saved").train()

    assert len(train_in("first").seen) == 20
    assert ((late := train_in("late")).seen, late.exit) == ([], 69)
    monkeypatch.setenv("PCCL_OLD_RUN", "ignore")
    assert len(train_in("again").seen) == 20


def test_nobody_begins_anew_while_the_run_is_saved_elsewhere(master, tmp_path, monkeypatch, capfd):
    def program_in(machine, **settings):
        (tmp_path / machine).mkdir(exist_ok=True)
        monkeypatch.chdir(tmp_path / machine)
        return Program(master, "saved", 300, **settings)

    # The master hears of the regular saves in the peer's reports, which come every second.
    pace(monkeypatch, 0)
    saved = program_in("first").train(30, lambda _: time.sleep(0.1)).peer.steps
    with pytest.raises(pccl.PCCLError, match="unfinished run, which another machine has saved at step.*PCCL_OLD_RUN=ignore"):
        program_in("impatient", rejoin_s=0).train()
    capfd.readouterr()
    empty = program_in("empty")
    first = program_in("first")

    def come_back():
        until(lambda: "this peer waits" in capfd.readouterr().err)
        return first.train(after_step=lambda _: time.sleep(0 if hasattr(empty, "first") else 0.1))

    joined, resumed = all_at_once(empty.train, come_back)
    assert joined.first >= resumed.first == saved


def train_rows(folder, rows, epochs=1, **registered):
    with pccl.MasterNode("127.0.0.1:0") as node:
        node.run()
        optimizer = torch.optim.SGD((model := nn.Linear(1, 1)).parameters())
        loader = torch.utils.data.DataLoader(rows, 4)
        peer = Participant(
            model, optimizer=optimizer, loader=loader, epochs=epochs, master=node.join_string, checkpoint_dir=folder
        )
        peer.register(**registered)
        with peer:
            return [peer.step() for _ in peer.batches()]


def test_finished_directory_is_not_taken_for_other_data(tmp_path, monkeypatch):
    assert len(train_rows(tmp_path, list(range(16)))) == 4
    assert train_rows(tmp_path, list(range(16))) == []
    with pytest.raises(ValueError, match="has finished on other data"):
        train_rows(tmp_path, list(range(100, 116)))
    monkeypatch.setenv("PCCL_OLD_RUN", "load")
    with pytest.warns(UserWarning, match="differs from that of its checkpoint"):
        assert train_rows(tmp_path, list(range(100, 116))) == []


def test_checkpoint_without_a_registered_object_asks(tmp_path, monkeypatch):
    train_rows(tmp_path, list(range(16)))
    with pytest.raises(ValueError, match="has no state of registered.best"):
        train_rows(tmp_path, list(range(16)), 2, best={"loss": 1.0})
    monkeypatch.setenv("PCCL_OLD_RUN", "load")
    with pytest.warns(UserWarning, match="has no state of registered.best"):
        assert len(train_rows(tmp_path, list(range(16)), 2, best={"loss": 1.0})) == 4


def test_optimizer_gets_its_saved_state_when_it_gets_the_parameter(master, tmp_path):
    def steps_of_bias(total):
        model = nn.Linear(2, 1)
        optimizer = torch.optim.AdamW([model.weight])
        with Participant(model, optimizer=optimizer, total_steps=total, master=master, checkpoint_dir=tmp_path) as peer:
            optimizer.add_param_group({"params": [model.bias]})
            while not peer.done:
                model(torch.ones(2)).backward()
                optimizer.step()
                peer.step()
        return int(optimizer.state[model.bias]["step"])

    assert [steps_of_bias(3), steps_of_bias(5)] == [3, 5]


@pytest.mark.parametrize(("settings", "weight"), [({}, 3.0), ({"outer_lr": 0.7}, 0.7 * 1.9 * 3)])
def test_lone_peer_keeps_its_steps_unless_it_passes_an_outer_setting(master, settings, weight):
    model = nn.ParameterList([torch.zeros(1)])
    with DiLoCo(model, communicator=pccl.Communicator(master), **settings) as trainer:
        for _ in range(3):
            model[0].data += 1
            trainer.step()
        trainer.finish()
    assert model[0].item() == pytest.approx(weight)
