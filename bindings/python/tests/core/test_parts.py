"""Tests of gather, scatter, all-to-all, and of messages between two peers, between peers in this process."""

import ml_dtypes
import numpy as np
import pytest
from world import all_at_once, world

import pccl
from pccl import ReduceOp, Result


@pytest.fixture
def three(master):
    with world(master, 3) as members:
        yield members


def test_root_gathers_and_scatters_equal_parts_in_the_order_of_members(three):
    order = three[0].members()
    root = three[1].peer_id()
    whole = np.zeros((3, 5), np.int32)
    parts = [np.full(5, order.index(m.peer_id()), np.int32) for m in three]
    all_at_once(*[lambda i=i: three[i].gather(parts[i], whole if i == 1 else None, root) for i in range(3)])
    assert whole.tolist() == [[0] * 5, [1] * 5, [2] * 5]
    back = [np.zeros(5, np.int32) for _ in three]
    handles = [three[i].scatter_async(whole if i == 1 else None, back[i], root, tag=3) for i in range(3)]
    assert all(handle.wait()[0] for handle in handles)
    assert all((a == b).all() for a, b in zip(parts, back))


def test_all_to_all_with_counts(three):
    ids = [m.peer_id() for m in three]
    counts = [[1, 2, 3], [0, 5, 1], [4, 0, 2]]  # from, to
    results = [np.full(sum(counts[s][r] for s in range(3)), -1.0, np.float32) for r in range(3)]

    def call(i):
        data = np.concatenate([np.full(counts[i][r], 10 * i + r, np.float32) for r in range(3)])
        three[i].all_to_all(
            data, results[i], send_counts=dict(zip(ids, counts[i])), recv_counts={ids[s]: counts[s][i] for s in range(3)}
        )

    all_at_once(*[lambda i=i: call(i) for i in range(3)])
    for r in range(3):
        assert results[r].tolist() == [10 * s + r for s in range(3) for _ in range(counts[s][r])]


def test_sizes_that_differ_are_explained(three):
    with pytest.raises(ValueError, match="cannot share equally"):
        three[0].all_to_all(np.zeros(4), np.zeros(4))
    with pytest.raises(ValueError, match="the counts add up to 9"):
        three[0].all_to_all(np.zeros(6), np.zeros(6), send_counts=dict.fromkeys(three[0].members(), 3))
    with pytest.raises(TypeError, match="both None"):
        three[0].gather(None, None, three[0].peer_id())


def test_messages_are_received_by_sender_and_tag(three):
    ids = [m.peer_id() for m in three]
    three[1].send(ids[0], b"one", tag=4)
    handle = three[2].send_async(ids[0], np.arange(3, dtype=np.int16), tag=4)
    message = three[0].recv(ids[2], tag=4)
    assert handle.wait() and np.frombuffer(message.data, np.int16).tolist() == [0, 1, 2]
    assert three[0].receive(4, timeout=0) is None, "send() does not use the mailbox"
    message = three[0].recv(tag=4)
    assert message.sender == ids[1] and message.data == b"one"
    assert three[0].recv(ids[1], timeout=0.05) is None
    with pytest.raises(pccl.PCCLError) as raised:
        three[0].send(ids[0], b"")
    assert raised.value.result == Result.INVALID_ARGUMENT


@pytest.mark.parametrize("dtype", [np.bool_, np.complex64, np.complex128, ml_dtypes.float8_e4m3fn, ml_dtypes.float8_e5m2])
def test_other_element_types(three, dtype):
    random = np.random.default_rng(1)
    if dtype is np.bool_:
        inputs = [random.integers(0, 2, 1001).astype(dtype) for _ in three]
        expected = inputs[0] | inputs[1] | inputs[2]
    else:
        inputs = [(random.normal(size=1001) * (1 + (1j if np.dtype(dtype).kind == "c" else 0))).astype(dtype) for _ in three]
        expected = sum(a.astype(np.complex128) for a in inputs)
    results = [np.empty_like(a) for a in inputs]
    all_at_once(*[lambda i=i: three[i].all_reduce(inputs[i], results[i], op=ReduceOp.SUM) for i in range(3)])
    assert all(r.tobytes() == results[0].tobytes() for r in results)
    if dtype is np.bool_:
        assert (results[0] == expected).all()
    else:
        step = {ml_dtypes.float8_e4m3fn: 1 / 16, ml_dtypes.float8_e5m2: 1 / 8, np.complex64: 1e-6}.get(dtype, 1e-14)
        assert np.allclose(results[0].astype(np.complex128), expected, rtol=step, atol=step * 4)


def test_bitwise_operators_combine_integers(three):
    inputs = [np.array([0b1100, 0b1010, i], np.uint64) for i in range(3)]
    for op, expected in [(ReduceOp.BIT_AND, 0), (ReduceOp.BIT_OR, 3), (ReduceOp.BIT_XOR, 3)]:
        results = [np.empty_like(a) for a in inputs]
        all_at_once(*[lambda i=i: three[i].all_reduce(inputs[i], results[i], op=op) for i in range(3)])
        assert results[0].tolist() == [0b1100, 0b1010, expected]
    with pytest.raises(pccl.PCCLError, match="has no meaning for elements of type float"):
        three[0].all_reduce(np.zeros(1, np.float32), np.zeros(1, np.float32), op=ReduceOp.BIT_OR)
