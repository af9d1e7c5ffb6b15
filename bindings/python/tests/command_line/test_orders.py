"""`pccl-ctl save`, `pause` and `finish` wait for real trainers, and report the step or the peer that could not."""

import contextlib
import json
import signal
import subprocess
import threading
import urllib.request
from concurrent.futures import ThreadPoolExecutor

import pccl
import pccl.torch
import pytest
import safetensors.torch
import torch
from world import Child, Master, program, until


class Fleet:
    """A master with a journal, and trainers in threads. Each calls `hooks[name](peer)` after its steps."""

    def __init__(self, folder, pool):
        self.folder, self.pool = folder, pool
        self.over, self.released = threading.Event(), threading.Event()
        self.hooks, self.ends, self.commands = {}, {}, []
        self.start_master("127.0.0.1:0")
        token = ["token", "new", "--role", "admin", "--journal", folder / "journal"]
        self.admin = subprocess.check_output([program("pccl-master"), *token], text=True).strip()

    def start_master(self, address):
        self.master = Master(program("pccl-master").parents[1], "--listen", address, "--journal", self.folder / "journal")

    def restart_master(self):
        self.master.kill()
        self.start_master(self.master.address)

    def status(self):
        return pccl.read_status(self.master.address)

    def train(self, name, method, saves):
        model = torch.nn.Linear(4, 4)
        settings = {"checkpoint_dir": self.folder / name} if saves else {}
        settings |= {} if method == "AutoDiLoCo" else {"sync_every": 4}
        with pccl.Communicator(self.master.address, name=name) as communicator:
            make = getattr(pccl.torch, method)
            peer = pccl.torch.Participant(make, model, communicator=communicator, total_steps=50_000, **settings)
            with contextlib.suppress(pccl.torch.Unfinished), peer:
                while not peer.done and not self.over.wait(0.02):
                    model.weight.data += torch.rand(4, 4)
                    peer.step()
                    self.hooks.get(name, id)(peer)
                peer.leave()
        return peer.steps, model.weight.data

    def start(self, method="DiLoCo", saves=True):
        self.ends = {name: self.pool.submit(self.train, name, method, saves) for name in ("lyon", "ohio")}
        until(lambda: any(one["trainers"] == 2 and one["round"] > 0 for one in self.status()["training"]))

    def hold(self, name, then=id):
        held = threading.Event()
        self.hooks[name] = lambda peer: (held.set(), self.released.wait(), then(peer))
        assert held.wait(30)

    def begin(self, *words):
        command = [program("pccl-ctl"), "--master", self.admin, "--yes", *words]
        self.commands.append(Child(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT).process)
        return self.commands[-1]

    def outcome(self, exit_status):
        text = self.commands[-1].communicate(timeout=45)[0]
        print(text)
        assert self.commands[-1].returncode == exit_status
        return text

    def ctl(self, *words, exit_status=0):
        self.begin(*words)
        return self.outcome(exit_status)


@pytest.fixture
def fleet(tmp_path):
    with ThreadPoolExecutor() as pool:
        fleet = Fleet(tmp_path, pool)
        yield fleet
        fleet.over.set()
        fleet.released.set()
    for command in fleet.commands:
        with command:
            command.kill()
    fleet.master.kill()
    for end in fleet.ends.values():
        end.result()


@pytest.mark.parametrize("method", ["DiLoCo", "AutoDiLoCo"])
def test_directories_save_pause_and_finish(fleet, method):
    fleet.start(method)
    assert "(ohio) has saved step" in fleet.ctl("save")
    text = fleet.ctl("pause")
    paused = max(end.result()[0] for end in fleet.ends.values())
    assert f"ended at step {paused}: 2 of 2" in text and "is paused" in text
    fleet.start(method)
    [training] = fleet.status()["training"]
    assert training["state"] == "running" and training["step"] >= paused
    text = fleet.ctl("finish")
    assert f"finished at step {max(end.result()[0] for end in fleet.ends.values())}: 2 of 2" in text
    for name in fleet.ends:
        exported = safetensors.torch.load_file(fleet.folder / name / "model.safetensors")
        assert torch.equal(exported["weight"], fleet.ends["lyon"].result()[1])


@pytest.mark.parametrize("action", ["save", "pause", "finish"])
def test_last_save_answers_an_order_in_the_last_round(fleet, action):
    model = torch.nn.Linear(1, 1)
    settings = {"total_steps": 1, "sync_every": 100, "checkpoint_dir": fleet.folder / "own"}
    with pccl.torch.Participant(model, master=fleet.master.address, **settings) as peer:
        peer.step()
        fleet.ctl(action, "--timeout", "0.2", exit_status=2)
    until(lambda: not fleet.status()["members"])
    assert [(one["state"], one["step"]) for one in fleet.status()["order"]["peers"]] == [("saved", 1)]
    assert "paused" not in fleet.status()["order"]["summary"]


