#!/usr/bin/env python3
"""Measures trainers with a model of real size: the memory and the time of an outer step, and what a join costs the members.

  build/venv/bin/python bench/large_models.py step 125 DiLoCo reduce gloo     they take turns, with two peers on this machine
  build/venv/bin/python bench/large_models.py join 25 AsyncDiLoCo:int8        three hosts with 100 Mbit/s each; needs root

A contestant is a class of pccl.torch, optionally with ":int8" or ":int8+feedback", and then "/auto" for that outer optimizer.
"reduce" is an all-reduce of as many float32 alone, and "gloo" is DiLoCo's outer step in plain PyTorch over Gloo.
Inner steps are synthetic. PYTHONPATH must have build/python.
"""

import argparse
import ctypes
import multiprocessing
import os
import pathlib
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from typing import Any

import torch
import torch.distributed as dist

import pccl
import pccl.torch

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parent.parent / "tests/netlab"))

MILLION = 10**6
HIDES_TRAFFIC = ("AsyncDiLoCo", "EagerDiLoCo", "CO2", "Gossip")
INNER_STEP_S = 0.05


def resident(key: str) -> int:
    lines = pathlib.Path("/proc/self/status").read_text().splitlines()
    return next(int(line.split()[1]) << 10 for line in lines if line.startswith(key))


def model_of(millions: int, dtype: str, seed: int) -> torch.nn.ParameterList:
    torch.set_num_threads(1)
    noise = torch.randn(MILLION, generator=torch.Generator().manual_seed(seed)) * 0.02
    return torch.nn.ParameterList([noise.roll(i).to(getattr(torch, dtype)) for i in range(millions)])


def trainer_of(name: str, model: torch.nn.Module, address: str, sync_every: int) -> Any:
    method, _, wire = name.removesuffix("/auto").partition(":")
    bits = pccl.QuantizationOptions(pccl.DataType.INT8, pccl.QuantizationAlgorithm.BLOCK_SCALE)
    settings = {"quantization": bits, "error_feedback": wire.endswith("+feedback")} if wire else {}
    settings |= {"outer_optimizer": "auto"} if name.endswith("/auto") else {}
    communicator = pccl.Communicator(address)
    return getattr(pccl.torch, method)(model, communicator=communicator, sync_every=sync_every, min_peers=2, **settings)


def plain_pytorch(model: torch.nn.ParameterList, rank: int, store: str) -> Callable[[], object]:
    os.environ["GLOO_SOCKET_IFNAME"] = "lo"
    dist.init_process_group("gloo", init_method=f"file://{store}", rank=rank, world_size=2)
    outer = [p.detach().float().clone() for p in model]
    for tensor in outer:
        tensor.grad = torch.zeros_like(tensor)
    optimizer = torch.optim.SGD(outer, lr=0.35, momentum=0.9, nesterov=True, fused=True)

    def step() -> None:
        pairs = list(zip(outer, model, strict=True))
        for work in [dist.all_reduce(torch.sub(o, p.data, out=o.grad), async_op=True) for o, p in pairs]:
            work.wait()
        optimizer.step()
        for o, p in pairs:
            p.data.copy_(o)

    return step


def reduce_alone(count: int, address: str) -> Callable[[], object]:
    communicator = pccl.Communicator(address)
    communicator.connect()
    while communicator.get_attribute(pccl.Attribute.GLOBAL_WORLD_SIZE) < 2:
        communicator.update_topology()
    send, recv = torch.randn(count), torch.empty(count)
    return lambda: communicator.all_reduce(send, recv, op="AVG")


