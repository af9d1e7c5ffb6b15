"""The status of a run, from the master and from programs elsewhere."""

import json
import os
import socket
import subprocess
import threading
import time
import urllib.error
import urllib.request

import numpy as np
import pytest
from world import admit, program, until

import pccl


@pytest.fixture
def run():
    """A master, and two members that have averaged a few times."""
    with pccl.MasterNode("127.0.0.1:0", daemon=True) as master:
        master.run()
        members = [pccl.Communicator(master.join_string, name=name) for name in ("alpha", "<b>beta</b>\x1b[2J")]
        members[0].connect()
        admit(members[:1], members[1])

        def train(member):
            values = np.ones(1000, np.float32)
            for step in range(5):
                member.all_reduce(values, values, op=pccl.ReduceOp.AVG)
                member.publish(loss=1 / (step + 1), step=step)

        threads = [threading.Thread(target=train, args=(member,)) for member in members]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        yield master, members
        for member in members:
            member.close()


def test_master_shows_members_and_what_they_publish(run):
    master, _ = run
    until(lambda: [member["operations"] for member in master.status()["members"]] == [5, 5])
    status = master.status()
    assert status["world_size"] == 2 and status["health"] in ("training", "idle")
    first, second = status["members"]
    assert first["name"] == "alpha" and first["published"] == {"loss": 0.2, "step": 4}
    assert second["name"].startswith("<b>") and first["sent_bytes"] > 5 * 4000
    events = master.events()
    assert any("peer 2 joined" in event["text"] for event in events)
    assert master.events(after=events[-1]["number"]) == []
    assert master.samples()[0]["members"] <= 2
    assert "\npccl_members 2\n" in master.metrics()


def test_operation_that_a_member_does_not_call_is_shown(run):
    master, members = run
    values = np.ones(1000, np.float32)
    waiting = threading.Thread(target=lambda: members[0].broadcast(values, root=members[0].peer_id(), tag=7))
    waiting.start()
    operation = until(lambda: master.status()["operations"])[0]
    members[1].broadcast(values, root=members[0].peer_id(), tag=7)
    waiting.join()
    assert [operation[key] for key in ("collective", "tag", "bytes", "missing")] == ["broadcast", 7, 4000, [2]]
    assert [member["peer"] for member in operation["members"]] == [1]


def test_publish_rejects_bad_values(run):
    _, members = run
    with pytest.raises(TypeError, match="loss"):
        members[0].publish(loss="low")
    with pytest.raises(pccl.PCCLError, match="has 200 bytes"):
        members[0].publish(**{"x" * 200: 1})


def test_status_of_a_master_that_does_not_run_is_an_error():
    with pccl.MasterNode("127.0.0.1:0", daemon=True) as master, pytest.raises(pccl.PCCLError, match="not running"):
        master.status()


def test_master_serves_the_page():
    with pccl.MasterNode("127.0.0.1:0", http="127.0.0.1:0", daemon=True) as master:
        master.run()

        def get(path, **headers):
            request = urllib.request.Request(master.url + path, headers=headers)
            with urllib.request.urlopen(request, timeout=10) as answer:
                return answer.read().decode()

        assert "<title>PCCL run</title>" in get("")
        assert json.loads(get("api/v1/status"))["summary"] == "No peer has joined yet."
        assert json.loads(get("api/v1/events?after=x"))["events"] == []
        assert "pccl_members 0" in get("metrics") and "idle" in get("healthz")
        with pytest.raises(urllib.error.HTTPError, match="403"):
            get("api/v1/status", Host="evil.example")
        with urllib.request.urlopen(master.url + "api/v1/stream", timeout=10) as stream:
            assert json.loads(stream.readline().removeprefix(b"data: "))["health"] == "idle"
        with pytest.raises(OSError, match="cannot listen on 127.0.0.1"):
            pccl.MasterNode("127.0.0.1:0", http=master.url.split("/")[2])
    for address in ("0.0.0.0:80", "127.0.0.1", "example.invalid:80"):
        with pytest.raises(ValueError, match=f"http is '{address}'"):
            pccl.MasterNode("127.0.0.1:0", http=address)


def test_page_ends_with_the_last_reference_to_a_daemon_master():
    master = pccl.MasterNode("127.0.0.1:0", http="localhost:0", daemon=True)
    master.run()
    url = master.url
    del master
    with pytest.raises(urllib.error.URLError, match="refused"):
        urllib.request.urlopen(url, timeout=10)


def test_page_is_served_over_ipv6():
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        pytest.skip("no IPv6 on this system")
    with pccl.MasterNode("127.0.0.1:0", http="[::1]:0", daemon=True) as master:
        master.run()
        assert master.url.startswith("http://[::1]:")
        with urllib.request.urlopen(master.url + "healthz", timeout=10) as answer:
            assert "idle" in answer.read().decode()


def status(*arguments, name="pccl-status"):
    return subprocess.run([program(name), *arguments], capture_output=True, text=True, timeout=30, env={**os.environ, "PCCL_MASTER": ""})


def test_program_reads_the_status_with_the_join_string(run):
    master, _ = run
    done = until(lambda: (d := status(master.join_string, "--all")).stdout.count("step 4") == 2 and d)
    assert done.returncode == 0, done.stderr
    assert "alpha" in done.stdout and "\x1b" not in done.stdout, "names cannot control the terminal"
    assert json.loads(status(master.join_string, "--json").stdout)["world_size"] == 2
    events = status(master.join_string, name="pccl-events")
    assert "peer 2 joined" in events.stdout
    assert pccl.read_status(master.join_string)["world_size"] == 2
    until(lambda: len(master.status()["members"]) == 2)  # readers do not join


def test_program_needs_the_secret(run):
    master, _ = run
    wrong = master.join_string[:-4] + "AAAA"
    done = status(wrong)
    assert done.returncode == 3 and "pccl-status: " in done.stderr and done.stdout == ""
