"""outer_optimizer="auto" with real peers: its gain, outliers, and the ways to get it."""

from __future__ import annotations

import json
import pathlib
import re
import subprocess
import sys
import time
import urllib.request

import pccl
import pccl.torch as methods
import pytest
import torch
from stepping import ROUNDED, Peer, run
from world import until

GAIN = pathlib.Path(__file__).parents[4] / "bench/gain.py"
AUTO = {"outer_optimizer": "auto"}
LARGE = 1_200_000


def test_four_peers_train_a_better_model():
    command = [sys.executable, GAIN, "autoencoder", "DiLoCo", "plain-average", "--steps", "450"]
    printed = subprocess.run(command, capture_output=True, text=True, check=True, timeout=220).stdout
    auto, plain = map(float, re.findall(r"gain (\S+);", printed))
    assert auto > max(0.6, plain + 0.1), printed


@pytest.mark.parametrize(("size", "settings"), [(100, {}), (LARGE, {}), (LARGE, ROUNDED), (100, {"on_peer_loss": "repair"})])
@pytest.mark.parametrize(("factor", "fate"), [(20, "clipped"), (1000, "left out")])
def test_outlier_is_contained_and_shown(capfd, size, settings, factor, fate):
    def shown():
        with urllib.request.urlopen(f"{node.url.rstrip('/')}/api/v1/status") as answer:
            members = json.load(answer)["members"]
        return [member["peer"] for member in members if member["published"].get("rounds left out as an outlier") == 1]

    def live(peer):
        weights = torch.zeros(size, requires_grad=True)
        way = {"communicator": pccl.Communicator(node.join_string), "sync_every": 1, "min_peers": 3}
        with methods.DiLoCo([weights], **way, **AUTO, **settings) as trainer:
            weights.data += factor if peer.number == 1 else 1.0
            status = trainer.step(timeout=30)
            assert status.outlier and status.outlier_rounds == 1 and status.left_out == (peer.number == 1)
            assert torch.allclose(weights, torch.tensor(1.0), atol=0.01)
            until(lambda: shown() == [status.outlier_peer])
            assert not trainer.step(timeout=30).outlier
        return status.outlier_peer

    with pccl.MasterNode("127.0.0.1:0", http="127.0.0.1:0", daemon=True) as node:
        node.run()
        [number] = set(run(node.join_string, (methods.Local, {}), live, 3))
    assert f"the contribution of peer {number} (this one) is {fate}: it is {factor}" in capfd.readouterr().err


def test_wrong_peer_stays_out_while_a_sound_one_is_late(master):
    def live(peer):
        with peer.trainer as trainer:
            while (step := trainer.status.inner_steps) < 6:
                if (peer.number, step) == (1, 3):
                    until(lambda: trainer.status.rounds_missed)
                peer.model[0].data[peer.number] += 1000.0 if peer.number == 2 else 1.0
                trainer.step(timeout=30)
            trainer.finish()
        return float(peer.flat().max())

    assert max(run(master, (methods.DiLoCo, AUTO), live, 3, sync_every=1, quorum=2, grace_s=3.0)) < 6


def test_peers_without_weight_do_not_count(master):
    def live(peer):
        with peer.trainer as trainer:
            for _ in range(60):
                peer.model[0].data[peer.number] += 1.0
                trainer.add_weight(0 if peer.number else 32)
                trainer.step(timeout=30)
        return float(peer.flat()[0])

    assert run(master, (methods.DiLoCo, AUTO), live, 3, weighted=True) == [59.0] * 3


@pytest.mark.parametrize("differ", [False, True])
def test_peers_with_the_same_batches_are_warned_once(master, capfd, differ):
    def live(peer):
        peer.number *= differ
        with peer.trainer:
            peer.train_to(30)

    run(master, (methods.DiLoCo, AUTO), live)
    assert capfd.readouterr().err.count("the same batches") == (0 if differ else 2)


def test_last_step_of_a_known_length_is_a_plain_average(master):
    def live(peer):
        places = []
        with methods.Participant(peer.model, master=master, sync_every=5, total_steps=100, min_peers=2) as part:
            while not part.done:
                peer.model[0].data[peer.number :: peer.number + 1] += 0.4
                if part.step().outer_step:
                    places.append(float(peer.flat()[0]))
        return places

    places = run(master, (methods.Local, {}), live)[0]
    assert places[15] - places[14] > 1.5 and places[19] - places[18] == pytest.approx(1.0, abs=1e-4)


@pytest.mark.timed
@pytest.mark.parametrize(("method", "saved_at"), [(methods.AsyncDiLoCo, 11), (methods.CO2, 33)])
def test_quick_average_is_applied_early_and_resumes(master, tmp_path, method, saved_at):
    def train(peer, last):
        applied = []
        while (step := peer.trainer.status.inner_steps + 1) <= last:
            time.sleep(0.06)
            peer.train_to(step)
            applied += [step] * peer.trainer.status.outer_step
        return applied, peer.bits()

    def whole(peer):
        with peer.trainer:
            train(peer, saved_at)
            peer.trainer.save(tmp_path / str(peer.number), exact=True)
            return train(peer, 44)

    def resumed(peer):
        peer.trainer.load(tmp_path / str(peer.number))
        with peer.trainer:
            return train(peer, 44)

    expected = run(master, (method, AUTO), whole, sync_every=8)
    assert expected[0][0][-2:] == [34, 42] and run(master, (method, AUTO), resumed, sync_every=8) == expected


def test_gossip_gains_speed_and_clips_a_wrong_peer(master):
    def live(peer):
        with peer.trainer as trainer:
            for step in range(600):
                peer.model[0].data[peer.number] += 1e-6 if step < 6 else 1e6 if peer.number and step >= 300 else 1.0
                trainer.step(timeout=30)
            status = trainer.finish(last_round=True)
        return *peer.flat()[:2].tolist(), status.outlier_rounds

    sound, spiked = run(master, (methods.Gossip, AUTO), live, merge="synchronous", variance="none")
    assert sound[0] > 600, "plain gossip moves by 300"
    assert 0 < sound[1] < sound[0] and (sound[2], spiked[2]) == (1, 51)


def test_infinity_in_a_large_state_is_no_outlier(master):
    def live(peer):
        weights = torch.zeros(LARGE, requires_grad=True)
        with methods.DiLoCo([weights], communicator=pccl.Communicator(master), sync_every=1, min_peers=3, **AUTO) as trainer:
            weights.data += torch.inf if peer.number == 1 else 1.0
            status = trainer.step(timeout=30)
        return status.non_finite, status.outlier

    assert run(master, (methods.Local, {}), live, 3) == [(True, False)] * 3


def test_participant_without_a_method_has_auto(master):
    model = torch.nn.Linear(2, 1, bias=False)
    with methods.Participant(model, master=master, sync_every=1) as peer:
        expected = model.weight.data.add_(1.0).clone()
        assert peer.step().outer_step and isinstance(peer.method, methods.DiLoCo)
        assert torch.allclose(model.weight, expected), "only this rule leaves the step of a single peer as it is"
    with pytest.raises(TypeError, match="the model is missing"):
        methods.Participant(methods.DiLoCo)


@pytest.mark.parametrize("method", [methods.CO2, methods.Gossip])
def test_optimizer_of_another_method_is_refused(master, method):
    with pytest.raises(ValueError, match=f'{method.__name__} has no outer_optimizer "nesterov". Pass .*"auto"'):
        Peer(master, (method, {"outer_optimizer": "nesterov"}))