def stepper(rank: int, address: str, name: str, options: argparse.Namespace, store: str) -> tuple[float, float]:
    """The median time of the last steps in seconds, and the peak memory beyond the model in bytes per parameter."""
    model = model_of(options.millions, options.dtype, rank)
    change = (torch.randn(MILLION) * 1e-3).to(model[0].dtype)
    before, pause = resident("VmRSS"), options.millions / 60 if name.startswith(HIDES_TRAFFIC) else 0
    trainer = None if name in ("gloo", "reduce") else trainer_of(name, model, address, 1 + name.startswith("Streaming"))
    if trainer:
        trainer.join()
        step = trainer.step
    else:
        step = plain_pytorch(model, rank, store) if name == "gloo" else reduce_alone(options.millions * MILLION, address)
    times = []
    for _ in range(options.steps):
        for p in model:
            p.data.add_(change)
        time.sleep(pause)
        began = time.monotonic()
        step()
        times.append(time.monotonic() - began)
    if trainer and options.save:
        trainer.save(f"{store}-{rank}", exact=True)
    peak = resident("VmHWM")
    if trainer:
        trainer.finish()
    return statistics.median(times[len(times) // 3 :]), (peak - before) / options.millions / MILLION


def measure_steps(options: argparse.Namespace) -> None:
    results: dict[str, list[tuple[float, float]]] = {name: [] for name in options.contestants}
    for name in options.contestants * options.rounds:
        with tempfile.TemporaryDirectory() as folder, multiprocessing.get_context("spawn").Pool(2) as pool:
            with pccl.MasterNode("127.0.0.1:0") as master:
                master.run()
                work = [(rank, f"127.0.0.1:{master.port}", name, options, f"{folder}/store") for rank in range(2)]
                seconds, sizes = zip(*pool.starmap(stepper, work, chunksize=1), strict=True)
        results[name].append((max(seconds), max(sizes)))
    first = statistics.median(seconds for seconds, _ in results[options.contestants[0]])
    for name, runs in results.items():
        median, size = statistics.median(seconds for seconds, _ in runs), max(size for _, size in runs)
        print(f"{name:22} {1e3 * median:6.0f} ms   first over this {first / median:4.2f}   {size:5.2f} bytes per parameter")


def enter(space: str) -> None:
    if ctypes.CDLL(None).setns(os.open(space, os.O_RDONLY), 0) != 0:
        raise OSError(f"cannot enter the network namespace {space}")


def received_bytes() -> int:
    lines = pathlib.Path("/proc/thread-self/net/dev").read_text().splitlines()
    return next(int(line.partition(":")[2].split()[0]) for line in lines if "lan0" in line)


def joiner(rank: int, space: str, address: str, options: argparse.Namespace) -> tuple[float, int, list[tuple[int, float]]]:
    """The time and the bytes of its join, and the world size and time of each call that took long or made an outer step."""
    enter(space)
    model, change = model_of(options.millions, options.dtype, rank // 2), torch.randn(MILLION) * 1e-4
    time.sleep(3 * options.round_s + 5 if rank == 2 else 0)
    began, calls, together = time.monotonic(), [], 0
    with trainer_of(options.method, model, address, round(options.round_s / INNER_STEP_S)) as trainer:
        joined, received = time.monotonic() - began, received_bytes()
        while together < (1 if rank == 2 else 2):
            time.sleep(INNER_STEP_S)
            began = time.monotonic()
            status = trainer.step()
            if status.outer_step or time.monotonic() - began > INNER_STEP_S:
                calls.append((status.world_size, time.monotonic() - began))
            together += status.outer_step and status.world_size == 3
            for i, p in enumerate(model if status.outer_step else ()):
                p.data.add_(change.roll(977 * status.outer_steps + i).to(p.dtype))
    return joined, received, calls


def measure_join(options: argparse.Namespace) -> None:
    from switched import SwitchedLab  # type: ignore[import-not-found]

    with SwitchedLab(hosts=3, networks=["10.77.0.{}/24"]) as lab:
        spaces = [f"/proc/{os.getpid()}/fd/{space}" for space in lab.spaces]
        limit = f"root tbf rate {options.mbit}mbit burst 128kb latency 50ms".split()
        for host in range(3):
            for space, device in ((spaces[host], "lan0"), (spaces[3], f"port0-{host}")):
                subprocess.run(["nsenter", f"--net={space}", "tc", "qdisc", "add", "dev", device, *limit], check=True)
        enter(spaces[0])
        with pccl.MasterNode(f"{lab.addresses[0]}:0") as master, multiprocessing.get_context("spawn").Pool(3) as pool:
            master.run()
            work = [(rank, spaces[rank], master.join_string, options) for rank in range(3)]
            (_, _, calls), _, (joined, received, _) = pool.starmap(joiner, work, chunksize=1)
    for world, label in ((2, "before and during the join"), (3, "at the admission and after it")):
        print(f"a member's outer steps {label}, in s:", *(f"{seconds:.2f}" for size, seconds in calls if size == world))
    print(f"the newcomer joined after {joined:.1f} s and received {received / 1e6:.0f} MB, which take", end=" ")
    print(f"{received * 8 / options.mbit / 1e6:.1f} s on its link")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    commands = parser.add_subparsers(required=True)
    step, join = commands.add_parser("step"), commands.add_parser("join")
    for command, measure in ((step, measure_steps), (join, measure_join)):
        command.add_argument("millions", type=int, help="parameters of the model")
        command.add_argument("--dtype", choices=("float32", "bfloat16"), default="float32")
        command.set_defaults(measure=measure)
    step.add_argument("contestants", nargs="+")
    step.add_argument("--rounds", type=int, default=1, help="turns of each contestant")
    step.add_argument("--steps", type=int, default=6, help="outer steps in a turn")
    step.add_argument("--save", action="store_true", help="the peak includes writing an exact checkpoint")
    join.add_argument("method")
    join.add_argument("--mbit", type=int, default=100, help="rate of each host's link")
    join.add_argument("--round-s", type=float, default=6, help="time of a round's inner steps")
    options = parser.parse_args()
    options.measure(options)


if __name__ == "__main__":
    main()