def test_directory_that_fails_is_named_with_its_cause(fleet):
    fleet.start()
    fleet.ctl("save")
    (fleet.folder / "ohio").rename(fleet.folder / "moved")
    (fleet.folder / "ohio").write_text("not a directory")
    text = fleet.ctl("save", exit_status=1)
    [problem] = [one for one in fleet.status()["problems"] if one["kind"] == "save_fails"]
    assert "(ohio) cannot save" in problem["what"] and "(lyon) has saved" in text
    assert f"(ohio) could not save: {problem['evidence']}" in text
    assert "(ohio) could not save" in fleet.ctl("pause", exit_status=1)
    (fleet.folder / "ohio").unlink()
    until((fleet.folder / "ohio/model.safetensors").exists, 30, "the peer tries again")


@pytest.mark.parametrize(("action", "state"), [("pause", "paused"), ("finish", "finished")])
def test_end_without_checkpoints_outlasts_the_master(fleet, action, state):
    fleet.start(saves=False)
    text = fleet.ctl(action)
    [step] = {end.result()[0] for end in fleet.ends.values()}
    assert state in text and f"at step {step}: 0 of 2" in text and text.count("the master cannot see") == 2
    until(lambda: f"{state} at step {step}" in fleet.status()["summary"])
    with pccl.torch.Participant(torch.nn.Linear(4, 4), master=fleet.master.address, sync_every=100):
        pass  # a visitor
    until(lambda: not fleet.status()["members"])
    fleet.restart_master()
    until(lambda: f"{state} at step {step}" in fleet.status()["summary"])
    [training] = fleet.status()["training"]
    assert (training["state"], training["furthest_step"], training["total_steps"]) == (state, step, 50_000)
    assert "no trainer" in fleet.ctl("save", exit_status=3)


def test_program_that_ignores_the_request_is_named(fleet):
    fleet.hooks["lyon"] = lambda peer: peer.status.save_requested and peer.state_dict()
    fleet.start(saves=False)
    text = fleet.ctl("save", exit_status=1)
    assert "pccl-ctl: the command to save waits for peer" in text
    assert "(lyon) has given its program a checkpoint" in text and "(ohio) has not saved" in text


def test_peer_that_does_not_answer_or_leaves_is_named(fleet):
    fleet.start(saves=False)
    fleet.hold("ohio", then=pccl.torch.Participant.leave)
    command = fleet.begin("save")
    until(lambda: fleet.status()["order"])
    command.send_signal(signal.SIGINT)
    assert "stays in force" in fleet.outcome(130)
    assert "(ohio) has not answered" in fleet.ctl("save", "--timeout", "0.2", exit_status=2)
    fleet.begin("pause")
    until(lambda: fleet.status()["order"]["action"] == "pause")
    fleet.released.set()
    assert "(ohio) has gone" in fleet.outcome(1)


def test_command_is_repeated_at_a_restarted_master(fleet):
    fleet.start(saves=False)
    fleet.hold("ohio")
    assert "waits for" in fleet.begin("pause").stdout.readline()
    fleet.restart_master()
    until(lambda: fleet.status()["order"])
    fleet.released.set()
    text = fleet.outcome(0)
    assert "the master has restarted" in text and "is paused" in text


def test_page_finishes_gossip(fleet):
    fleet.start("Gossip", saves=False)
    body = json.dumps({"action": "finish", "token": fleet.admin}).encode()
    request = urllib.request.Request(fleet.master.url + "api/v1/command", body, {"Content-Type": "application/json"})
    urllib.request.urlopen(request).close()
    until(lambda: fleet.status()["order"]["outcome"] == "done")
    assert fleet.status()["order"]["step"] == max(end.result()[0] for end in fleet.ends.values())


def test_sync_training_takes_no_orders(fleet):
    with pccl.Communicator(fleet.master.address, name="lyon") as communicator:
        communicator.connect()
        model = torch.nn.Linear(1, 1)
        pccl.torch.sync_training(communicator, model, torch.optim.SGD(model.parameters(), lr=1), 0)
        until(lambda: fleet.status()["members"][0]["name"])
        with pytest.raises(pccl.PCCLError, match=r"\(lyon\) has no trainer, as with sync_training"):
            pccl.command_run("pause", address=fleet.admin)


def test_status_names_the_loaded_checkpoint_after_a_roll_back(fleet):
    def participant():
        return pccl.torch.Participant(torch.nn.Linear(1, 1), master=fleet.master.address, total_steps=100, sync_every=1)

    def checkpoints():
        return [one["checkpoint"]["step"] for one in fleet.status()["training"] if one["checkpoint"]]

    with participant() as peer:
        states = [(peer.step(), peer.state_dict())[1] for _ in range(5)]
        until(lambda: checkpoints() == [5])
    peer = participant()
    peer.load_state_dict(states[1])
    with peer:
        until(lambda: checkpoints() == [2])
        assert fleet.status()["training"][0]["furthest_step"] == 5
