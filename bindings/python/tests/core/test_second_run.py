"""One communicator joins the runs of two masters in turn. Both number their peers and views from 1."""

import contextlib
import socket
import threading
import time

import numpy as np
import pccl
import pytest
from world import all_at_once


def pump(source, sink, delay_s):
    with contextlib.suppress(OSError), source:
        while data := source.recv(65536):
            time.sleep(delay_s)
            sink.sendall(data)
        sink.shutdown(socket.SHUT_RDWR)


def forward(listener, port, up_s, down_s):
    near, far = listener.accept()[0], socket.create_connection(("127.0.0.1", port))
    threading.Thread(target=pump, args=(near, far, up_s), daemon=True).start()
    pump(far, near, down_s)


def sums(member, newcomer):
    def total(peer):
        if peer is newcomer:
            peer.connect(timeout=30)
        while peer.get_attribute(pccl.Attribute.GLOBAL_WORLD_SIZE) < 2:
            peer.update_topology()
        values = np.ones(1, np.float32)
        peer.all_reduce(values, values, op=pccl.ReduceOp.SUM, timeout=15)
        return values[0]

    return all_at_once(lambda: total(member), lambda: total(newcomer))


@pytest.fixture
def door(monkeypatch):
    monkeypatch.setenv("PCCL_INSECURE", "1")
    with socket.create_server(("127.0.0.1", 0)) as listener:
        yield listener


@pytest.fixture
def newcomer(door):
    with pccl.Communicator(f"127.0.0.1:{door.getsockname()[1]}") as peer:
        yield peer


@contextlib.contextmanager
def new_run(door, newcomer, up_s=0, down_s=0):
    """Yields the other member. The newcomer's messages to and from the master have these delays."""
    with pccl.MasterNode("127.0.0.1:0") as master, pccl.Communicator(f"127.0.0.1:{master.port}") as member:
        master.run()
        member.connect()
        threading.Thread(target=forward, args=(door, master.port, up_s, down_s), daemon=True).start()
        assert sums(member, newcomer) == [2, 2]
        yield member
    with pytest.raises(pccl.PCCLError):
        while True:
            newcomer.update_topology()


@pytest.mark.parametrize("leaves", [True, False])
def test_frames_can_overtake_the_first_view(door, newcomer, leaves):
    for _ in range(2):
        with new_run(door, newcomer, down_s=0.2):
            if leaves:
                newcomer.disconnect()


def test_message_during_the_leave_hides_no_later_one(door, newcomer):
    for _ in range(2):
        with new_run(door, newcomer, up_s=0.2) as member:
            member.post(newcomer.peer_id(), b"first")
            assert newcomer.receive(timeout=10).data == b"first"
            late = threading.Timer(0.05, member.post, (newcomer.peer_id(), b"late"))
            late.start()
            newcomer.disconnect()
            late.join()


def test_order_of_members_ends_with_the_membership(door, newcomer):
    def gather(peer, value):
        shard, whole = peer.shard(1024), np.zeros(1024, np.float32)
        peer.all_gather(np.full(shard.elements, value, np.float32), whole, shard, timeout=15)
        return whole[0], whole[-1]

    with new_run(door, newcomer):
        newcomer._communicator.set_member_order([peer.bytes for peer in reversed(newcomer.members())])
    with new_run(door, newcomer) as member:
        assert all_at_once(lambda: gather(member, 1), lambda: gather(newcomer, 2)) == [(1, 2), (1, 2)]


def test_residual_stays_out_of_another_run(door, newcomer):
    def largest_sum(peer, scale):
        values = scale * np.random.default_rng(0).random(65536, np.float32)
        rounding = pccl.QuantizationOptions(pccl.DataType.UINT8, pccl.QuantizationAlgorithm.MIN_MAX)
        peer.all_reduce(values, values, op=pccl.ReduceOp.SUM, quantization_options=rounding, error_feedback=True, timeout=15)
        return abs(values).max()

    with new_run(door, newcomer) as member:
        all_at_once(lambda: largest_sum(member, 1000), lambda: largest_sum(newcomer, 1000))
    with new_run(door, newcomer) as member:
        assert all_at_once(lambda: largest_sum(member, 0), lambda: largest_sum(newcomer, 0)) == [0, 0]
