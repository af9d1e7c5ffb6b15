#!/usr/bin/env python3
"""Measures how processor time and memory grow from a tenth of a count to the whole, and the longest silence of a peer.

  PYTHONPATH=build/python build/venv/bin/python bench/counts.py [NAME ...]

Each measurement is a new process, which holds the master and two peers. Heartbeats are a second apart.
"""

from __future__ import annotations

import contextlib
import multiprocessing
import resource
import statistics
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import numpy as np

import pccl

ROUNDS, PEERS = 3, 2
Work = Callable[[int, pccl.Communicator, int], None]  # the rank, its communicator, the count


def tensors(rank: int, comm: pccl.Communicator, count: int) -> None:
    state = pccl.SharedState([pccl.TensorInfo(row, f"t{i}") for i, row in enumerate(np.full((count, 16), rank, np.float32))])
    comm.sync_shared_state(state)


def operations(rank: int, comm: pccl.Communicator, count: int) -> None:
    """All are open at the first peer before the second one begins."""
    rows = np.ones((count - 1, 16), np.float32)
    if rank == 1:
        comm.barrier(count)
    handles = [comm.all_reduce_async(row, row, op="SUM", tag=tag) for tag, row in enumerate(rows)]
    if rank == 0:
        comm.barrier(count)
    assert all(handle.wait()[0] for handle in handles)


def tags(rank: int, comm: pccl.Communicator, count: int) -> None:
    for tag in range(count):
        comm.barrier(tag)


COUNTS: dict[str, tuple[Work, int]] = {
    "tensors": (tensors, 65536),
    "operations": (operations, 65536),
    "tags": (tags, 262144),
}


def measure(name: str, count: int) -> tuple[float, float, float]:
    """Seconds of the processor, megabytes, and the longest silence in seconds."""

    def peer(rank: int) -> None:
        comm = stack.enter_context(pccl.Communicator(master.join_string))
        comm.connect()
        while comm.get_attribute(pccl.Attribute.GLOBAL_WORLD_SIZE) < PEERS:
            time.sleep(0.5)
            comm.update_topology()
        COUNTS[name][0](rank, comm, count)

    with pccl.MasterNode("127.0.0.1:0") as master, contextlib.ExitStack() as stack, ThreadPoolExecutor(PEERS) as pool:
        master.run()
        began, memory, silence = time.process_time(), resource.getrusage(resource.RUSAGE_SELF).ru_maxrss, 0.0
        running = [pool.submit(peer, rank) for rank in range(PEERS)]
        while not all(each.done() for each in running):
            time.sleep(0.25)
            silence = max([silence, *(member["silent_s"] for member in master.status()["members"])])
        for each in running:
            each.result()
        return time.process_time() - began, (resource.getrusage(resource.RUSAGE_SELF).ru_maxrss - memory) / 1e3, silence


def main() -> None:
    print("| count | from | to | processor time | times | memory | times | longest silence |\n|---" + "|---:" * 7 + "|")
    for name in sys.argv[1:] or COUNTS:
        sizes = [COUNTS[name][1] // 10, COUNTS[name][1]]
        with multiprocessing.get_context("spawn").Pool(1, maxtasksperchild=1) as pool:
            runs = [[pool.apply(measure, (name, size)) for size in sizes] for _ in range(ROUNDS)]
        few, many = ([statistics.median(run[size][i] for run in runs) for i in range(2)] for size in range(2))
        cells = f"{many[0]:.1f} s | {many[0] / few[0]:.1f} | {many[1]:.0f} MB | {many[1] / few[1]:.1f}"
        print(f"| {name} | {sizes[0]} | {sizes[1]} | {cells} | {max(run[1][2] for run in runs):.1f} s |", flush=True)


if __name__ == "__main__":
    main()
