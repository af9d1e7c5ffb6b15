"""AutoDiLoCo in large fleets and within a budget, and what an operator sees and does when machines leave."""

import pathlib
import runpy
import subprocess
import sys
import threading
import time

import pccl
import pytest
import test_run
import torch
from pccl.torch import AutoDiLoCo, Participant
from world import all_at_once, program, until

master = test_run.master


def weights():
    return torch.nn.ParameterList([torch.zeros(100_000)])


def reasons(master):
    return [one["reason"] for one in master.status()["departures"]]


def test_fleet_without_a_mesh_rounds_as_little_as_a_small_one():
    measure = runpy.run_path(str(pathlib.Path(__file__).resolve().parents[4] / "bench/large_fleet.py"))["measure"]
    assert measure(26, 1 << 16)[0] < 0.12  # the ring has twice that


def test_lone_founder_saves_the_steps_that_it_holds_back(master, tmp_path):
    model, loaded = weights(), weights()
    with AutoDiLoCo(model, communicator=pccl.Communicator(master.join_string)) as trainer:
        for _ in range(50):
            model[0].data += 1
            trainer.step()
        trainer.save(tmp_path / "state")
    other = AutoDiLoCo(loaded, communicator=pccl.Communicator(master.join_string))
    other.load(tmp_path / "state")
    assert model[0].eq(50).all() and other.outer_parameters()["0"].eq(50).all()


@pytest.mark.parametrize("budget", [-1, float("nan"), "much"])
def test_invalid_budget_is_refused(master, budget):
    with pytest.raises((TypeError, ValueError, pccl.PCCLError), match="max_gb_per_hour"):
        AutoDiLoCo(weights(), communicator=pccl.Communicator(master.join_string), max_gb_per_hour=budget)


def test_status_has_plan_traffic_trend_and_a_useless_machine(master):
    seen = threading.Event()

    def train(step_s, **settings):
        model = weights()
        with Participant(AutoDiLoCo, model, master=master.join_string, total_steps=10_000, min_peers=2, **settings) as peer:
            while not seen.is_set():
                time.sleep(step_s)
                model[0].data += torch.randn(100_000)
                peer.step(100 / (1 + peer.steps))

    def watch():
        wanted = ("is too slow to help", "may send 100 MB an hour", "at the end", "mean loss has fallen")
        try:
            until(lambda: all(text in str(master.status()["training"]) for text in wanted), 50)
        finally:
            seen.set()

    all_at_once(lambda: train(0.01), lambda: train(0.5, max_gb_per_hour=0.1), watch)
    until(lambda: reasons(master) == ["finished"] * 2)


def test_machine_stays_out_until_it_is_let_in(master):
    process = test_run.start(master, "--delay", "10ms", "--failures", 1, sys.executable, "-c", test_run.PEER)
    assert process.stdout.readline() == "joined\n"
    master.command("keep_out", 1)
    until(lambda: any("let-in 1" in text for text in test_run.texts(master)))
    assert reasons(master) == ["kept_out"]
    with pytest.raises(pccl.PCCLError, match="keeps this machine out"):
        pccl.Communicator(master.join_string).connect()
    with pytest.raises(pccl.PCCLError, match="peer 2 is not kept out"):
        master.command("let_in", 2)
    assert "kept out by an operator" in subprocess.check_output([program("pccl-status"), master.join_string], text=True)
    master.command("let_in", 1)
    assert process.stdout.readline() == "joined\n"
    master.command("drain", 2)
    process.communicate(timeout=30)
    assert process.returncode == 0
    until(lambda: reasons(master) == ["drained"])


def test_restarted_master_keeps_the_machine_out(tmp_path):
    with pccl.MasterNode("127.0.0.1:0", journal=tmp_path / "journal") as first:
        first.run()
        with pccl.Communicator(first.join_string) as peer:
            peer.connect()
            first.command("keep_out", 1)
    with pccl.MasterNode("127.0.0.1:0", journal=tmp_path / "journal") as second:
        second.run()
        with pytest.raises(pccl.PCCLError, match="let-in 1"):
            pccl.Communicator(second.join_string).connect()


def test_status_shows_a_command_that_has_returned(master):
    with pccl.Communicator(master.join_string) as peer:
        peer.connect()
        assert reasons(master) == []
        master.command("keep_out", 1)
        assert reasons(master) == ["kept_out"]
        master.command("let_in", 1)
        assert reasons(master) == []
