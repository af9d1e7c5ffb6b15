"""Tests of broadcast, reduce and barrier between peers in this process."""

import threading
import uuid

import numpy as np
import pytest
from world import all_at_once, world

import pccl
from pccl import ReduceOp, Result


@pytest.fixture
def three(master):
    with world(master, 3) as members:
        yield members


def test_every_peer_gets_the_tensor_of_the_root(three):
    arrays = [np.full(5000, i, np.float32) for i in range(3)]
    root = three[1].peer_id()
    infos = all_at_once(*[lambda m=m, a=a: m.broadcast(a, root) for m, a in zip(three, arrays)])
    assert all((a == 1).all() for a in arrays) and {info.local_world_size for info in infos} == {3}
    handles = [m.broadcast_async(a, three[2].peer_id(), tag=4) for m, a in zip(three, arrays)]
    assert all(handle.wait()[0] for handle in handles)


def test_root_gets_the_sum(three):
    arrays = [np.full(5000, i + 1, np.float32) for i in range(3)]
    root, result = three[0].peer_id(), np.empty(5000, np.float32)
    all_at_once(*[lambda i=i: three[i].reduce(arrays[i], result if i == 0 else None, root, op=ReduceOp.SUM) for i in range(3)])
    assert (result == 6).all() and [a[0] for a in arrays] == [1, 2, 3]
    handles = [three[i].reduce_async(arrays[i], arrays[i] if i == 0 else None, root, op=ReduceOp.MAX) for i in range(3)]
    assert all(handle.wait()[0] for handle in handles) and [a[0] for a in arrays] == [3, 2, 3]


def test_barrier_waits_for_all(three):
    came = []

    def come(member):
        came.append(member)
        member.barrier(7)
        return len(came)

    assert all_at_once(*[lambda m=m: come(m) for m in three]) == [3, 3, 3]


def test_barrier_has_a_timeout(three):
    with pytest.raises(pccl.PCCLTimeoutError):
        three[0].barrier(timeout=0.2)
    others = [threading.Thread(target=lambda m=m: _barrier_again(m)) for m in three]
    for other in others:
        other.start()
    for other in others:
        other.join()


def _barrier_again(member):
    while True:
        try:
            return member.barrier()
        except pccl.PCCLError as error:
            assert error.result is Result.RANK_CONNECTION_LOST


def test_invalid_root_is_refused(three):
    with pytest.raises(pccl.PCCLError) as caught:
        three[0].broadcast(np.ones(3), uuid.UUID(int=5))
    assert caught.value.result is Result.INVALID_ARGUMENT
    with pytest.raises(TypeError, match="root"):
        three[0].broadcast(np.ones(3), 1)
