#!/usr/bin/env python3
"""Measures batches of messages and a step of a pipeline over an emulated long path, with Gloo and with PCCL.

    sudo build/venv/bin/python bench/far_messages.py

Two ranks have a host each. The libraries take turns, and the table has medians. "C interface" calls pcclSendAsync and
pcclRecvAsync through ctypes. PCCL encrypts, and Gloo does not.
"""

from __future__ import annotations

import argparse
import functools
import os
import pathlib
import statistics
import sys
import time
from collections.abc import Callable
from typing import Any

from c_interface import CInterface

ROOT = pathlib.Path(__file__).resolve().parent.parent
sys.path.insert(0, str(ROOT / "tests" / "netlab"))
import lab  # type: ignore[import-not-found]  # noqa: E402

WARM_TURNS = 2
TURNS = 5


def batch(group: Any, tensors: list[Any], sends: bool) -> None:
    import torch.distributed as dist

    operations = [dist.P2POp(dist.isend if sends else dist.irecv, tensor, 1 - dist.get_rank(), group) for tensor in tensors]
    for work in dist.batch_isend_irecv(operations):
        work.wait()


def pipeline_step(group: Any) -> Callable[[], object]:
    """Returns one step of GPipe with two stages and 16 microbatches, whose activations have 256 KiB each."""
    import torch
    from torch.distributed.pipelining import PipelineStage, ScheduleGPipe

    rank = torch.distributed.get_rank()
    layers = torch.nn.Sequential(torch.nn.Linear(512, 512), torch.nn.GELU())
    schedule = ScheduleGPipe(PipelineStage(layers, rank, 2, torch.device("cpu"), group=group), 16, torch.nn.functional.mse_loss)
    rows = torch.randn(16 * 128, 512)
    return lambda: schedule.step(rows) if rank == 0 else schedule.step(target=rows)


def compare(title: str, contestants: list[Callable[[], object]]) -> None:
    """Prints rank 0's times. That rank receives the batches, and it begins and ends the step of a pipeline."""
    import torch.distributed as dist

    def timed(contestant: Callable[[], object]) -> float:
        dist.barrier()
        begin = time.perf_counter()
        contestant()
        return time.perf_counter() - begin

    turns = [[timed(contestant) for contestant in contestants] for _ in range(WARM_TURNS + TURNS)]
    ms = [1e3 * statistics.median(times) for times in zip(*turns[WARM_TURNS:], strict=True)]
    if dist.get_rank() == 0:
        print(f"| {title} | {ms[0]:.0f} ms |", *(f"{one:.0f} ms ({one / ms[0]:.2f}) |" for one in ms[1:]), flush=True)


def measure(rank: int) -> None:
    import torch
    import torch.distributed as dist

    import pccl.torch  # noqa: F401

    torch.set_num_threads(1)
    dist.init_process_group("gloo", f"tcp://{os.environ['MASTER_ADDRESS']}:29500", rank=rank, world_size=2)
    groups = [dist.group.WORLD, dist.new_group(backend="pccl")]
    interface = CInterface(f"{os.environ['MASTER_ADDRESS']}:{lab.MASTER_PORT}")
    for count, kib in ((200, 1), (200, 64), (50, 4096)):
        tensors = [torch.randint(256, (kib * 1024,), dtype=torch.uint8) for _ in range(count)]  # they cannot be compressed
        ways: list[Callable[[], object]] = [functools.partial(batch, group, tensors, rank == 1) for group in groups]
        messages = [(tensor.data_ptr(), tensor.nbytes) for tensor in tensors]
        compare(f"{count} messages of {kib} KiB", [*ways, functools.partial(interface.batch, messages, rank == 1)])
    compare("a step of a pipeline", [pipeline_step(group) for group in groups])
    dist.barrier()
    interface.close()
    dist.destroy_process_group()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--delay", default="20ms", help="one-way delay of the path (default: %(default)s)")
    parser.add_argument("--rate", default="1gbit", help="rate of the path (default: %(default)s)")
    parser.add_argument("--rank", type=int, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.rank is not None:
        return measure(options.rank)
    os.environ.setdefault("NETLAB_FORWARDER", str(ROOT / "build/bin/netlab-forwarder"))
    print("| | Gloo | backend (over Gloo's time) | C interface |\n|---|---:|---:|---:|", flush=True)
    with lab.Lab(2, delay=options.delay, rate=options.rate) as hosts:
        hosts.master(ROOT / "build", "--log-level", "ERROR", stderr=None)
        settings = {"GLOO_SOCKET_IFNAME": "wan0", "TORCH_CPP_LOG_LEVEL": "ERROR"}
        ranks = [hosts.start(rank, [sys.executable, __file__, "--rank", str(rank)], env=settings) for rank in range(2)]
        while None in (codes := [rank.poll() for rank in ranks]) and not any(codes):
            time.sleep(0.2)
        if any(codes):
            sys.exit("far_messages: a rank has failed; its errors are above")


if __name__ == "__main__":
    main()
