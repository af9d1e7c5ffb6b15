#!/usr/bin/env python3
"""Times collectives and DDP on a GPU between two hosts: PCCL's backend beside Gloo and NCCL over sockets. Needs root.

  PYTHONPATH=build/python build/venv/bin/python bench/gpu_collectives.py [WAY ...]

It prints a line of JSON for each way, with the median time of each call in milliseconds.
"""

from __future__ import annotations

import argparse
import datetime
import functools
import statistics
import time
from collections.abc import Callable
from typing import Any, NamedTuple

import gpu_lab
import hosts
import torch
import torch.distributed as dist

import pccl
import pccl.torch

RANKS = 2
KIB, MIB = 1 << 10, 1 << 20


class Way(NamedTuple):
    backend: str
    is_on_host: bool = False
    has_eight_bits: bool = False


class Call(NamedTuple):
    name: str
    dtype: torch.dtype
    size: int


WAYS = {
    "pccl": Way("pccl"),
    "gloo": Way("gloo"),
    "nccl": Way("nccl"),
    "pccl-8-bits": Way("pccl", has_eight_bits=True),
    "pccl-on-host": Way("pccl", is_on_host=True),
    "gloo-on-host": Way("gloo", is_on_host=True),
}
CALLS = (
    *(Call("all_reduce", torch.float32, size) for size in (4 * KIB, MIB, 25 * MIB, 256 * MIB, 1024 * MIB)),
    Call("all_reduce", torch.bfloat16, 256 * MIB),
    Call("all_gather", torch.bfloat16, 128 * MIB),
    Call("reduce_scatter", torch.float32, 256 * MIB),
    Call("broadcast", torch.float32, 256 * MIB),
)


def milliseconds_of(call: Call, rank: int, device: str, group: Any) -> float:
    """Also checks the result, which quantization can move by up to 2."""
    pattern = (torch.arange(call.size // call.dtype.itemsize, device=device) % 13).to(call.dtype)
    whole = torch.empty_like(pattern)
    part = pattern[: len(pattern) // RANKS].clone()
    total = RANKS * (RANKS + 1) // 2
    forms: dict[str, tuple[Callable[..., object], torch.Tensor, torch.Tensor]] = {
        "all_reduce": (functools.partial(dist.all_reduce, whole), whole, pattern * total),
        "broadcast": (functools.partial(dist.broadcast, whole, 1), whole, pattern * 2),
        "all_gather": (functools.partial(dist.all_gather_into_tensor, whole, part), whole, part.repeat(RANKS)),
        "reduce_scatter": (functools.partial(dist.reduce_scatter_tensor, part, whole), part, pattern[: len(part)] * total),
    }
    make, result, right = forms[call.name]
    seconds = []
    for _ in range(21 if call.size <= MIB else 9 if call.size < 100 * MIB else 4):
        torch.mul(pattern, rank + 1, out=whole)
        dist.all_reduce(torch.zeros(1, device=device))
        gpu_lab.synchronize()
        begin = time.perf_counter()
        make(group=group)
        gpu_lab.synchronize()
        seconds.append(time.perf_counter() - begin)
    assert rank or torch.allclose(result, right, atol=2.0 if group else 0.0, rtol=0.0), call
    return round(1e3 * statistics.median(seconds[1:]), 2)


def figures_of_ddp(shape: gpu_lab.Shape, group: Any) -> gpu_lab.Figures:
    model = torch.nn.parallel.DistributedDataParallel(gpu_lab.llama(shape), process_group=group)
    seconds = []
    for _ in range(9):
        begin = time.perf_counter()
        torch.autograd.backward(gpu_lab.loss_of(model, (2, shape.batch[1])))
        model.zero_grad()
        gpu_lab.synchronize()
        seconds.append(time.perf_counter() - begin)
    figures = {"step of DDP": round(1e3 * statistics.median(seconds[3:]), 1)}
    if gpu_lab.DEVICE == "cuda":
        free, total = torch.cuda.mem_get_info()
        figures["GB of both ranks outside PyTorch"] = (total - free - RANKS * torch.cuda.memory_reserved()) / 1e9
    return figures


def measure(way: Way, most_bytes: int, shape: gpu_lab.Shape, rank: int) -> gpu_lab.Figures:
    dist.init_process_group(way.backend, gpu_lab.enter(rank), datetime.timedelta(seconds=30), RANKS, rank)
    group = None
    if way.has_eight_bits:
        quantization = pccl.QuantizationOptions(pccl.DataType.INT8, pccl.QuantizationAlgorithm.BLOCK_SCALE)
        group = dist.new_group(pg_options=pccl.torch.ProcessGroupOptions(quantization=quantization))
    device = "cpu" if way.is_on_host else gpu_lab.DEVICE
    figures: gpu_lab.Figures = {}
    for call in (one for one in CALLS if one.size <= most_bytes):
        name = f"{call.name} {str(call.dtype).removeprefix('torch.')} {call.size / MIB:g} MiB"
        figures[name] = milliseconds_of(call, rank, device, group)
    figures |= {} if way.is_on_host else figures_of_ddp(shape, group)
    dist.all_reduce(torch.zeros(1, device=device))
    return figures


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("ways", nargs="*", choices=list(WAYS), help="default: all")
    parser.add_argument("--most-mib", type=int, default=1024, help="leaves out larger calls")
    parser.add_argument("--model", choices=list(gpu_lab.SHAPES), default="135m", help="the Llama of DDP")
    options = parser.parse_args()
    for name in options.ways or WAYS:
        work = functools.partial(measure, WAYS[name], options.most_mib * MIB, gpu_lab.SHAPES[options.model])
        with hosts.made():
            gpu_lab.report({"way": name} | gpu_lab.figures_of_first(RANKS, work, 240))


if __name__ == "__main__":
    main()
