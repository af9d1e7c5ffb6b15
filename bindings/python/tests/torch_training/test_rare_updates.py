"""The rule "auto" with parameters that few steps or few peers update, and sites with different data."""

import pathlib
import random
import runpy
import time
import types

import pccl
import pytest
import torch
from pccl.torch import AutoDiLoCo, DiLoCo, Participant, StreamingDiLoCo
from pccl.torch._trainer._caution import PLAIN, LossWatch
from world import all_at_once


def together(count, live):
    return all_at_once(*(lambda rank=rank: live(rank) for rank in range(count)))


def weights(*sizes):
    return torch.nn.ParameterList(torch.zeros(size) for size in sizes)


@pytest.mark.parametrize("memory", [10, 100, PLAIN])
def test_population_has_the_rule_of_the_library(master, memory):
    generator = torch.Generator().manual_seed(0)
    moves = torch.randn(60, 3, 256, generator=generator) + 0.7 * torch.randn(256, generator=generator)

    def live(rank):
        model, kind = weights(256), torch.optim.SparseAdam if memory == PLAIN else torch.optim.Adam
        optimizer = kind(model.parameters(), betas=(0.99 if memory == 100 else 0.9, 0.999))
        with Participant(model, optimizer=optimizer, master=master, min_peers=3, sync_every=10, total_steps=600) as peer:
            while not peer.done:
                model[0].data -= moves[peer.steps // 10, rank] / 10
                peer.step()
        return model[0].detach()

    run = types.SimpleNamespace(steps=600, knows_length=True, sync_every=10, overlap=0, inner_memory=memory)
    rule = runpy.run_path(str(pathlib.Path(__file__).resolve().parents[4] / "bench/population/auto.py"))["Auto"](run, 3)
    outer = momentum = torch.zeros(256)
    for number, own in enumerate(moves, 1):
        cosine = float(torch.cosine_similarity(average := own.mean(0), momentum, 0))
        decay, push = rule.factors(10 * number, float(own.norm()) / 3**0.5, float(average.norm()), cosine)
        momentum = decay * momentum + average
        outer = outer - average - push * momentum
    assert (together(3, live)[0] - outer).norm() < 0.005 * outer.norm()
    assert torch.allclose(outer, -moves.mean(1).sum(0), atol=1e-3) == (memory == PLAIN)


def test_rising_loss_of_one_peer_brings_plain_averages(master):
    def live(rank):
        model, places = weights(2), []
        with Participant(model, master=master, min_peers=2, sync_every=10, total_steps=2000) as peer:
            while peer.steps < 450:
                model[0].data[rank] += 0.2
                if peer.step(torch.tensor(2.0 if rank and peer.steps > 300 else 1.0)).outer_step:
                    places.append(model[0][0].item())
        return places

    places = together(2, live)[0]
    assert places[29] - places[28] > 1.1 and places[44] - places[43] == pytest.approx(1, abs=1e-3)


def test_noise_and_a_spike_are_no_rise():
    dice, watch = random.Random(0), LossWatch()
    for step in range(50_000):
        watch.add(dice.expovariate(1) * (0.1 + 100 / (100 + step)) + 5 * (7000 < step < 7030))
    (loaded := LossWatch()).load(watch.save())
    assert watch.pauses == 0 and loaded.save() == watch.save()


def test_restarts_and_a_curriculum_keep_the_momentum():
    restarting, harder, plain_steps = LossWatch(), LossWatch(), 0
    for step in range(20_000):
        rate = 1 - step % 2000 / 2000
        restarting.add(1 + 0.3 * rate, rate)
        harder.add(1 + step / 5000)
        plain_steps += harder.plain_windows > 0
    assert restarting.risen_to == 0 and plain_steps < 2500


def test_large_early_steps_excuse_no_later_fault(master):
    def live(rank):
        model, settings = weights(64, 64), {"outer_optimizer": "auto", "sync_every": 4, "fragments": 2, "overlap_steps": 1}
        with StreamingDiLoCo(model, communicator=pccl.Communicator(master), min_peers=3, **settings) as trainer:
            for step in range(40):
                for one in model:
                    one.data += torch.randn(64) * (1 if step < 8 else 0.001)
                model[1].data[0] += 20 * (rank == 2 and step == 30)
                trainer.step()
            return trainer.finish().outlier_rounds

    assert together(3, live)[2] >= 1


def test_head_that_one_peer_trains_is_no_outlier(master):
    def live(rank):
        model, settings = weights(64, 64), {"outer_optimizer": "auto", "sync_every": 4, "fragments": 2, "overlap_steps": 1}
        with StreamingDiLoCo(model, communicator=pccl.Communicator(master), min_peers=3, **settings) as trainer:
            for _ in range(40):
                model[0].data += torch.randn(64)
                model[1].data += 0.3 if rank == 2 else 1e-5
                trainer.step()
            return trainer.finish().outlier_rounds, model[1].min().item()

    left_out, moved = together(3, live)[0]
    assert left_out <= 1 and moved > 3


@pytest.mark.parametrize("small, large", [((0.0005, 0.0005), (1, 2)), ((0.001, 0), (0, 3))])
def test_small_steps_beside_large_ones_arrive(master, small, large):
    def live(rank):
        model = weights(1 << 14)
        with Participant(AutoDiLoCo, model, master=master, min_peers=2, total_steps=200) as peer:
            while not peer.done:
                model[0].data += small[rank]
                model[0].data[::64] += large[rank]
                time.sleep(0.005)
                peer.step()
        return model[0].detach()

    moved = together(2, live)[0]
    assert 0.4 < moved[1::64].mean() / moved[::64].mean() / (0.0005 / 1.5) < 2.5  # rounding up can double them


def test_slow_site_counts_by_its_data(master):
    def live(rank):
        model, loader = weights(8, 8), torch.utils.data.DataLoader(range(100 + 200 * rank))
        with Participant(model, loader=loader, different_data=True, master=master, min_peers=2, total_steps=150) as peer:
            for _ in peer.batches():
                for one in model:
                    one.data[rank::2] += 1
                time.sleep(0.02 + 0.04 * rank)
                peer.step()
        return sum(one[1::2].sum() for one in model) / sum(one[::2].sum() for one in model)

    assert 1 < together(2, live)[0] < 6  # by speed, it is a ninth


@pytest.mark.parametrize("settings, words", [({"method": DiLoCo}, "Use AutoDiLoCo"), ({"epochs": 1}, "cannot share epochs")])
def test_different_data_names_what_it_needs(settings, words):
    with pytest.raises(ValueError, match=words):
        Participant(model=weights(1), different_data=True, master="127.0.0.1:1", **settings)
