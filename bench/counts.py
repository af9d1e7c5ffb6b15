#!/usr/bin/env python3
"""Measures how processor time and memory grow from a tenth of a count to the whole, and the longest silence of a peer.

  PYTHONPATH=build/python build/venv/bin/python bench/counts.py [NAME ...]

count_work.py has the names. Each measurement has a new master, and two new processes as peers. Heartbeats are a second apart.
"""

from __future__ import annotations

import gc
import multiprocessing
import resource
import statistics
import sys
import tempfile
import time
from typing import NamedTuple

from count_work import COUNTS

import pccl

ROUNDS = 3
PROCESSES = multiprocessing.get_context("forkserver")


class Cost(NamedTuple):
    processor_s: float
    megabytes: float
    silence_s: float = 0.0


def peer(name: str, count: int, master: str, rank: int, folder: str) -> Cost:
    # A collection walks all objects of PyTorch, and only the larger count would cause one.
    gc.disable()
    with COUNTS[name].interface(master, rank, folder) as comm:
        began = time.process_time()
        memory = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
        COUNTS[name].work(comm, rank, count)
        return Cost(time.process_time() - began, (resource.getrusage(resource.RUSAGE_SELF).ru_maxrss - memory) / 1e3)


def measure(name: str, count: int) -> Cost:
    """The processor time and the memory are the sums of the two peers."""
    with pccl.MasterNode("127.0.0.1:0") as master, tempfile.TemporaryDirectory() as folder, PROCESSES.Pool(2) as pool:
        master.run()
        running = pool.starmap_async(peer, [(name, count, master.join_string, rank, folder) for rank in range(2)], chunksize=1)
        silence_s = 0.0
        while not running.ready():
            running.wait(0.25)
            silence_s = max([silence_s, *(member["silent_s"] for member in master.status()["members"])])
        costs = running.get()
        return Cost(sum(cost.processor_s for cost in costs), sum(cost.megabytes for cost in costs), silence_s)


def medians(costs: list[Cost]) -> Cost:
    return Cost(*map(statistics.median, zip(*costs, strict=True)))


def main() -> None:
    PROCESSES.set_forkserver_preload(["__main__"])
    print("| work | count | processor time | times that of a tenth | memory | longest silence |\n|---" + "|---:" * 5 + "|")
    for name in sys.argv[1:] or COUNTS:
        most = COUNTS[name].most
        rounds = [(measure(name, most // 10), measure(name, most)) for _ in range(ROUNDS)]
        few = medians([costs[0] for costs in rounds])
        many = medians([costs[1] for costs in rounds])
        cells = f"{many.processor_s:.1f} s | {many.processor_s / few.processor_s:.1f} | {many.megabytes:.0f} MB"
        print(f"| {name} | {most} | {cells} | {max(costs[1].silence_s for costs in rounds):.1f} s |", flush=True)


if __name__ == "__main__":
    main()
