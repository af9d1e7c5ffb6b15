"""The master of a job lives as long as its job, and a failed broadcast changes nothing."""

import datetime
import os
import pathlib
import signal
import socket
import subprocess
import sys

import pytest
from test_job_master import masters, sent_bytes, start
from test_process_groups import KILLED, built, die, dist, in_processes, meet, pccl, torch, total  # noqa: F401
from world import Child, until

RANK = """
import sys, time, torch, torch.distributed as dist, pccl.torch
from pccl import _group_masters
rank, size = map(int, sys.argv[2:])
dist.init_process_group("pccl", store=dist.FileStore(sys.argv[1], -1), rank=rank, world_size=size)
dist.barrier()
print(*[f"{process.pid} {master.split('/')[2].split(':')[-1]}" for _, process, master in _group_masters._started], flush=True)
sys.stdin.read()
"""


def test_master_outlasts_the_signals_to_its_job():
    assert in_processes(2, _signal_the_master) == [0, 0]


def _signal_the_master(rank, store):
    for master in masters():
        for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2):
            os.kill(int(master), number)
    meet(rank, store, "signalled", range(2))
    assert total() == total(group=dist.new_group()) == 2
    assert len(masters()) == (rank == 0)


def is_running(pid):
    try:
        return pathlib.Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    except (FileNotFoundError, ProcessLookupError):
        return False


def in_own_network(test):
    """Other tests must not take or release ports meanwhile."""
    folders = [str(pathlib.Path(__file__).parent), str(pathlib.Path(__file__).parents[1] / "helpers")]
    source = f"import sys; sys.path[:0] = {folders!r}; import test_job_life; test_job_life.{test.__name__}()"
    unshare = ["unshare", "--map-root-user", "--net"]
    command = [*unshare, "sh", "-c", 'ip link set lo up && exec "$0" -c "$1"', sys.executable, source]
    if subprocess.run([*unshare, "true"], capture_output=True).returncode != 0:
        pytest.skip("network namespaces are not permitted here")
    subprocess.run(command, check=True, cwd=pathlib.Path(__file__).parent, timeout=120)


def test_failed_job_releases_its_output_and_its_port(tmp_path, monkeypatch):
    monkeypatch.setenv("STORES", str(tmp_path))
    in_own_network(_restart_beside_a_slow_rank)


def _restart_beside_a_slow_rank():
    def job(name):
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        store = f"{os.environ['STORES']}/{name}"
        ranks = [Child([sys.executable, "-c", RANK, store, rank, 2], **pipes).process for rank in range(2)]
        ranks[1].stdout.readline()
        return ranks, *map(int, ranks[0].stdout.readline().split())

    (starter, slow), old_master, old_port = job("first")
    starter.kill()
    starter.communicate(timeout=20)
    assert is_running(old_master), "the slow rank could still form a new group"
    (starter, also_slow), _, second_port = job("second")
    starter.kill()
    ranks, new_master, new_port = job("third")
    assert old_port == second_port == new_port == 49172
    for rank in (slow, starter, also_slow):
        rank.communicate(timeout=20)
    until(lambda: not is_running(old_master))
    socket.create_connection(("127.0.0.1", new_port)).close()
    for rank in ranks:
        rank.communicate(timeout=20)
    until(lambda: not is_running(new_master))


def test_sends_to_a_lost_rank_fail():
    assert in_processes(2, _send_to_a_stopped_rank) == [0, KILLED]


