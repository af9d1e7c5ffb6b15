"""Tests of pccl-run, which starts a program as a peer and lets it leave in time, and of the notices of cloud providers."""

import http.server
import os
import pathlib
import signal
import subprocess
import threading

import pytest
from world import program, until

import pccl

# Joins and averages until it is asked to leave.
PEER = """
import numpy as np, pccl
with pccl.Communicator() as communicator:
    communicator.connect()
    print("joined", flush=True)
    while not communicator.leave_requested:
        communicator.are_peers_pending()
    communicator.disconnect()
    print("left", flush=True)
"""


@pytest.fixture
def master():
    with pccl.MasterNode("127.0.0.1:0") as node:
        node.run()
        yield node


def start(master, *arguments, **options):
    environment = {**os.environ, "PCCL_MASTER": master.join_string, **options.pop("env", {})}
    return subprocess.Popen([program("pccl-run"), *map(str, arguments)], env=environment, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, **options)


def texts(master):
    return [event["text"] for event in master.events() if event["kind"] == "remark"]


def test_failing_program_is_started_again_until_it_succeeds(master, tmp_path):
    counter = tmp_path / "starts"
    script = f"echo x >> {counter}; test $(wc -l < {counter}) -ge 3"
    process = start(master, "--delay", "10ms", "sh", "-c", script)
    _, err = process.communicate(timeout=30)
    assert process.returncode == 0 and counter.read_text() == "x\n" * 3
    lines = [line.removeprefix("pccl-run: ") for line in err.splitlines()]
    assert [line.split(" after ")[0] for line in lines] == ["sh exited with status 1"] * 2
    assert lines[0].endswith("starts again in 10ms") and lines[1].endswith("starts again in 20ms")
    assert texts(master) == [f"127.0.0.1: {line}" for line in lines]


@pytest.mark.parametrize(
    ("command", "status", "starts"),
    [(["sh", "-c", "exit 3"], 3, 2), (["sh", "-c", "kill -9 $$"], 137, 2), (["no-such-program"], 127, 1), ([], 64, 0), (["--wrong", "true"], 64, 0)])
def test_exit_status_is_that_of_the_program(master, command, status, starts):
    process = start(master, "--delay", "10ms", "--failures", 2, *command)
    _, err = process.communicate(timeout=30)
    assert process.returncode == status and len(texts(master)) == starts, err
    assert "not started again" in err or starts == 0


def peer_ends_by_itself(process, master, cause):
    """Waits until the peer has left. It must not have been killed."""
    out, err = process.communicate(timeout=30)
    assert process.returncode == 75 and out.split() == ["joined", "left"], err
    assert [text.partition(": ")[2].split(" after ")[0] for text in texts(master)][-1].startswith("python")
    assert cause in texts(master)[-2] and texts(master)[-1].partition("exited with status ")[2].split(",")[0] in ("0", "75")
    assert any(event["kind"] == "left" for event in master.events()) and not any(event["kind"] == "lost" for event in master.events())


def test_sigterm_lets_the_peer_leave(master):
    import sys

    process = start(master, sys.executable, "-c", PEER, start_new_session=True)
    until(lambda: master.status()["world_size"] == 1)
    os.killpg(process.pid, signal.SIGTERM)  # as systemd and Slurm do
    peer_ends_by_itself(process, master, "SIGTERM")


def test_notice_lets_the_peer_leave(master, tmp_path):
    import sys

    notice = tmp_path / "notice"
    process = start(master, "--notice", f"test -e {notice}", "--notice-every", "100ms", sys.executable, "-c", PEER)
    until(lambda: master.status()["world_size"] == 1)
    notice.touch()
    peer_ends_by_itself(process, master, "this machine will go away")


def test_program_that_does_not_leave_is_ended(master):
    process = start(master, "--grace", "300ms", "sleep", 60)
    until(lambda: pathlib.Path(f"/proc/{process.pid}/task/{process.pid}/children").read_text())
    process.send_signal(signal.SIGTERM)
    process.communicate(timeout=20)
    assert process.returncode == 75
    assert "killed by signal 9" in texts(master)[-1]


class Metadata(http.server.BaseHTTPRequestHandler):
    """The metadata services of three providers. `announced`: the machine is about to go away."""

    announced = False
    evicted = "set_1"  # on Azure; this machine is set_1

    def answer(self, text, status=200):
        self.send_response(status)
        self.end_headers()
        self.wfile.write(text.encode())

    def do_PUT(self):
        self.answer("a-token")

    def do_GET(self):
        if self.path == "/latest/meta-data/spot/instance-action" and self.headers["X-aws-ec2-metadata-token"] == "a-token":
            return self.answer('{"action": "terminate"}', 200 if self.announced else 404)
        if self.path == "/computeMetadata/v1/instance/preempted" and self.headers["Metadata-Flavor"] == "Google":
            return self.answer("TRUE" if self.announced else "FALSE")
        if self.path.startswith("/metadata/scheduledevents?") and self.headers["Metadata"] == "true":
            events = ['{"EventType": "Reboot", "Resources": ["set_1"]}']
            events += ['{"EventType": "Preempt", "Resources": ["set_0", "%s"]}' % self.evicted] if self.announced else []
            return self.answer('{"Events": [%s]}' % ",\n".join(events))
        if self.path.startswith("/metadata/instance/compute/name?") and self.headers["Metadata"] == "true":
            return self.answer("set_1")
        return self.answer("", 400)

    def log_message(self, *_):
        pass


@pytest.mark.parametrize("provider", ["aws", "azure", "gcp"])
def test_notices_of_providers(provider, monkeypatch):
    script = pathlib.Path(__file__).resolve().parents[4] / "tools/notices" / provider
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Metadata) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        environment = {**os.environ, "METADATA_URL": f"http://127.0.0.1:{server.server_port}", "http_proxy": "http://127.0.0.1:1", "no_proxy": ""}
        for announced in (False, True):
            monkeypatch.setattr(Metadata, "announced", announced)
            assert (subprocess.run([script], env=environment, check=False).returncode == 0) == announced
        monkeypatch.setattr(Metadata, "evicted", "set_12")
        assert (subprocess.run([script], env=environment, check=False).returncode == 0) == (provider != "azure")
        server.shutdown()
    assert subprocess.run([script], env=environment, check=False, stderr=subprocess.DEVNULL).returncode != 0, "no service answers"


def test_report_event_is_checked_and_limited(master):
    for bad in ("", "x" * 4097):
        with pytest.raises(pccl.PCCLError, match="text"):
            pccl.report_event(bad, master.join_string)
    with pytest.raises(TypeError, match="event"):
        pccl.report_event(3, master.join_string)
    with pytest.raises(pccl.PCCLError, match="120 reported events in a minute"):
        for number in range(121):
            pccl.report_event(f"<b>event</b> {number}", master.join_string)
    assert texts(master)[0] == "127.0.0.1: <b>event</b> 0" and len(texts(master)) == 120
