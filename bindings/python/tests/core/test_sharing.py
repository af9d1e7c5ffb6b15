"""The communicators of a process share an I/O thread and a connection to the master."""

import pathlib

import numpy as np
import pytest
from world import admit, all_at_once, free_port, until, world

import pccl
from pccl import Communicator, MasterNode, ReduceOp

ESTABLISHED = "01"


def io_threads():
    return sum(path.read_text() == "pccl-io\n" for path in pathlib.Path("/proc/self/task").glob("*/comm"))


def connections_to(port):
    lines = [line.split() for line in pathlib.Path("/proc/net/tcp").read_text().splitlines()[1:]]
    return sum(state == ESTABLISHED and remote.endswith(f":{port:04X}") for _, _, remote, state, *_ in lines)


def sum_of(members):
    results = [np.ones(100) for _ in members]
    all_at_once(*[lambda c=c, x=x: c.all_reduce(x, x, op=ReduceOp.SUM) for c, x in zip(members, results)])
    return {float(x[0]) for x in results}


@pytest.fixture
def master():
    with MasterNode("127.0.0.1:0") as master:
        master.run()
        yield master


@pytest.mark.parametrize("limit", [1, 2])
def test_communicators_share_threads_and_connections(master, limit, monkeypatch):
    monkeypatch.setenv("PCCL_IO_THREADS", str(limit))
    with world(f"127.0.0.1:{master.port}", 5) as members:
        assert io_threads() == limit
        assert connections_to(master.port) == limit
        assert sum_of(members) == {5}
    until(lambda: io_threads() == 0 and connections_to(master.port) == 0)


def test_end_of_one_communicator_does_not_affect_the_others(master):
    with world(f"127.0.0.1:{master.port}", 4) as members:
        for left in (3, 2):
            members[left].close()
            all_at_once(*[member.update_topology for member in members[:left]])
            assert sum_of(members[:left]) == {left}
        newcomer = Communicator(f"127.0.0.1:{master.port}")
        admit(members[:2], newcomer)
        members[2] = newcomer
        assert connections_to(master.port) == 1
        assert sum_of(members[:3]) == {3}


def test_all_communicators_return_to_a_restarted_master(tmp_path):
    address = f"127.0.0.1:{free_port()}"
    first = MasterNode(address, journal=tmp_path / "journal")
    first.run()
    with world(address, 3) as members:
        first.interrupt()
        first.close()
        with MasterNode(address, journal=tmp_path / "journal") as second:
            second.run()
            assert all_at_once(*[member.are_peers_pending for member in members]) == [False] * 3
            assert sum_of(members) == {3}
            assert connections_to(second.port) == 1


def test_number_of_threads_must_be_valid(monkeypatch):
    for text in ("0", "-1", "two", "1.5", "65"):
        monkeypatch.setenv("PCCL_IO_THREADS", text)
        with pytest.raises(pccl.PCCLError, match="PCCL_IO_THREADS"):
            Communicator("127.0.0.1:1")
