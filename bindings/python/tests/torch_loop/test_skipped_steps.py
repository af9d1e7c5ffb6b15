"""A peer that skips steps: the pace of its schedulers, its weight, and what it reports."""

import functools
import random
import threading
import time
import warnings
from unittest import mock

import pytest
import torch
from pccl._pccl import WeightUnit
from pccl.torch import AutoDiLoCo, Participant
from pccl.torch._model._schedules._schedule_pace import Pacer
from pccl.torch._trainer import _role
from torch import nn
from torch.optim import lr_scheduler
from torch.utils.data import DataLoader
from world import all_at_once

pytestmark = pytest.mark.filterwarnings("ignore:Detected call of")


def crosses(span, every):
    return span[1] // every > span[0] // every


@pytest.mark.parametrize(
    ("steps_now", "expected", "tolerance"),
    [
        (lambda own, span: True, lambda step: step, 0),
        (lambda own, span: own % 4 == 0, lambda step: step / 4, 2),
        (lambda own, span: own % 50 != 0, lambda step: step - 8, 0),
        (lambda own, span: crosses(span, 100), lambda step: step // 100, 1),
        (lambda own, span: crosses(span, 3), lambda step: step // 3, 2),
        (lambda own, span: False, lambda step: 0, 0),
    ],
    ids=["each step", "each fourth", "scaler", "by epoch", "by every", "never"],
)
def test_scheduler_keeps_the_pace_of_its_program(steps_now, expected, tolerance):
    for seed in range(10):
        optimizer, drawn, span = torch.optim.SGD([nn.Parameter(torch.zeros(1))], 1), random.Random(seed), (0, 0)
        scheduler = lr_scheduler.ExponentialLR(optimizer, 0.999)
        pacer = Pacer([optimizer], [scheduler])
        for own in range(1, 405):
            if steps_now(own, span):
                scheduler.step()
            pacer.note_step(span, {3} if crosses(span, 3) else set())
            span = span[1], span[1] + drawn.randint(1, 4)
            pacer.skip(span[0] + 1, span[1])
        assert abs(scheduler.last_epoch - expected(span[1])) <= tolerance, seed


def lags(make, pauses, overflows=False, fused=False):
    """After each step of a peer with a fifth of the speed, whose program leaves its scheduler alone in `pauses`."""
    optimizer = torch.optim.Adam([weight := nn.Parameter(torch.zeros(1))], 1, fused=fused)
    scaler, scheduler = torch.amp.GradScaler("cpu"), make(optimizer)
    (pacer := Pacer([optimizer], [scheduler])).begin(200)
    for own in range(40):
        optimizer.zero_grad()
        scaler.scale(weight.sum() * (float("inf") if overflows and own in pauses else 1)).backward()
        scaler.step(optimizer)
        scaler.update()
        if own not in pauses:
            scheduler.step()
        pacer.note_step((max(0, 5 * own - 5), 5 * own), set())
        pacer.skip(5 * own + 1, 5 * own + 5)
        yield 5 * own + 5 - scheduler.last_epoch


@pytest.mark.parametrize("pauses", [range(6), range(10, 16)])
def test_overflows_cost_a_schedule_only_their_own_steps(pauses):
    endless = functools.partial(lr_scheduler.ExponentialLR, gamma=0.99)
    assert [[*lags(endless, pauses, True, fused)][-1] for fused in (False, True)] == [6, 6]
    assert max(lags(lambda one: lr_scheduler.CosineAnnealingLR(one, 200), pauses)) == 6
    assert max(lags(lambda one: lr_scheduler.LambdaLR(one, lambda step: min(step / 9, 1 - step / 200)), pauses)) == 6


def test_schedule_of_a_later_phase_or_of_epochs_waits():
    assert 30 <= [*lags(lambda one: lr_scheduler.CosineAnnealingLR(one, 170), range(6))][-1] < 35
    assert [*lags(lambda one: lr_scheduler.LambdaLR(one, lambda epoch: 0.995**epoch), range(40))][-1] == 200
    calls = mock.Mock(return_value=1.0)
    assert [*lags(lambda one: lr_scheduler.LambdaLR(one, calls), range(40))][-1] == 200 and calls.call_count == 1


def test_scheduler_that_was_not_passed_is_refused(master):
    optimizer = torch.optim.SGD((model := nn.Linear(2, 2)).parameters(), 1)
    scheduler = lr_scheduler.ExponentialLR(optimizer, 0.9)
    with pytest.raises(ValueError, match="does not have the scheduler ExponentialLR"):
        Participant(AutoDiLoCo, model, optimizer=optimizer, master=master).join()
    # A loop that computes its rate can keep its base rate under the key that schedulers use.
    del scheduler
    assert "initial_lr" in optimizer.param_groups[0]
    with warnings.catch_warnings(action="error"), Participant(AutoDiLoCo, model, optimizer=optimizer, master=master) as peer:
        peer.step()


def test_slow_peer_names_its_unread_data(master, capfd):
    def live(pause_s):
        optimizer = torch.optim.SGD((model := nn.Linear(2, 2)).parameters(), 1)
        parts = {"optimizer": optimizer, "loader": DataLoader(range(100)), "vary_data": False}
        with Participant(AutoDiLoCo, model, total_steps=100, master=master, min_peers=2, **parts) as peer:
            read = 0
            for _ in peer.batches():
                time.sleep(pause_s)
                read += 1
                peer.step()
        return read

    _, read = all_at_once(lambda: live(0.01), lambda: live(0.06))
    assert f"has not read {100 - read} % of its data" in capfd.readouterr().err


@pytest.mark.parametrize("is_stated", [False, True])
def test_samples_are_the_weight(master, is_stated):
    def live(samples, move):
        model, loader = nn.ParameterList([torch.zeros(8)]), DataLoader(range(99), 1 if is_stated else samples)
        with Participant(AutoDiLoCo, model, loader=loader, total_steps=1, master=master, min_peers=2) as peer:
            next(peer.batches())
            model[0].data += move
            peer.step(samples=samples if is_stated else None)
        return model[0][0].item()

    assert all_at_once(lambda: live(30, 1.0), lambda: live(10, -1.0)) == pytest.approx([0.5, 0.5])


@pytest.mark.parametrize(
    ("loader", "weight", "unit"),
    [(None, 1, "BATCHES"), (DataLoader(range(99), None), 1, "BATCHES"), (DataLoader(range(999), 64), 64, "SAMPLES")],
    ids=["no loader", "no batch size", "known size"],
)
def test_step_of_an_unknown_size_is_reported_in_batches(master, monkeypatch, loader, weight, unit):
    monkeypatch.setattr(_role, "StepReport", reports := mock.Mock(wraps=_role.StepReport))
    with Participant(AutoDiLoCo, nn.Linear(1, 1), loader=loader, total_steps=3, master=master, vary_data=False) as peer:
        while not peer.done:
            peer.step()
    weights = [call.kwargs for call in reports.call_args_list if "weight" in call.kwargs]
    assert weights == [{"weight": weight, "weight_unit": WeightUnit[unit]}] * 3


@pytest.mark.timed  # An average leaves out the step of a peer that is late for it.
@pytest.mark.parametrize("unknown", [None, DataLoader(range(99), None)], ids=["no loader", "no batch size"])
def test_step_of_an_unknown_size_counts_as_the_others(master, unknown):
    def live(loader, element):
        model = nn.ParameterList([torch.zeros(8)])
        with Participant(AutoDiLoCo, model, loader=loader, total_steps=6, master=master, min_peers=2, vary_data=False) as peer:
            while not peer.done:
                model[0].data[element::2] += 1
                peer.step()
                peer.synchronize()
        return model[0][element::2].sum().item()

    known, other = all_at_once(lambda: live(DataLoader(range(999), 64), 0), lambda: live(unknown, 1))
    assert other / known == pytest.approx(1, abs=0.3)


def test_recovered_peer_does_not_wait_for_a_hanging_one(master):
    def live(hangs):
        model = nn.ParameterList([torch.zeros(2_000_000)])
        with Participant(AutoDiLoCo, model, master=master, total_steps=3000, min_peers=2) as peer:
            while not peer.done and not hangs:
                model[0].data[::500_000] += float("nan") if 2000 <= peer.steps < 2060 else 1
                peer.step()
            return ended.wait(60) if hangs else ended.set()

    ended = threading.Event()
    assert all_at_once(lambda: live(True), lambda: live(False))[0]


def test_broken_peer_does_not_use_up_the_run(master):
    def live(is_broken):
        model, made = nn.ParameterList([torch.zeros(100)]), 0
        with Participant(AutoDiLoCo, model, master=master, total_steps=200, min_peers=2) as peer:
            while not peer.done:
                model[0].data += float("nan") if is_broken else torch.randn(100)
                time.sleep(0.001 if is_broken else 0.01)
                peer.step()
                made += 1
        return made

    assert all_at_once(lambda: live(False), lambda: live(True))[0] >= 190