def _send_to_a_stopped_rank(rank, store):
    if rank == 1:
        store.set("pid", str(os.getpid()))
        signal.pause()
    os.kill(pid := int(store.get("pid")), signal.SIGSTOP)
    until(lambda: pathlib.Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] == "T")
    sends = [dist.isend(torch.ones(256), 1, tag=number // 2) for number in range(50)]
    os.kill(pid, signal.SIGKILL)
    for send in sends:
        with pytest.raises(dist.DistBackendError):
            send.wait()


def test_timeout_of_a_send_belongs_to_its_wait():
    assert in_processes(2, _send_more_than_the_receiver_holds) == [0, 0]


def _send_more_than_the_receiver_holds(rank, store):
    group = dist.new_group(timeout=datetime.timedelta(seconds=60))
    count = 4100
    if rank == 1:
        group._get_backend(torch.device("cpu")).options._timeout = datetime.timedelta(milliseconds=100)
        sends = [dist.isend(torch.tensor([number]), 0, group) for number in range(count)]
        with pytest.raises(dist.DistBackendError, match="Timed out"):
            sends[-1].wait()
        store.set("timed out", "")
        assert all(send.wait(datetime.timedelta(seconds=60)) for send in sends)
        return
    store.wait(["timed out"])
    for number in range(count):
        dist.recv(received := torch.tensor([-1]), 1, group)
        assert received == number
    dist.destroy_process_group()


def test_blocking_send_that_times_out_is_withdrawn_and_ends_the_group():
    assert in_processes(2, _repeat_a_send_after_its_timeout) == [0, 0]


def _repeat_a_send_after_its_timeout(rank, store):
    group = dist.new_group(timeout=datetime.timedelta(seconds=60))
    held = 4096
    if rank == 1:
        assert all(send.wait() for send in [dist.isend(torch.ones(1), 0, group, tag=1) for _ in range(held)])
        other = dist.isend(torch.ones(1), 0, group, tag=2).get_future()
        group._get_backend(torch.device("cpu")).options._timeout = datetime.timedelta(milliseconds=100)
        for error in ("Timed out", "has ended: send has timed out"):
            with pytest.raises(dist.DistBackendError, match=error):
                dist.send(torch.ones(1), 0, group)
        with pytest.raises(RuntimeError, match="withdrawn"):
            other.wait()
        store.set("withdrawn", "")
        store.wait(["not received"])
        return
    store.wait(["withdrawn"])
    with pytest.raises(dist.DistBackendError):
        dist.irecv(torch.zeros(1), 1, group).wait(datetime.timedelta(milliseconds=200))
    store.set("not received", "")


def test_polled_receives_end_with_their_message_or_an_abort():
    assert in_processes(2, _poll_receives) == [0, 0]


def _poll_receives(rank, store):
    if rank == 1:
        store.wait(["polled"])
        dist.send(torch.ones(1), 0, tag=99)
        store.wait(["aborted"])
        return
    receives = [dist.irecv(torch.zeros(1), 1, tag=tag) for tag in range(100)]
    assert not any(receive.is_completed() for receive in receives)
    store.set("polled", "")
    until(receives.pop().is_completed)
    dist.group.WORLD._get_backend(torch.device("cpu")).abort()
    for receive in receives:
        with pytest.raises(dist.DistBackendError, match="pcclAbort"):
            receive.wait()
    store.set("aborted", "")


def test_fork_of_the_first_rank_does_not_keep_the_master():
    source = """
import os, sys
from pccl import _group_masters
_group_masters.host_master()
if os.fork():
    print(_group_masters._started[0][1].pid, flush=True)
    os._exit(0)
sys.stdin.read()
"""
    with subprocess.Popen([sys.executable, "-c", source], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as starter:
        master = int(starter.stdout.readline())
        until(lambda: not is_running(master))


def test_sends_to_a_rank_that_has_left_in_order_succeed():
    assert in_processes(2, _receive_and_leave) == [0, 0]


def _receive_and_leave(rank, store):
    call = dist.irecv if rank else dist.isend
    for work in [call(torch.ones(256), 1 - rank) for _ in range(2000)]:
        work.wait()
    dist.destroy_process_group()


def test_failed_broadcast_leaves_the_tensor_unchanged():
    assert in_processes(3, _lose_the_root, size=0) == [0, KILLED, 0]


def die_in_broadcast(values):
    before = sent_bytes()
    dist.broadcast(values, 1, async_op=True)
    until(lambda: sent_bytes() - before > values.nbytes // 8, every_s=0)
    die()


def _lose_the_root(rank, store):
    """The root changes its values for each call, so a mixture of two calls would show. It is lost in the middle of one."""
    os.environ["PCCL_LOCAL_LINKS"] = "tcp"
    start(rank, store, 3)
    values = torch.zeros(1 << 24)
    for call in range(1, 1000):
        if rank == 1:
            values.fill_(call)
            if call == 3:
                die_in_broadcast(values)
        try:
            dist.broadcast(values, 1)
        except dist.DistBackendError:
            assert values.min() == values.max() == call - 1
            return
    raise AssertionError("no call has failed")
