#!/usr/bin/env python3
"""Measures how long a method keeps a program's stream and thread waiting in a round, on the simulated device. Linux only.

    PYTHONPATH=build/python build/venv/bin/python bench/device_wait.py 300

The stream's time comes from the simulated clock of src/device/simulated/simulated_device.h, and the thread's time is real.
A second peer has its parameters on the host, and makes no changes to them.
"""

from __future__ import annotations

import argparse
import ctypes
import multiprocessing
import os
import pathlib
import statistics
import time
from types import SimpleNamespace
from typing import Any

import numpy as np

import pccl
from pccl import _pccl
from pccl._enums import Method, OuterOptimizer
from pccl._tensors import view

LIBRARY = pathlib.Path(pccl.__file__).resolve().parents[2] / "lib/libpccl_simulated_device.so"
TENSORS = 64
STAGED_SHARE = 4
"""The staging buffer holds one of this many parts of the model."""
FIXED = {"sync_every": 16, "outer_optimizer": OuterOptimizer.AUTO}
METHODS: dict[str, tuple[Method, dict[str, Any], int]] = {
    "auto": (Method.AUTO_DILOCO, {}, 4),
    "streaming": (Method.STREAMING_DILOCO, {**FIXED, "fragments": 4, "overlap_steps": 3}, 4),
    "async": (Method.ASYNC_DILOCO, FIXED, 1),
    "co2": (Method.CO2, FIXED, 1),
}
"""Each method has its settings, and the number of its syncs in a round."""
OUTER_STEPS = 3
"""The place of that count in the trainer's status."""


def trainer_of(communicator: pccl.Communicator, name: str, tensors: list[Any]) -> Any:
    named = [(f"w{i}", view(tensor, "w", writable=True)) for i, tensor in enumerate(tensors)]
    method, settings, _ = METHODS[name]
    return _pccl.Trainer(communicator._communicator, method, named, {"min_peers": 2, **settings})


def partner(address: str, name: str, count: int, ended: Any) -> None:
    with pccl.Communicator(address) as communicator:
        trainer = trainer_of(communicator, name, [np.zeros(count, np.float32) for _ in range(TENSORS)])
        trainer.join(None)
        while name != "auto" and not ended.is_set():
            trainer.step(None)
        ended.wait()
        trainer.close()


class Program:
    """A program whose parameters are on the simulated device."""

    def __init__(self, communicator: pccl.Communicator, name: str, count: int) -> None:
        self.device = ctypes.CDLL(str(LIBRARY))
        self.device.pccl_sim_allocate.restype = ctypes.c_void_p
        self.device.pccl_sim_stream_create.restype = ctypes.c_void_p
        self.device.pccl_sim_stream_clock.restype = ctypes.c_double
        self.stream = ctypes.c_void_p(self.device.pccl_sim_stream_create())
        self.tensors = [self.zeros(count) for _ in range(TENSORS)]
        self.trainer = trainer_of(communicator, name, self.tensors)
        self.syncs_per_round = METHODS[name][2]
        self.staging = view(self.zeros(count * TENSORS // STAGED_SHARE + TENSORS, "|u1"), "staging", writable=True)

    def zeros(self, count: int, typestr: str = "<f4") -> Any:
        """Returns an array on the device that has the bytes of `count` floats."""
        size = ctypes.c_size_t(4 * count)
        address = self.device.pccl_sim_allocate(0, size)
        self.device.pccl_sim_write(ctypes.c_void_p(address), np.zeros(count, np.float32).ctypes, size)
        interface = {
            "shape": (size.value // np.dtype(typestr).itemsize,),
            "typestr": typestr,
            "data": (address, False),
            "version": 3,
        }
        return SimpleNamespace(__cuda_array_interface__=interface, address=ctypes.c_void_p(address))

    def stream_s(self) -> float:
        return float(self.device.pccl_sim_stream_clock(self.stream))

    def step(self, step_s: float) -> float:
        """Makes a step, and returns the time that the thread has spent in the trainer."""
        self.stream_s()
        for tensor in self.tensors:
            values = np.empty(4096, np.float32)
            size = ctypes.c_size_t(values.nbytes)
            self.device.pccl_sim_read(values.ctypes, tensor.address, size)
            values += np.random.default_rng().standard_normal(len(values), np.float32) / 100
            self.device.pccl_sim_write(tensor.address, values.ctypes, size)
        time.sleep(step_s)
        start = time.perf_counter()
        if self.trainer.is_due():
            self.trainer.queue_on(self.stream.value, self.staging)
        self.trainer.step(None)
        self.trainer.queue_on(0, self.staging)
        return time.perf_counter() - start

    def round(self, step_s: float) -> tuple[float, float, int]:
        """Returns the waits of the stream and of the thread in one round, and its steps."""
        last = self.trainer.status()[OUTER_STEPS] + self.syncs_per_round
        before_s = self.stream_s()
        calls_s = []
        while self.trainer.status()[OUTER_STEPS] < last:
            calls_s.append(self.step(step_s))
        return self.stream_s() - before_s, sum(calls_s), len(calls_s)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("millions", type=int, help="of parameters")
    parser.add_argument("--method", choices=METHODS, default="auto")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--step-s", type=float, default=0.3)
    options = parser.parse_args()
    os.environ.update(PCCL_CUDA_LIBRARY=str(LIBRARY), PCCL_SIMULATED_DELAY_US="0")
    # The simulated device's threads share the cores with the program. With this policy, they do not displace it when they wake.
    os.sched_setscheduler(0, os.SCHED_BATCH, os.sched_param(0))
    count = options.millions * 10**6 // TENSORS
    context = multiprocessing.get_context("spawn")
    with pccl.MasterNode("127.0.0.1:0") as master:
        master.run()
        ended = context.Event()
        context.Process(target=partner, args=(master.join_string, options.method, count, ended), daemon=True).start()
        with pccl.Communicator(master.join_string) as communicator:
            program = Program(communicator, options.method, count)
            program.trainer.join(None)
            rounds = [program.round(options.step_s) for _ in range(2 + options.rounds)][2:]
            ended.set()
            program.trainer.close()
    stream_s, thread_s, steps = map(statistics.median, zip(*rounds, strict=True))
    print(f"in a round of {steps:.0f} steps, the stream waits for {1e3 * stream_s:.1f} ms, and the thread {1e3 * thread_s:.1f}")


if __name__ == "__main__":
    main()
