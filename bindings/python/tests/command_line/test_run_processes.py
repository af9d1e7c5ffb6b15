"""A program behaves under pccl-run as it does alone, and leaves nothing behind. The notices of clouds need no script."""

import http.server
import os
import pathlib
import signal
import subprocess
import sys
import threading

import pytest
import test_run
from test_run import PEER, Metadata, start, texts
from world import program, until

master = test_run.master
HELLO = pathlib.Path(__file__).resolve().parents[4] / "examples/hello/train.py"


def test_program_inherits_no_ignored_or_blocked_signal(master):
    command = ["grep", "-E", "^Sig(Ign|Blk)", "/proc/self/status"]
    foreground = {"preexec_fn": lambda: signal.signal(signal.SIGINT, signal.SIG_DFL)}  # a script's & ignores it
    under_pccl_run = start(master, *command, **foreground).communicate(timeout=30)[0]
    assert under_pccl_run == subprocess.check_output(command, text=True, **foreground)


def test_signals_of_schedulers_reach_the_program(master):
    process = start(master, "sh", "-c", "trap 'echo warned' USR1; echo ready; while true; do sleep 0.05; done")
    assert process.stdout.readline() == "ready\n"
    process.send_signal(signal.SIGUSR1)
    assert process.stdout.readline() == "warned\n"
    process.send_signal(signal.SIGUSR2)
    assert process.communicate(timeout=30)[0] == "", "the program is not started again"
    assert process.returncode == 128 + signal.SIGUSR2


def test_unusable_temporary_folder_is_replaced(master):
    process = start(master, "sh", "-c", "touch $PCCL_LEAVE_FILE", env={**os.environ, "TMPDIR": "/proc"})
    process.communicate(timeout=30)
    assert process.returncode == 0


def test_launcher_of_the_package_passes_no_ignored_signal_on():
    command = ["grep", "^SigIgn", "/proc/self/status"]
    code = f"import os, pccl._programs as p; run = os.execv; os.execv = lambda *_: run('/bin/grep', {command}); p.main()"
    assert subprocess.check_output([sys.executable, "-c", code]) == subprocess.check_output(command)


@pytest.mark.parametrize("how", ["fork", "spawn"])
def test_peer_ends_its_daemon_processes(master, tmp_path, how):
    (tmp_path / "train.py").write_text(f"""
import multiprocessing, time, pccl
def helper(ready):
    own = pccl.Communicator() if "{how}" == "spawn" else None
    ready.set()
    time.sleep(300)
if __name__ == "__main__":
    communicator, context = pccl.Communicator(), multiprocessing.get_context("{how}")
    communicator.connect()
    context.Process(target=helper, args=(ready := context.Event(),), daemon=True).start()
    ready.wait()
    raise SystemExit(7)
""")
    process = start(master, "--failures", 1, sys.executable, tmp_path / "train.py")
    process.communicate(timeout=60)
    assert process.returncode == 7


@pytest.mark.parametrize("ending", ["sleep 300", "exit 0"])
def test_no_orphan_stays_a_member(master, tmp_path, ending):
    stubborn = (
        "import signal, time, pccl; signal.signal(15, signal.SIG_IGN); c = pccl.Communicator(); c.connect(); time.sleep(300)"
    )
    script = f"setsid {sys.executable} -c '{stubborn}' & until test -e {tmp_path}/go; do sleep 0.05; done; {ending}"
    process = start(master, "--grace", "300ms", "sh", "-c", script)
    until(lambda: master.status()["world_size"] == 1)
    (tmp_path / "go").touch()
    if ending != "exit 0":
        process.terminate()
    process.communicate(timeout=30)  # the orphan would keep the pipes open
    until(lambda: master.status()["world_size"] == 0)


