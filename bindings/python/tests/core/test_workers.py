"""Worker threads: they change no bit, only large calls over TCP start them, and they end with the communicators."""

import hashlib
import pathlib

import numpy as np
import pccl
import pytest
from pccl import DataType, QuantizationAlgorithm, QuantizationOptions, SharedState, TensorInfo
from world import all_at_once, until, world

COUNT = 2_500_003
INT8 = QuantizationOptions(DataType.INT8, QuantizationAlgorithm.BLOCK_SCALE)


def workers():
    names = []
    for path in pathlib.Path("/proc/self/task").glob("*/comm"):
        try:
            names.append(path.read_text())
        except OSError:  # the thread has ended
            continue
    return names.count("pccl-worker\n")


def noise(seed, dtype=np.float32, count=COUNT):
    return np.random.default_rng(seed).standard_normal(count).astype(dtype)


def many_calls(communicator, rank):
    digest = hashlib.sha256()
    wires = [{}, {"on_peer_loss": "repair"}, {"quantization_options": INT8, "error_feedback": True}]
    for tag, wire in enumerate(wires):
        for dtype in (np.float32, np.float16):
            own, other = noise(rank, dtype), np.empty(COUNT, dtype)
            for result in (other, own):
                communicator.all_reduce(own, result, op="AVG", tag=2 * tag + (dtype is np.float16), algorithm="ring", **wire)
                digest.update(result)
    return digest.hexdigest()


@pytest.mark.parametrize("insecure", [False, True])
def test_any_number_of_threads_gives_the_same_bits(insecure):
    digests = set()
    with pccl.MasterNode("127.0.0.1:0", insecure=insecure) as node:
        node.run()
        for threads in (1, 5):
            with world(f"127.0.0.1:{node.port}", 3, local_links="tcp", io_threads=threads, insecure=insecure) as members:
                digests.update(all_at_once(*[lambda c=c, i=i: many_calls(c, i) for i, c in enumerate(members)]))
                assert (workers() > 0) == (threads > 1)
    assert len(digests) == 1
    until(lambda: workers() == 0)


def test_trainers_end_with_the_same_bits(master):
    torch = pytest.importorskip("torch")
    import pccl.torch

    def train(communicator, rank, wire):
        model = torch.nn.ParameterList([torch.from_numpy(noise(0))])
        with pccl.torch.DiLoCo(model, communicator=communicator, sync_every=1, **wire) as trainer:
            for step in range(3):
                model[0].data += torch.from_numpy(noise(10 * step + rank + 1))
                trainer.step()
        return hashlib.sha256(model[0].data.numpy()).hexdigest()

    for wire in ({}, {"quantization": INT8, "error_feedback": True}):
        digests = set()
        for threads in (1, 4):
            with world(master, 3, local_links="tcp", io_threads=threads) as members:
                digests.update(all_at_once(*[lambda c=c, i=i, w=wire: train(c, i, w) for i, c in enumerate(members)]))
        assert len(digests) == 1


@pytest.mark.parametrize(("count", "local_links"), [(250_000, "tcp"), (COUNT, "auto")])
def test_small_calls_and_shared_memory_start_no_worker(master, count, local_links):
    with world(master, 2, local_links=local_links, io_threads=4) as members:
        values = [np.full(count, rank + 1, np.float32) for rank in range(2)]
        all_at_once(*[lambda c=c, v=v: c.all_reduce(v, v, op="SUM") for c, v in zip(members, values, strict=True)])
        assert (values[0] == 3).all()
        assert workers() == 0


def test_short_path_gets_a_lane_for_each_worker(master):
    with world(master, 2, local_links="tcp", io_threads=4) as members:
        values = np.ones(COUNT, np.float32)

        def lanes():
            return min(all_at_once(*[lambda c=c: c.all_reduce(values, values.copy(), op="SUM").lanes for c in members]))

        until(lambda: lanes() == 4)


def test_shared_state_goes_through_workers(master):
    with world(master, 3, local_links="tcp", io_threads=2) as members:
        tensors = [noise(seed) for seed in (1, 1, 2)]
        states = [SharedState([TensorInfo.from_numpy(tensor, "weights")]) for tensor in tensors]
        all_at_once(*[lambda c=c, s=s: c.sync_shared_state(s) for c, s in zip(members, states, strict=True)])
        assert np.array_equal(tensors[2], noise(1))
        assert workers() > 0


def test_too_many_threads_are_refused(master):
    with pytest.raises(pccl.PCCLError, match="io_threads is 65"):
        pccl.Communicator(master, io_threads=65)
