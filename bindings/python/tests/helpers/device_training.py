"""Peers in threads that train a large model with the extension's trainer. PyTorch has no tensors on a simulated device."""

import contextlib
import threading
import time
from functools import partial

import numpy as np
import pccl
from pccl import DataType, QuantizationAlgorithm, QuantizationOptions, _pccl
from pccl._descriptors import reduce_spec
from pccl._enums import Method, OuterOptimizer
from pccl._tensors import view
from world import admit, all_at_once

COUNTS = (5, 700_001, 77, 400_000)  # a state of more than 4 MiB is streamed
EIGHT_BITS = QuantizationOptions(DataType.INT8, QuantizationAlgorithm.BLOCK_SCALE)


class HostArray(np.ndarray):
    def __new__(cls, values):
        return np.array(values).view(cls)

    def read(self):
        return np.array(self)

    def write(self, values):
        self[:] = values


def settings_of(bits=False, feedback=False, auto=False, algorithm="ring", decay=1.0, **more):
    wire = reduce_spec("AVG", 0, None, EIGHT_BITS if bits else None, feedback, algorithm, error_feedback_decay=decay)
    return {"sync_every": 1, "reduce": wire, **({"outer_optimizer": int(OuterOptimizer.AUTO)} if auto else {}), **more}


def train(master, makers, settings, rounds=3, dtype=np.float32, before=lambda peer, step, model: None, sites=None):
    """A peer for each function that makes an array. Returns the model of each after each round, or its error.

    The peers join in order, which fixes their ring. `before` runs at each peer before each step, while no peer makes one.
    If it returns "leave" before the last step, that peer leaves within the average of the others.
    """
    together = threading.Barrier(len(makers), timeout=60)

    def run(peer, member, make):
        model, random, seen = [make(np.zeros(count, dtype)) for count in COUNTS], np.random.default_rng(peer), []
        named = [(f"w{i}", view(array, "w", writable=True)) for i, array in enumerate(model)]
        with contextlib.closing(member):
            trainer = _pccl.Trainer(member._communicator, Method.DILOCO, named, {"min_peers": len(makers), **settings})
            with contextlib.closing(trainer):
                trainer.join(60)
                for step in range(rounds):
                    for array in model:
                        values = array.read()
                        array.write(values + random.standard_normal(len(values), np.float32).astype(dtype))
                    together.wait()
                    leaves = before(peer, step, model) == "leave"
                    together.wait()
                    if leaves:
                        return time.sleep(0.3)
                    try:
                        trainer.step(60)
                    except pccl.PCCLError as error:
                        return error
                    seen.append(np.concatenate([array.read() for array in model]))
                trainer.finish(60)
        return np.stack(seen)

    with contextlib.ExitStack() as stack:
        members = []
        for site in sites or [None] * len(makers):
            newcomer = stack.enter_context(pccl.Communicator(master, site=site))
            admit(members, newcomer) if members else newcomer.connect()
            members = [*members, newcomer]
        return all_at_once(*[partial(run, peer, members[peer], make) for peer, make in enumerate(makers)])
