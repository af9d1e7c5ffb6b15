"""Counts at their limits, and beyond them. bench/counts.py measures how the time grows."""

import contextlib
from functools import partial

import numpy as np
import pccl
import pytest
from pccl import SharedState, TensorInfo, _pccl
from pccl._enums import Method
from pccl._tensors import view
from world import all_at_once, world

LIMIT = 65536


def test_all_open_operations_wait_for_a_late_member(master):
    with world(master, 2) as members:
        rows = np.ones((2, LIMIT + 1, 4), np.float32)
        early = [members[0].all_reduce_async(row, row, op="SUM", tag=tag) for tag, row in enumerate(rows[0])]
        beyond = early.pop()
        assert not beyond.wait(60)[0] and f"{LIMIT} operations are in flight" in beyond.message
        late = [members[1].all_reduce_async(row, row, op="SUM", tag=tag) for tag, row in enumerate(rows[1, :LIMIT])]
        assert all(handle.wait(120)[0] for handle in early + late)
    assert (rows[:, :LIMIT] == 2).all()


def test_many_open_operations_are_repaired_after_a_loss(master):
    """The master removes a member that is silent for 3 s."""
    with world(master, 3) as members:
        rows = np.ones((2, 40_000, 4), np.float32)
        rows[1] = 3
        handles = [
            members[rank].all_reduce_async(row, row, op="AVG", tag=tag, on_peer_loss="repair")
            for rank in range(2)
            for tag, row in enumerate(rows[rank])
        ]
        members[2].close()
        assert all(handle.wait(100)[0] for handle in handles) and (rows == 2).all()


@pytest.mark.parametrize("algorithm", ["ring", "one_hop", "direct", "tree"])
def test_many_operations_in_other_orders_all_end(master, algorithm):
    """Some have several chunks, so that they doze and wake at their links."""
    sizes = [50_000 if tag % 10 == 0 else 1 + tag for tag in range(200)]

    def add(rank, member):
        arrays = {tag: np.full(size, tag + rank, np.float32) for tag, size in enumerate(sizes)}
        order = np.random.default_rng(rank).permutation(len(sizes)).tolist()
        handles = [member.all_reduce_async(arrays[tag], arrays[tag], op="SUM", tag=tag, algorithm=algorithm) for tag in order]
        assert all(handle.wait(60)[0] for handle in handles)
        assert all((array == 4 * tag + 6).all() for tag, array in arrays.items())

    with world(master, 4) as members:
        all_at_once(*[partial(add, rank, member) for rank, member in enumerate(members)])


def test_a_state_with_all_tensors_arrives(master):
    values = np.zeros((2, LIMIT, 2), np.float32)
    values[0] = np.arange(2 * LIMIT).reshape(LIMIT, 2)
    states = [SharedState([TensorInfo(row, f"t{i}") for i, row in enumerate(own)]) for own in values]
    with world(master, 2) as members:
        strategies = zip(members, states, ("SEND_ONLY", "RECEIVE_ONLY"), strict=True)
        all_at_once(*[partial(member.sync_shared_state, state, strategy) for member, state, strategy in strategies])
    assert values[0, -1, -1] == 2 * LIMIT - 1 and np.array_equal(*values)


def test_names_beyond_one_message_are_refused_and_the_peer_stays(master):
    one = np.zeros(1, np.float32)
    with world(master, 1) as (member,):
        with pytest.raises(pccl.PCCLError, match="limit is 16777152. Use shorter names") as caught:
            member.sync_shared_state(SharedState([TensorInfo(one, str(i).ljust(1000)) for i in range(16_289)]))
        assert caught.value.result == pccl.Result.INVALID_ARGUMENT
        member.sync_shared_state(SharedState([TensorInfo(one, str(i).ljust(1000)) for i in range(16_288)]))


def test_a_trainer_shares_as_many_tensors_as_its_refusal_names(master):
    model, one = np.zeros((20, 1), np.float32), view(np.zeros(1, np.float32), "b", writable=True)
    named = [(f"w{i}", view(row, "w", writable=True)) for i, row in enumerate(model)]
    with contextlib.closing(pccl.Communicator(master)) as member:
        with contextlib.closing(_pccl.Trainer(member._communicator, Method.DILOCO, named, {"sync_every": 1})) as trainer:
            with pytest.raises(pccl.PCCLError, match="limit is 65528.*share_buffers"):
                trainer.share([(f"b{i}", one, True) for i in range(65529)])
            trainer.share([(f"b{i}", one, True) for i in range(65528)])
            trainer.join(60)
