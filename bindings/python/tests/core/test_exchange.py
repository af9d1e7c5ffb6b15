"""Tests of messages between peers, and of graphs of neighbours."""

import gc
import signal
import threading
import time
import uuid
import weakref

import numpy as np
import pytest
import torch
from world import admit, all_at_once, finish, script, until, world

import pccl
from pccl import GraphKind, Result


@pytest.fixture
def pair(master):
    with world(master, 2) as members:
        yield members


def test_peers_have_ids_and_list_one_another(pair):
    ranks = [member.peer_id() for member in pair]
    assert all(isinstance(rank, uuid.UUID) for rank in ranks) and ranks[0] != ranks[1]
    for member in pair:
        until(lambda m=member: m.members() == ranks)


@pytest.mark.parametrize(
    "data",
    [b"", b"seven", bytearray(range(200)), np.arange(100_000, dtype=np.float32), torch.arange(6, dtype=torch.bfloat16).reshape(2, 3)],
    ids=lambda data: f"{type(data).__name__}-{len(data)}",
)
def test_message_arrives_as_it_was_sent(pair, data):
    a, b = pair
    post = a.post(b.peer_id(), data, tag=3)
    message = b.receive(3, timeout=20)
    assert post.wait() and post.wait(0) and post.message == ""
    assert (message.sender, message.tag) == (a.peer_id(), 3)
    assert isinstance(message.data, bytearray)
    wanted = data.view(torch.int16).numpy().tobytes() if isinstance(data, torch.Tensor) else bytes(data)
    assert message.data == wanted


def test_failure_of_a_dropped_send_fails_the_next_one(pair):
    a, b = pair
    b.set_mailbox(1000, 1)
    a.send(b.peer_id(), b"first")
    a.send_async(b.peer_id(), b"overdue", timeout=0)
    # Each further call collects the outcomes of dropped handles, and this one fails in the same tick or later.
    assert not a.post(b.peer_id(), b"", timeout=0).wait()
    assert not a.post(b.peer_id(), b"", timeout=0).wait()
    assert b.recv().data == b"first"
    with pytest.raises(pccl.PCCLError, match="an earlier one with its tag has failed"):
        a.send(b.peer_id(), b"behind the gap")
    a.send(b.peer_id(), b"again")
    assert b.recv().data == b"again"


def test_messages_of_a_tag_arrive_in_order(pair):
    a, b = pair
    sizes = [1, 70_000, 0, 3_000_000, 5]
    posts = [a.post(b.peer_id(), bytes([i]) * size, tag=1) for i, size in enumerate(sizes)]
    messages = [b.receive(1, timeout=20) for _ in sizes]
    assert [message.data for message in messages] == [bytes([i]) * size for i, size in enumerate(sizes)]
    assert all(one.sequence < next.sequence for one, next in zip(messages, messages[1:]))
    assert all(post.wait() for post in posts)


def test_receive_returns_none_without_a_message(pair):
    assert pair[0].receive(timeout=0) is None
    assert pair[0].receive(5, timeout=0.05) is None
    pair[1].post(pair[0].peer_id(), b"other", tag=6).wait()
    assert pair[0].receive(5, timeout=0.05) is None
    assert pair[0].receive(6, timeout=0).data == b"other"


def test_message_to_a_full_mailbox_is_not_delivered(pair):
    a, b = pair
    b.set_mailbox(1000, 1)
    assert a.post(b.peer_id(), b"first").wait()
    refused = a.post(b.peer_id(), b"second", timeout=0.2)
    with pytest.raises(pccl.PCCLTimeoutError, match="Wait again"):
        refused.wait(0.01)
    assert "on its way" in repr(refused)
    assert refused.wait() is False
    assert refused.message and "RANK_CONNECTION_FAILED" in repr(refused)
    assert b.receive(timeout=20).data == b"first"
    assert b.receive(timeout=0.1) is None
    large = a.post(b.peer_id(), bytes(2000))
    with pytest.raises(pccl.PCCLError) as caught:
        large.wait()
    assert caught.value.result is Result.INVALID_ARGUMENT


def test_recv_takes_a_message_that_is_larger_than_the_mailbox(pair):
    a, b = pair
    b.set_mailbox(1000, 1)
    data = bytes(range(256)) * 4000
    for timeout in (None, 20):
        sent = a.send_async(b.peer_id(), data)
        assert b.recv(timeout=timeout).data == data and sent.wait()


def test_message_to_a_lost_peer_is_not_delivered(pair):
    a, b = pair
    b.set_mailbox(100_000, 1)
    name = b.peer_id()
    assert a.post(name, b"first").wait()
    second = a.post(name, bytes(50_000))  # too large to be sent with its offer: it is not sent until there is room
    b.close()
    assert second.wait(30) is False
    until(lambda: a.members() == [a.peer_id()])
    with pytest.raises(pccl.PCCLError) as caught:
        a.post(name, b"third")
    assert caught.value.result is Result.INVALID_ARGUMENT


