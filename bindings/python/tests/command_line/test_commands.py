"""Changes that an operator makes to a run, traces, progress and Python's logging."""

import json
import logging
import pathlib
import subprocess
import threading
import time
import urllib.error
import urllib.request

import numpy as np
import pytest
from world import admit, program, until

import pccl


def connected(master, names):
    """One member per name."""
    members = [pccl.Communicator(master.join_string, name=name) for name in names]
    members[0].connect()
    for i in range(1, len(members)):
        admit(members[:i], members[i])
    return members


@pytest.fixture
def master():
    with pccl.MasterNode("127.0.0.1:0", daemon=True, http="127.0.0.1:0") as master:
        master.run()
        yield master


def number_of(master, name):
    return until(lambda: next((member["peer"] for member in master.status()["members"] if member["name"] == name), None))


def test_drained_trainer_leaves_after_its_outer_step_and_the_other_continues(master):
    torch = pytest.importorskip("torch")
    methods = pytest.importorskip("pccl.torch")
    steps, left = {"stays": 0, "goes": 0}, {}
    done = threading.Event()

    def train(name):
        torch.manual_seed(1)
        model = torch.nn.Linear(3, 3)
        with methods.DiLoCo(model, communicator=pccl.Communicator(master.join_string, name=name), sync_every=2) as trainer:
            while not done.is_set():
                with torch.no_grad():
                    for parameter in model.parameters():
                        parameter.add_(0.1)
                status = trainer.step()
                steps[name] += 1
                if status.left:
                    left[name] = status
                    trainer.finish()  # has nothing to do
                    with pytest.raises(pccl.PCCLError, match="an operator asked it to"):
                        trainer.step()
                    return
                time.sleep(0.002)

    threads = [threading.Thread(target=train, args=(name,)) for name in steps]
    for thread in threads:
        thread.start()
    until(lambda: master.status()["world_size"] == 2 and min(steps.values()) > 10)
    master.command("drain", number_of(master, "goes"))
    threads[1].join(10)
    assert not threads[1].is_alive() and left["goes"].outer_step
    assert until(lambda: master.status()["world_size"] == 1)
    before = steps["stays"]
    until(lambda: steps["stays"] > before + 10)
    done.set()
    threads[0].join(10)
    texts = [event["text"] for event in master.events()]
    assert any("the program of the master has asked peer" in text for text in texts)
    assert any(text.endswith(" left") for text in texts), "a drained peer is not a lost one"


def test_status_shows_a_trainer_that_waits_for_min_peers() -> None:
    torch = pytest.importorskip("torch")
    methods = pytest.importorskip("pccl.torch")
    with pccl.MasterNode("127.0.0.1:0", daemon=True, refuse_slow_newcomers=True) as node:
        node.run()
        trainers = [
            methods.DiLoCo(torch.nn.Linear(3, 3), communicator=pccl.Communicator(node.join_string, name=name), min_peers=2) for name in "ab"
        ]
        first = threading.Thread(target=trainers[0].join, daemon=True)
        first.start()
        until(lambda: node.status()["problems"])
        status = node.status()
        trainers[1].join()
        first.join(10)
        assert (status["health"], status["problems"][0]["kind"]) == ("waiting", "min_peers")
        assert "peer 1 (a) has 1 of the 2" in status["summary"]
        until(lambda: not node.status()["problems"])


def test_program_without_trainer_sees_the_request_and_can_return(master):
    (member,) = connected(master, ["alpha"])
    assert not member.leave_requested
    master.command(pccl.RunAction.DRAIN, number_of(master, "alpha"))
    until(lambda: member.leave_requested)
    until(lambda: master.status()["members"][0]["leaving"])
    member.disconnect()
    until(lambda: master.status()["world_size"] == 0)
    with pytest.raises(pccl.PCCLError, match="call pcclConnect first"):
        member.update_topology()
    member.connect()
    assert not member.leave_requested
    until(lambda: master.status()["world_size"] == 1)
    member.close()


def test_removed_peer_and_refused_newcomer_learn_the_reason(master):
    members = connected(master, ["alpha", "beta"])
    master.command("remove", number_of(master, "beta"))
    with pytest.raises(pccl.PCCLError, match="was removed by the program of the master") as refused:
        until(lambda: members[1].update_topology())
    assert refused.value.result == pccl.Result.INVALID_USAGE
    master.command("admit", 0)
    with pytest.raises(pccl.PCCLError, match="has closed the run to newcomers"):
        members[1].connect(1)
    until(lambda: master.status()["closed"])
    master.command("admit", 1)
    members[0].update_topology()  # it learns that it is alone
    admit(members[:1], members[1])
    master.command("straggler_limit", 60000)
    until(lambda: master.status()["straggler_limit_s"] == 60)
    with pytest.raises(pccl.PCCLError, match="there is no peer 77"):
        master.command("drain", 77)
    for member in members:
        member.close()


def post(url, body, **headers):
    request = urllib.request.Request(url, json.dumps(body).encode(), {"Content-Type": "application/json", **headers})
    try:
        with urllib.request.urlopen(request, timeout=5) as answer:
            return answer.status, answer.read().decode()
    except urllib.error.HTTPError as error:
        return error.code, error.read().decode()


