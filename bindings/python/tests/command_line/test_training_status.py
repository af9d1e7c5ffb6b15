"""The status and the logs of real trainers say whether the run learns."""

import contextlib
import socket
import threading
import time

import pccl
import pccl.torch
import pytest
import torch
from world import until


@contextlib.contextmanager
def run_of(method, each, **settings):
    """Two peers call `each(rank, peer, model)` before every step, until the block ends."""
    over = threading.Event()

    def live(rank):
        model = torch.nn.Linear(8, 8)
        with pccl.torch.Participant(method, model, master=master.join_string, total_steps=100_000, **settings) as peer:
            while not over.wait(0.02):
                for parameter in model.parameters():
                    parameter.data.add_(0.01 * torch.randn_like(parameter))
                each(rank, peer, model)
                peer.step(1.0 + rank)
            peer.leave()

    with pccl.MasterNode("127.0.0.1:0") as master:
        master.run()
        threads = [threading.Thread(target=live, args=(rank,)) for rank in range(2)]
        for thread in threads:
            thread.start()
        try:
            until(lambda: [one["loss"] for one in master.status()["training"]] == [1.5])
            yield master
        finally:
            over.set()
            for thread in threads:
                thread.join()


def problems(master):
    return [problem["kind"] for problem in master.status()["problems"]]


@pytest.mark.parametrize("name", ["AutoDiLoCo", "AsyncDiLoCo", "Gossip"])
def test_status_follows_a_run_that_diverges(name, capfd):
    spoiled, saved = set(), []

    def each(rank, peer, model):
        if rank in spoiled:
            model.weight.data.fill_(torch.nan)
        elif spoiled and not saved:
            peer.state_dict()
            saved.append(peer.steps)

    with run_of(getattr(pccl.torch, name), each, **({} if name == "AutoDiLoCo" else {"sync_every": 3})) as master:
        assert master.status()["training"][0]["checkpoint"] is None
        spoiled.add(1)
        until(lambda: "left_out" in problems(master))
        [training] = master.status()["training"]
        assert (training["loss"], training["contributors"], training["total_steps"]) == (1.0, 1, 100_000)
        assert training["left_s"] > 1000
        assert abs(training["checkpoint"]["step"] - saved[0]) < 20
        assert sorted(one["training"]["rounds_left_out"] > 0 for one in master.status()["members"]) == [False, True]
        spoiled.add(0)
        until(lambda: any("has diverged" in event["text"] for event in master.events()))
        assert master.status()["health"] == "stalled"
        assert 'pccl_problems{kind="no_outer_step"} 1' in master.metrics()
        assert capfd.readouterr().err.count("not finite") <= 6
        spoiled.clear()
        until(lambda: master.status()["health"] == "training" and not problems(master))
    assert "more times in" in capfd.readouterr().err


def test_wait_for_a_trainer_names_its_round():
    pauses = []

    def each(rank, *_):
        while rank in pauses:
            time.sleep(0.02)

    with run_of(pccl.torch.DiLoCo, each, sync_every=3) as master:
        pauses.append(1)
        try:
            until(lambda: "it has not reached the average of round" in master.status()["summary"])
        finally:
            pauses.clear()


@pytest.mark.parametrize(("listens", "words"), [(False, "is pccl-master running"), (True, "has not answered")])
def test_trainer_says_why_it_cannot_join(listens, words, capfd):
    with pccl.MasterNode("127.0.0.1:0") as master, socket.socket() as other:
        other.bind(("127.0.0.1", 0))
        if listens:
            other.listen()
        address = f"pccl://localhost:{other.getsockname()[1]}/{master.join_string.rsplit('/', 1)[1]}"
        with pytest.raises(pccl.PCCLError):
            pccl.torch.Participant(None, torch.nn.Linear(1, 1), master=address, rejoin_s=4).join()
        [line] = [line for line in capfd.readouterr().err.splitlines() if "cannot join yet" in line]
        assert words in line
        if listens:
            with other.accept()[0] as client:
                assert b"localhost" in client.recv(9999), "TLS names the server"
