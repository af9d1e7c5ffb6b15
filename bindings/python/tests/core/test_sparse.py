"""Tests of the sparse all-reduce, between peers in this process."""

import numpy as np
import pytest
from world import world

import pccl
from pccl import Result, SparseMerge, SparseValues


@pytest.fixture
def three(master):
    with world(master, 3) as members:
        yield members


def together(peers, call):
    """Launches call(i) at every peer, and returns the results of all."""
    results = [handle.wait(timeout=30) for handle in [call(i) for i in range(len(peers))]]
    assert all(ok for ok, _, _ in results), results
    return [info for _, _, info in results]


def test_largest_elements_are_merged(three):
    random = np.random.default_rng(1)
    sends = [random.standard_normal(9000).astype(np.float32) for _ in three]
    inputs = [send.copy() for send in sends]
    recvs = [np.full(9000, np.nan, np.float32) for _ in three]
    together(three, lambda i: three[i].sparse_all_reduce_async(sends[i], recvs[i], keep=10, residual=sends[i], values="float", merge="sum"))
    assert all(np.array_equal(recv, recvs[0]) for recv in recvs)
    sent = [whole - rest for whole, rest in zip(inputs, sends)]
    assert all(np.count_nonzero(one) == 30 for one in sent)
    np.testing.assert_allclose(recvs[0], sum(sent), rtol=1e-6)


@pytest.mark.parametrize("values", SparseValues)
def test_listed_elements_are_merged(three, values):
    torch = pytest.importorskip("torch")
    recvs = [torch.empty(5000) for _ in three]
    positions = [torch.tensor([i, 4999]) for i in range(3)]
    sends = [torch.tensor([1.0, 2.0]) for _ in three]
    info = together(three, lambda i: three[i].sparse_all_reduce_async(
        sends[i], recvs[i], positions=positions[i], values=values, merge=SparseMerge.MEAN_OF_SENDERS, tag=3))
    assert all(torch.equal(recv, recvs[0]) for recv in recvs)
    assert recvs[0].nonzero().flatten().tolist() == [0, 1, 2, 4999]
    torch.testing.assert_close(recvs[0][[0, 1, 2, 4999]], torch.tensor([1.0, 1.0, 1.0, 2.0]), rtol=0.01, atol=0)
    assert info[0].local_world_size == 3 and 0 < info[0].tx_bytes < 1000


def test_a_peer_can_send_nothing(three):
    recvs = [np.empty(100, np.float32) for _ in three]
    send = np.ones(100, np.float32)
    together(three, lambda i: three[i].sparse_all_reduce_async(send if i == 1 else None, recvs[i], keep=100, values="float", merge="sum"))
    assert all(np.array_equal(recv, send) for recv in recvs)


def test_invalid_arguments_are_refused(three):
    floats, recv = np.ones(10, np.float32), np.ones(10, np.float32)
    call = three[0].sparse_all_reduce
    for error, send, more in [
        (TypeError, np.ones(10), {}), (ValueError, floats[:9], {}), (ValueError, floats, {"keep": 0}), (ValueError, floats, {"keep": 4097}),
        (ValueError, floats, {"values": "three_bits"}), (TypeError, floats, {"positions": np.ones(10, np.float32)}),
        (ValueError, floats, {"positions": np.arange(9)}), (ValueError, floats, {"residual": np.ones(9, np.float32)}),
        (ValueError, None, {"positions": np.arange(9)}),
    ]:
        with pytest.raises(error, match="^invalid argument: "):
            call(send, recv, **more)
    for positions, text in [([1, 1], "Sort the positions"), ([3, 2], "Sort the positions"), ([2, 10], "has 10 elements")]:
        with pytest.raises(pccl.PCCLError, match=text) as refused:
            call(floats[:2], recv, positions=np.array(positions))
        assert refused.value.result == Result.INVALID_ARGUMENT
