#!/usr/bin/env python3
"""Measures how long a save to `checkpoint_dir` blocks a program, and its memory. The model is float32, with AdamW.

  PYTHONPATH=build/python build/venv/bin/python bench/checkpoint_dir.py [MILLIONS [METHOD]]

The reference copies tensors of the saved sizes into memory that it has written before. The files go to TMPDIR.
"""

from __future__ import annotations

import functools
import pathlib
import statistics
import sys
import tempfile
import time
from typing import Any

import torch

import pccl
import pccl.torch

SAVES, TENSOR_BYTES = 3, 4_000_000


def resident() -> int:
    lines = pathlib.Path("/proc/self/status").read_text().splitlines()
    return next(int(line.split()[1]) << 10 for line in lines if line.startswith("VmRSS"))


@functools.cache
def copy_s(tensors: int) -> float:
    pairs, times = [(torch.ones(1000, 1000), torch.ones(1000, 1000)) for _ in range(tensors)], []
    for _ in range(5):
        began = time.perf_counter()
        for source, target in pairs:
            target.copy_(source)
        times.append(time.perf_counter() - began)
    return statistics.median(times)


def measure(millions: int, method: str, master: str, directory: str) -> list[tuple[float, int]]:
    """The blocked time and the bytes of each save."""
    model = torch.nn.ParameterList([torch.rand(1000, 1000) for _ in range(millions)])
    optimizer, saves = torch.optim.AdamW(model.parameters(), fused=True), []
    for parameter in model:
        parameter.grad = torch.full_like(parameter, 0.01)
    peer: Any = pccl.torch.Participant(
        getattr(pccl.torch, method), model, optimizer=optimizer, master=master, checkpoint_dir=directory
    )
    with peer:
        saver = peer._loop_autosave.saver
        for number in range(SAVES + 1):  # the first step prepares the memory
            saver._collect()
            saver.timer.schedule.due_at, saver.timer.schedule.pause_s = time.monotonic() + 5, float("inf")
            while saver._job is None:
                optimizer.step()
                peer.step()
            saver._job.result()
            if number:
                file = max(pathlib.Path(directory).glob("step-*/*.safetensors"))
                saves.append((saver.timer.schedule.blocked_s, file.stat().st_size))
                print(
                    f"save {number}: {saves[-1][1] / 1e9:.2f} GB, written in {saver._job.active_at - saver._job.began_at:.1f} s"
                )
        with_copy = resident()
        saver._staging._buffers.clear()
        print(f"memory of the copy: {(with_copy - resident()) / millions / 1e6:.1f} bytes per parameter")
    return saves


def main(millions: str = "125", method: str = "AutoDiLoCo") -> None:
    with pccl.MasterNode("127.0.0.1:0") as node, tempfile.TemporaryDirectory() as directory:
        node.run()
        saves = measure(int(millions), method, f"127.0.0.1:{node.port}", directory)
    for number, (seconds, size) in enumerate(saves, 1):
        reference = copy_s(size // TENSOR_BYTES)
        print(f"save {number}: blocks {seconds:.3f} s, and a copy takes {reference:.3f} s: {seconds / reference:.2f} times")


if __name__ == "__main__":
    main(*sys.argv[1:])
