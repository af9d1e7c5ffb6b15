"""Compares the backend "pccl" of torch.distributed with "gloo": steps of DistributedDataParallel.

    build/venv/bin/python bench/torch_distributed.py [--ranks 2 4] [--parameters 25000000]

The backends take turns in one run on one machine. Prints medians.
"""

from __future__ import annotations

import argparse
import datetime
import multiprocessing
import os
import pathlib
import statistics
import sys
import time

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parent.parent / "build/python"))

import torch  # noqa: E402
import torch.distributed as dist  # noqa: E402

import pccl  # noqa: E402
import pccl.torch  # noqa: E402

BACKENDS = ("pccl", "gloo")


def timed(call, group, repeats):
    times = []
    for _ in range(repeats):
        dist.barrier(group)
        start = time.perf_counter()
        call()
        times.append(time.perf_counter() - start)
    return statistics.median(times)


def ddp_step(group, parameters, hook=None):
    width = int((parameters / 4) ** 0.5)
    torch.manual_seed(0)
    layers = [torch.nn.Linear(width, width, bias=False) for _ in range(4)]
    model = torch.nn.parallel.DistributedDataParallel(torch.nn.Sequential(*layers), process_group=group)
    if hook:
        model.register_comm_hook(None, hook)
    data = torch.randn(1, width, generator=torch.Generator().manual_seed(dist.get_rank()))  # equal gradients would compress

    def step():
        model(data).sum().backward()

    step()
    return step


def run(rank, ranks, port, parameters, results):
    torch.set_num_threads(1)
    store = dist.TCPStore("127.0.0.1", port, is_master=False)
    dist.init_process_group("gloo", store=store, rank=rank, world_size=ranks, timeout=datetime.timedelta(seconds=300))
    groups = {backend: dist.new_group(backend=backend) for backend in BACKENDS}
    rows = {}
    steps = {backend: ddp_step(group, parameters) for backend, group in groups.items()}
    times = {backend: [] for backend in BACKENDS}
    for _ in range(5):
        for backend in BACKENDS:
            times[backend].append(timed(steps[backend], groups[backend], 3))
    rows["DDP step", 4 * parameters] = {backend: statistics.median(t) for backend, t in times.items()}
    if rank == 0:
        results.put(rows)
    dist.barrier()
    dist.destroy_process_group()


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--ranks", type=int, nargs="+", default=[2, 4])
    parser.add_argument("--parameters", type=int, default=25_000_000)
    options = parser.parse_args()
    os.environ["PYTHONWARNINGS"] = "ignore"
    _ = pccl.torch.ProcessGroupPCCL  # compiles the backend
    print("| ranks | call | bytes | pccl, ms | gloo, ms | gloo / pccl |\n|---|---|---|---|---|---|")
    for ranks in options.ranks:
        store = dist.TCPStore("127.0.0.1", 0, is_master=True, wait_for_workers=False)
        fork = multiprocessing.get_context("fork")
        results = fork.Queue()
        processes = [fork.Process(target=run, args=(rank, ranks, store.port, options.parameters, results)) for rank in range(ranks)]
        for process in processes:
            process.start()
        for (name, size), times in results.get().items():
            pccl_ms, gloo_ms = times["pccl"] * 1e3, times["gloo"] * 1e3
            print(f"| {ranks} | {name} | {size} | {pccl_ms:.3f} | {gloo_ms:.3f} | {gloo_ms / pccl_ms:.2f} |", flush=True)
        for process in processes:
            process.join()


if __name__ == "__main__":
    main()