def test_posted_data_is_kept_until_it_has_arrived(pair):
    a, b = pair
    b.set_mailbox(8_000_000, 1)
    assert a.post(b.peer_id(), b"first").wait()
    data = np.full(1_000_000, 7, np.float64)
    gone = weakref.ref(data)
    a.post(b.peer_id(), data)
    del data
    gc.collect()
    assert gone() is not None, "the data was freed before it had arrived"
    assert b.receive(timeout=20).data == b"first"
    assert np.all(np.frombuffer(b.receive(timeout=20).data) == 7)

    def forgotten():
        a.post(b.peer_id(), b"").wait()
        b.receive(timeout=20)
        return gone() is None

    until(forgotten)


def test_several_threads_can_wait_for_one_post(pair):
    a, b = pair
    b.set_mailbox(100, 1)
    assert a.post(b.peer_id(), b"first").wait()
    second = a.post(b.peer_id(), b"second")
    threading.Timer(0.2, lambda: b.receive(timeout=20)).start()
    assert all_at_once(*[second.wait] * 4) == [True] * 4


@pytest.mark.timed  # No event shows that a call has begun to wait.
def test_abort_and_close_end_blocked_calls(pair):
    a, b = pair
    threading.Timer(0.1, a.abort).start()
    with pytest.raises(pccl.PCCLError) as caught:
        a.receive()
    assert caught.value.result is Result.RANK_CONNECTION_LOST
    b.set_mailbox(10, 1)
    assert a.post(b.peer_id(), b"first").wait()
    second = a.post(b.peer_id(), b"second")
    threading.Timer(0.1, a.close).start()
    with pytest.raises(pccl.PCCLError):
        second.wait()
    with pytest.raises(pccl.PCCLError, match="closed"):
        a.receive()
    with pytest.raises(pccl.PCCLError, match="closed"):
        a.peer_id()


def test_ctrl_c_ends_a_receive(master):
    process = script(
        """
        import sys, pccl
        a = pccl.Communicator(sys.argv[1])
        a.connect()
        print("waiting")
        try:
            a.receive()
        except KeyboardInterrupt:
            print("interrupted")
        print(a.receive(timeout=0))
        """,
        master,
    )
    assert process.stdout.readline() == "waiting\n"
    time.sleep(0.2)
    process.send_signal(signal.SIGINT)
    assert finish(process)[0].split() == ["interrupted", "None"]


def test_graph_gives_neighbours_and_is_repaired(master):
    with world(master, 4) as members:
        assert members[0].neighbours() == []
        for member in members:
            member.set_neighbour_graph("ring")
        ranks = [member.peer_id() for member in members]
        for i, member in enumerate(members):
            until(lambda m=member, i=i: set(m.neighbours()) == {ranks[i - 1], ranks[(i + 1) % 4]})
        with pytest.raises(pccl.PCCLError) as caught:
            members[1].set_neighbour_graph(GraphKind.RANDOM_REGULAR, 2)
        assert caught.value.result is Result.INVALID_USAGE
        members[3].close()
        until(lambda: set(members[0].neighbours()) == {ranks[1], ranks[2]})
        all_at_once(*[member.update_topology for member in members[:3]])
        with pccl.Communicator(master) as newcomer:
            admit(members[:3], newcomer)
            until(lambda: len(newcomer.neighbours()) == 2)


@pytest.mark.parametrize(
    ("call", "error"),
    [
        (lambda a: a.post(b"16 bytes, but no", b""), TypeError),
        (lambda a: a.post(a.peer_id(), b"to itself"), pccl.PCCLError),
        (lambda a: a.post(uuid.uuid4(), b"to nobody"), pccl.PCCLError),
        (lambda a: a.post(uuid.uuid4(), "text"), TypeError),
        (lambda a: a.post(uuid.uuid4(), b"", timeout=-1), ValueError),
        (lambda a: a.receive(-1), ValueError),
        (lambda a: a.receive(timeout=-1), ValueError),
        (lambda a: a.set_mailbox(0), pccl.PCCLError),
        (lambda a: a.set_neighbour_graph("star"), ValueError),
        (lambda a: a.set_neighbour_graph("random_regular", 1), pccl.PCCLError),
        (lambda a: a.set_neighbour_graph("ring", 3), pccl.PCCLError),
    ],
)
def test_invalid_messages_and_graphs_are_refused(master, call, error):
    with pccl.Communicator(master) as a:
        a.connect()
        with pytest.raises(error):
            call(a)


def test_peer_has_no_id_before_it_is_connected(master):
    with pccl.Communicator(master) as a:
        for call in (a.peer_id, a.members, a.neighbours):
            with pytest.raises(pccl.PCCLError) as caught:
                call()
            assert caught.value.result is Result.INVALID_USAGE
