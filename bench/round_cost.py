#!/usr/bin/env python3
"""Measures what AutoDiLoCo costs the training thread, and its memory. Two peers make synthetic steps. Linux only.

    PYTHONPATH=build/python build/venv/bin/python bench/round_cost.py 300

The second peer joins late and then pauses, so its averages run in the background and the first has the cores for its passes.
"""

from __future__ import annotations

import argparse
import ctypes
import multiprocessing
import os
import pathlib
import statistics
import time
from typing import Any

import torch

import pccl
import pccl.torch

TENSORS = 64


def memory(key: str) -> int:
    lines = pathlib.Path("/proc/self/status").read_text().splitlines()
    return int(next(line for line in lines if line.startswith(key)).split()[1]) << 10


def copy_s(elements: int, buffers: torch.Tensor) -> float:
    """The time of `memcpy` for that many float32."""
    start = time.perf_counter()
    ctypes.memmove(buffers[0].data_ptr(), buffers[1].data_ptr(), buffers[0].nbytes)
    return (time.perf_counter() - start) * elements / len(buffers[0])


def measure_rounds(trainer: Any, step: Any, count: int, options: argparse.Namespace) -> None:
    buffers, times = torch.ones(2, 1 << 26), []
    for _ in range(options.rounds):
        last, spent_s, start_s = trainer.status.outer_steps + 4, 0.0, time.thread_time()
        while trainer.status.outer_steps < last:
            spent_s += step()
        used_s, unit_s = time.thread_time() - start_s, copy_s(count, buffers)
        times.append((spent_s, spent_s / unit_s, used_s / unit_s))
    spent_s, blocked, used = map(statistics.median, zip(*times, strict=True))
    print(f"a round blocks for {spent_s:.2f} s, {blocked:.2f} times a memcpy; the thread computes for {used:.2f}", flush=True)


def live(rank: int, address: str, begun: Any, ended: Any, options: argparse.Namespace) -> None:
    torch.set_num_threads(1)
    if options.one_core:
        os.sched_setaffinity(0, [sorted(os.sched_getaffinity(0))[rank]])
    count, dtype = options.millions * 10**6, getattr(torch, options.dtype)
    model = torch.nn.ParameterList(torch.full((count // TENSORS,), 0.01 * rank, dtype=dtype) for _ in range(TENSORS))
    before, state_file = memory("VmRSS"), options.folder and f"{options.folder}/state{rank}"

    def step() -> float:
        for one in model:
            one.data[:4096] += torch.randn(4096) / 100
        time.sleep(options.step_s)
        start = time.perf_counter()
        trainer.step()
        return time.perf_counter() - start

    if rank:
        begun.wait()
    start = time.monotonic()
    with pccl.torch.AutoDiLoCo(model, communicator=pccl.Communicator(address), state_file=state_file) as trainer:
        trainer.set_total_steps(1000)
        begun.set()
        if rank:
            print(f"the newcomer joins in {time.monotonic() - start:.1f} s", flush=True)
            ended.wait()
            return
        while trainer.status.world_size < 2 or trainer.status.outer_steps < 8:
            step()
        peak, anonymous = (memory("VmHWM") - before) / count, (memory("RssAnon") - before) / count
        print(f"bytes a parameter beyond the model: {peak:.1f} at the peak, {anonymous:.1f} outside files", flush=True)
        measure_rounds(trainer, step, count, options)
        if options.folder:
            start = time.monotonic()
            trainer.save(file := pathlib.Path(options.folder, "checkpoint"))
            print(f"a checkpoint of {file.stat().st_size / 1e9:.1f} GB takes {time.monotonic() - start:.1f} s", flush=True)
        ended.set()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("millions", type=int, help="of parameters")
    parser.add_argument("--dtype", choices=["float32", "bfloat16", "float16"], default="float32")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--step-s", type=float, default=1.0)
    parser.add_argument("--one-core", action="store_true", help="for each peer")
    parser.add_argument("--folder", help="for the outer states and a checkpoint")
    options, context = parser.parse_args(), multiprocessing.get_context("spawn")
    with pccl.MasterNode("127.0.0.1:0") as master:
        master.run()
        shared = master.join_string, context.Event(), context.Event(), options
        peers = [context.Process(target=live, args=(rank, *shared), daemon=True) for rank in range(2)]
        for peer in peers:
            peer.start()
        peers[0].join()
        raise SystemExit(peers[0].exitcode)


if __name__ == "__main__":
    main()