def test_only_a_token_of_the_role_admin_changes_the_run(master):
    (member,) = connected(master, ["alpha"])
    command = {"action": "remove", "value": number_of(master, "alpha")}
    url = master.url + "api/v1/command"
    for token, why in (("", "no valid token"), ("x" * 22, "token"), (master.join_string, "has the role peer")):
        code, text = post(url, {**command, "token": token})
        assert code == 403 and why in text and master.join_string.rpartition(".")[2] not in text
    with pytest.raises(pccl.PCCLError, match="may not change the run"):
        pccl.command_run("remove", command["value"], master.join_string)
    assert post(url, command, Host="evil.example")[0] == 403
    assert post(url, {"action": "burn"})[0] == post(url, ["?"])[0] == post(url, command, **{"Content-Type": "text/plain"})[0] == 400
    assert master.status()["world_size"] == 1
    member.close()


def test_admin_commands_the_run_from_a_terminal(tmp_path):
    environment = {"PATH": "/usr/bin:/bin", "XDG_STATE_HOME": str(tmp_path)}
    tool = lambda name, *arguments: subprocess.run([program(name), *map(str, arguments)], env=environment, capture_output=True, text=True, timeout=30)
    with pccl.MasterNode("127.0.0.1:0", journal=tmp_path / "run", daemon=True) as master:
        master.run()
        members = connected(master, ["alpha", "beta"])
        made = tool("pccl-master", "token", "--journal", tmp_path / "run", "new", "--role", "admin", "--output", tmp_path / "admin")
        assert made.returncode == 0, made.stderr
        unsure = tool("pccl-ctl", "--token-file", tmp_path / "admin", "remove", 1)
        assert unsure.returncode == 3 and "--yes" in unsure.stderr
        done = tool("pccl-ctl", "--token-file", tmp_path / "admin", "--yes", "drain", number_of(master, "beta"))
        assert done.returncode == 0, done.stderr
        until(lambda: members[1].leave_requested)
        assert any("token " in event["text"] and event["kind"] == "commanded" for event in master.events())
        for member in members:
            member.close()


@pytest.mark.timed
def test_traces_of_all_peers_become_one_file(master, tmp_path, monkeypatch):
    monkeypatch.setenv("PCCL_TRACE_DIR", str(tmp_path))
    members = connected(master, ["alpha", "beta"])
    files = [tmp_path / "one.json", tmp_path / "two.json"]

    def knows_the_masters_clock(member):
        member.write_trace(files[0])
        return json.loads(files[0].read_text())["metadata"]["pccl"]["master_clock"]

    until(lambda: all(map(knows_the_masters_clock, members)))

    def average(member, times=3):
        values = np.ones(100_000, np.float32)
        for _ in range(times):
            member.all_reduce(values, values, op=pccl.ReduceOp.AVG, tag=7)

    threads = [threading.Thread(target=average, args=(member,)) for member in members]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    for member, file in zip(members, files):
        member.write_trace(file)
    merged = subprocess.run([program("pccl-trace"), "merge", *files, "-o", tmp_path / "all.json"], capture_output=True, text=True, check=True)
    assert "2 peers" in merged.stdout and "warning" not in merged.stderr
    events = json.loads((tmp_path / "all.json").read_text())["traceEvents"]
    calls = [event for event in events if event["ph"] == "b" and event["name"] == "all-reduce tag 7"]
    assert len(calls) == 6 and {event["pid"] for event in calls} == {1, 2}
    arrows = {phase: {event["id"]: event for event in events if event["ph"] == phase} for phase in "sf"}
    assert arrows["s"] and arrows["s"].keys() == arrows["f"].keys()
    late = [arrows["f"][key]["ts"] - arrows["s"][key]["ts"] for key in arrows["s"]]
    assert min(late) > -2000, "frames arrive after they were sent, within the error of the clocks"
    master.command("write_traces")
    written = until(lambda: [member["trace"] for member in master.status()["members"] if member["trace"].startswith(str(tmp_path / "run-"))])
    shown = subprocess.run([program("pccl-status"), master.join_string, "--all"], capture_output=True, text=True).stdout
    assert "trace of peer" in shown and written[0] in shown.replace("\n  ", "")
    assert json.loads(pathlib.Path(written[0]).read_text())["metadata"]["pccl"]["reason"] == "an operator has requested it"
    for member in members:
        member.close()


def test_failed_call_leaves_a_trace(master, tmp_path, monkeypatch):
    monkeypatch.setenv("PCCL_TRACE_DIR", str(tmp_path / "new folder"))
    members = connected(master, ["alpha", "beta"])
    values = np.ones(1000, np.float32)
    with pytest.raises(pccl.PCCLTimeoutError):
        members[0].all_reduce(values, values, op=pccl.ReduceOp.AVG, timeout=0.3)
    (file,) = until(lambda: list((tmp_path / "new folder").glob("run-*.json")))
    about = json.loads(file.read_text())["metadata"]["pccl"]
    assert "failed: pcclAbort was called" in about["reason"] and about["name"] == "alpha"
    for member in members:
        member.close()


def test_log_reaches_pythons_logging(master, caplog):
    pccl.use_logging("lab")
    try:
        with caplog.at_level(logging.WARNING, "lab"):
            (member,) = connected(master, ["alpha"])
            master.command("drain", number_of(master, "alpha"))
            until(lambda: [record for record in caplog.records if "has asked peer" in record.getMessage()])
        member.close()
    finally:
        pccl.use_logging(None)
    assert {record.name for record in caplog.records} == {"lab"}
    with pytest.raises(TypeError, match="logger is a int"):
        pccl.use_logging(3)


def test_progress_bar_names_the_phase(master, capsys):
    pytest.importorskip("tqdm")
    (member,) = connected(master, ["alpha"])
    newcomer = pccl.Communicator(master.join_string, progress=True)
    with pytest.raises(pccl.PCCLTimeoutError):
        newcomer.connect(timeout=1.5)
    assert "waiting until the members admit this peer" in capsys.readouterr().err
    newcomer.close()
    member.close()