def test_peer_of_a_script_leaves_when_all_get_sigterm(master, tmp_path):
    (tmp_path / "peer.py").write_text(PEER)
    process = start(master, "sh", "-c", f"{sys.executable} {tmp_path}/peer.py; true", start_new_session=True)
    until(lambda: master.status()["world_size"] == 1)
    os.killpg(process.pid, signal.SIGTERM)
    assert process.communicate(timeout=30)[0].split() == ["joined", "left"] and process.returncode == 75


def test_peer_of_a_script_leaves_when_pccl_run_is_killed(master, tmp_path):
    (tmp_path / "peer.py").write_text(PEER)
    process = start(master, "sh", "-c", f"{sys.executable} {tmp_path}/peer.py; true", env={"TMPDIR": str(tmp_path)})
    until(lambda: master.status()["world_size"] == 1)
    process.kill()
    assert process.communicate(timeout=30)[0].split() == ["joined", "left"]


def test_trainer_of_the_readme_ends_well_when_it_must_leave(master):
    peers = [start(master, sys.executable, HELLO, master.join_string, 10**6) for _ in range(2)]
    assert "2 peers" in peers[0].stdout.readline()
    peers[0].terminate()
    _, errors = peers[0].communicate(timeout=60)
    peers[1].kill()
    peers[1].communicate()
    assert peers[0].returncode == 75, errors


def test_list_of_processes_shows_no_join_string(master):
    process = start(master, "--master", master.join_string, "sh", "-c", "echo $PCCL_MASTER; read line", stdin=subprocess.PIPE)
    assert process.stdout.readline().strip() == master.join_string
    assert master.join_string[-22:] not in pathlib.Path(f"/proc/{process.pid}/cmdline").read_text()
    process.communicate("\n", timeout=30)


def test_notice_that_cannot_run_is_refused(master, tmp_path):
    process = start(master, "--notice", tmp_path / "absent", "sleep", 5)
    _, errors = process.communicate(timeout=30)
    assert "pccl-run: --notice: the shell cannot run" in errors


class Counted(Metadata):
    asked = 0

    def do_GET(self):
        super().do_GET()
        Counted.asked += 1


@pytest.mark.parametrize("cloud", ["aws", "azure", "gcp"])
def test_notice_of_a_cloud(master, monkeypatch, cloud):
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Counted) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        monkeypatch.setattr(Metadata, "announced", cloud == "azure")
        monkeypatch.setattr(Metadata, "evicted", "set_12")
        variables = {"METADATA_URL": f"http://127.0.0.1:{server.server_port}", "http_proxy": "http://127.0.0.1:1", "no_proxy": ""}
        process = start(master, "--notice", cloud, "--notice-every", "50ms", sys.executable, "-c", PEER, env=variables)
        until(lambda: master.status()["world_size"] == 1)
        asked = Counted.asked
        until(lambda: Counted.asked > asked + 4)
        assert texts(master) == []
        monkeypatch.setattr(Metadata, "announced", True)
        monkeypatch.setattr(Metadata, "evicted", "set_1")
        test_run.peer_ends_by_itself(process, master, "this machine will go away")
        server.shutdown()


def test_silent_metadata_service_is_reported_once(master):
    process = start(master, "--notice", "gcp", "--notice-every", "50ms", "sleep", 2, env={"METADATA_URL": "http://127.0.0.1:1"})
    assert process.communicate(timeout=30)[1].count("the metadata service of gcp") == 1 and process.returncode == 0


def test_perf_does_not_join_a_run_of_trainers(master):
    process = start(master, sys.executable, "-c", PEER)
    until(lambda: any(member["version"] for member in master.status()["members"]))
    command = [program("pccl-perf"), "--peers", "2", "--master", master.join_string]
    done = subprocess.run(command, capture_output=True, text=True, timeout=30, check=False)
    process.terminate()
    process.communicate(timeout=30)
    assert done.returncode != 0 and "its own master" in done.stderr
    assert [event["kind"] for event in master.events()].count("joined") == 1
