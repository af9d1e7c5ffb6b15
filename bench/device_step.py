#!/usr/bin/env python3
"""Counts the copies and the memory of DiLoCo's outer step with parameters on the simulated device. It shows no speed.

  PYTHONPATH=build/python build/venv/bin/python bench/device_step.py [MILLIONS]

Two peers train float32: one in host memory, and one on the device.
"""

from __future__ import annotations

import ctypes
import multiprocessing
import os
import pathlib
import sys
from types import SimpleNamespace
from typing import Any

import numpy as np

import pccl
from pccl import _pccl
from pccl._descriptors import reduce_spec
from pccl._enums import Method, OuterOptimizer
from pccl._tensors import view

LIBRARY = pathlib.Path(pccl.__file__).resolve().parents[2] / "lib/libpccl_simulated_device.so"
MILLION, ROUNDS = 10**6, 3
BYTES_TO_DEVICE, BYTES_TO_HOST, COPIES_TO_DEVICE, COPIES_TO_HOST = 3, 4, 5, 6
CASES = {"float32": (False, False, False), "8 bits": (True, False, False), "8 bits, error feedback": (True, True, False)}
CASES['8 bits, error feedback, "auto"'] = (True, True, True)


def resident(key: str) -> int:
    lines = pathlib.Path("/proc/self/status").read_text().splitlines()
    return next(int(line.split()[1]) << 10 for line in lines if line.startswith(key))


def peer(address: str, case: str, millions: int, on_device: bool) -> list[float]:
    """The peak memory, then the figures of the device in the last round, for each parameter."""
    device = ctypes.CDLL(str(LIBRARY))
    device.pccl_sim_allocate.restype, device.pccl_sim_figure.restype = ctypes.c_void_p, ctypes.c_uint64
    noise = np.random.default_rng(int(on_device)).standard_normal(MILLION, np.float32)
    arrays: list[Any] = [device.pccl_sim_allocate(0, noise.nbytes) if on_device else noise.copy() for _ in range(millions)]

    def write(values: Any) -> None:
        for array in arrays:
            if on_device:
                device.pccl_sim_write(ctypes.c_void_p(array), values.ctypes, ctypes.c_size_t(values.nbytes))
            else:
                array[:] = values

    def tensor(array: Any) -> Any:
        interface = {"shape": (MILLION,), "typestr": "<f4", "data": (array, False), "version": 3}
        return SimpleNamespace(__cuda_array_interface__=interface) if on_device else array

    write(noise)
    bits, feedback, auto = CASES[case]
    packing = pccl.QuantizationOptions(pccl.DataType.INT8, pccl.QuantizationAlgorithm.BLOCK_SCALE) if bits else None
    settings = {"sync_every": 1, "min_peers": 2, "reduce": reduce_spec(pccl.ReduceOp.AVG, 0, None, packing, feedback)}
    settings |= {"outer_optimizer": int(OuterOptimizer.AUTO)} if auto else {}
    named = [(f"w{i}", view(tensor(array), "w", writable=True)) for i, array in enumerate(arrays)]
    before = resident("VmRSS")
    with pccl.Communicator(address) as communicator:
        trainer = _pccl.Trainer(communicator._communicator, Method.DILOCO, named, settings)
        trainer.join(None)
        counts = []
        for step in range(ROUNDS):
            write(np.roll(noise, step + 1))
            trainer.step(None)
            counts.append([device.pccl_sim_figure(i) for i in (BYTES_TO_HOST, BYTES_TO_DEVICE, COPIES_TO_HOST, COPIES_TO_DEVICE)])
        peak = resident("VmHWM") - before
        trainer.finish(None)
        trainer.close()
    return [value / (millions * MILLION) for value in (peak, *np.subtract(counts[-1], counts[-2]))]


def main() -> None:
    millions = int(sys.argv[1]) if len(sys.argv) > 1 else 100
    os.environ["PCCL_CUDA_LIBRARY"] = str(LIBRARY)
    print("| wire | memory, host | memory, device | bytes to the host | to the device | copies per million |")
    print("|---" + "|---:" * 5 + "|")
    for case in CASES:
        with pccl.MasterNode("127.0.0.1:0") as master, multiprocessing.get_context("spawn").Pool(2) as pool:
            master.run()
            host, device = pool.starmap(peer, [(master.join_string, case, millions, where) for where in (False, True)], 1)
        copies = f"{device[3] * MILLION:.1f} / {device[4] * MILLION:.1f}"
        print(f"| {case} | {host[0]:.2f} | {device[0]:.2f} | {device[1]:.2f} | {device[2]:.2f} | {copies} |", flush=True)


if __name__ == "__main__":
    main()
