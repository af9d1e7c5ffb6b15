#!/usr/bin/env python3
"""Times every collective through C, Python and the backend of torch.distributed, beside Gloo. Needs root.

    sudo PYTHONPATH=build/python build/venv/bin/python bench/every_call.py [--ranks 4] [--sizes 64M] [--collectives broadcast]

A figure is Gloo's time over PCCL's: the median over turns in the same processes. The worst rows come first.
The network "host" uses shared memory, "plain" uses TCP between hosts, and "tls" encrypts that. Gloo always uses plain TCP.
"Of plain" is the backend's time without encryption over its time with it.
"Bare ring" is the time of bare_ring over the backend's, if `make bench` has built it.
With --pause-ms, every call follows a pause in which the threads fall asleep, as they do between the calls of a training.
"""

from __future__ import annotations

import argparse
import contextlib
import itertools
import json
import os
import pathlib
import statistics
import sys
import tempfile
import time
from collections.abc import Callable
from typing import Any

import contestants
import hosts
import measuring
from measuring import KIB, MIB
from processes import Child, Master

BUILD = pathlib.Path(__file__).resolve().parents[1] / "build"
BARE_RING = BUILD / "bin/bare_ring"
INTERFACES = ("backend", "Python", "C")
SIZES = ("4K", "100004", "1M", "6500012", "64M", "256M")
TURN_BYTES = 16 * MIB
"""A turn repeats a small call until it has moved this many bytes, or has made MOST_REPEATS calls."""
MOST_REPEATS = 30

Row = dict[str, Any]
# These modules have no type annotations.
programs: Any = contestants
names: Any = measuring


def bytes_of(text: str) -> int:
    return int(text.rstrip("KM")) * {"K": KIB, "M": MIB}.get(text[-1], 1)


def join(masters: list[str], ranks: int) -> dict[str, Any]:
    """Returns a group for each interface, with a master of its own. The environment says whether they encrypt."""
    import torch.distributed as dist
    from c_interface import CInterface

    import pccl.torch

    os.environ["PCCL_TORCH_MASTER"] = masters[2]
    comm = pccl.Communicator(masters[0])
    comm.connect()
    while len(comm.members()) < ranks:
        comm.update_topology()
    return {"backend": dist.new_group(backend="pccl"), "Python": comm, "C": CInterface(masters[1], ranks)}


def time_turn(call: Callable[[], object], repeats: int, pause_s: float) -> float:
    """Returns the mean time of a call. All ranks end a pause at the same moment, because they share one clock."""
    import torch
    import torch.distributed as dist

    if not pause_s:
        start = time.perf_counter()
        for _ in range(repeats):
            call()
        return (time.perf_counter() - start) / repeats
    took = torch.zeros(repeats)
    for repeat in range(repeats):
        now = torch.tensor(time.monotonic(), dtype=torch.float64)
        dist.all_reduce(now, dist.ReduceOp.MAX)
        start = float(now) + pause_s
        time.sleep(max(0.0, start - time.monotonic()))
        call()
        took[repeat] = time.monotonic() - start
    return float(took.mean())


def time_case(buffers: Any, groups: dict[str, dict[str, Any]], options: argparse.Namespace) -> Row:
    """Returns the times of all turns for each way."""
    import every_call_ways as ways
    import torch
    import torch.distributed as dist

    makers = {"backend": ways.through_torch, "Python": ways.through_python, "C": ways.through_c}
    calls = {"Gloo": ways.through_torch(buffers, None)}
    for network, interface in itertools.product(groups, options.interfaces):
        if call := makers[interface](buffers, groups[network][interface]):
            calls[f"{network} {interface}"] = call
    values = torch.randn(1 << 16).to(buffers.whole.dtype).repeat(len(buffers.whole) // (1 << 16) + 1)[: len(buffers.whole)]
    repeats = max(1, min(MOST_REPEATS, TURN_BYTES // values.nbytes))
    times: dict[str, list[float]] = {way: [] for way in calls}
    for _, (way, call) in itertools.product(range(1 + options.turns), calls.items()):
        buffers.whole.copy_(values)
        dist.barrier()
        times[way].append(time_turn(call, repeats, options.pause_ms / 1e3))
        dist.barrier()
    slowest = torch.tensor(list(times.values()))[:, 1:].contiguous()
    dist.all_reduce(slowest, dist.ReduceOp.MAX)
    return {"times": dict(zip(times, slowest.tolist(), strict=True))}


def measure(options: argparse.Namespace) -> None:
    """Runs at each rank. Rank 0 writes a line of JSON for each case."""
    import every_call_ways as ways
    import torch
    import torch.distributed as dist

    rank, ranks, masters = json.loads(os.environ["EVERY_CALL"])
    torch.set_num_threads(1)
    dist.init_process_group("gloo", f"tcp://{hosts.SUBNET}.1:29500", rank=rank, world_size=ranks)
    groups = {}
    for network, addresses in masters.items():
        os.environ["PCCL_INSECURE"] = "1" if network == "plain" else "0"
        groups[network] = join(addresses, ranks)
    for size, kind in itertools.product(options.sizes, options.types):
        dtype = getattr(torch, kind)
        whole = torch.zeros(size // dtype.itemsize // ranks * ranks, dtype=dtype)
        spare = torch.randn(1 << 16).to(dtype).repeat(len(whole) // (1 << 16) + 1)[: len(whole)]
        for collective in options.collectives or ways.COLLECTIVES:
            for in_place in (True, False) if collective in ways.HAVE_TWO_FORMS else (collective == "broadcast",):
                row = time_case(ways.Buffers(collective, whole, spare, ranks, in_place), groups, options)
                case = {"ranks": ranks, "collective": collective, "in_place": in_place, "type": kind, "size": size}
                if rank == 0:
                    print(json.dumps(case | row), flush=True)
    dist.barrier()
    os._exit(0)


def run_ranks(ranks: int, networks: list[str]) -> list[Row]:
    with contextlib.ExitStack() as stack:
        state = {**os.environ, "XDG_STATE_HOME": stack.enter_context(tempfile.TemporaryDirectory()), "PCCL_LOG_LEVEL": "error"}
        masters: dict[str, list[str]] = {network: [] for network in networks}
        for port, network in enumerate(len(INTERFACES) * networks, 48100):
            address = f"{hosts.SUBNET}.1:{port}"
            flags = ["--listen", address, *(["--insecure"] if network == "plain" else [])]
            master = stack.enter_context(Master(BUILD, *flags, lab=hosts.Lab(), env=state | {"PCCL_PRINT_JOIN_STRING": "1"}))
            masters[network].append(master.join or address)
        children = []
        for rank in range(ranks):
            settings = state | {"EVERY_CALL": json.dumps([rank, ranks, masters]), "GLOO_SOCKET_IFNAME": "eth0"}
            place = 0 if networks == ["host"] else rank
            command = [*hosts.on(place), sys.executable, "-W", "ignore", __file__, *sys.argv[1:]]
            children.append(stack.enter_context(Child(command, env=settings)))
        while None in (codes := [child.process.poll() for child in children]) and not any(codes):
            time.sleep(0.2)
        for child in children:
            if child.process.returncode:
                sys.exit(f"every_call: a rank has failed; {child.tail()}")
        return [json.loads(line) for line in children[0].text().splitlines() if line.startswith("{")]


def bare_ring_s(row: Row) -> float | None:
    if (row["collective"], row["type"]) != ("all_reduce", "float32") or not row["in_place"] or not BARE_RING.exists():
        return None
    samples = programs.Program("bare_ring", BARE_RING).measure(row["ranks"], [row["size"]], 5, ["--in-place"])
    return float(next(iter(samples.values()))["us"]) / 1e6


def line_of(row: Row, network: str) -> tuple[float, str]:
    """Returns the worst figure of a case on one network, and its line of the table."""

    def ratio(over: list[float], way: str) -> float:
        return statistics.median(a / b for a, b in zip(over, times[way], strict=True))

    times: dict[str, list[float]] = row["times"]
    figures = {name: ratio(times["Gloo"], way) for name in INTERFACES if (way := f"{network} {name}") in times}
    cells = [f"{figures[name]:.2f}" if name in figures else "" for name in INTERFACES] + ["", ""]
    if network == "tls" and "plain backend" in times:
        cells[-2] = f"{ratio(times['plain backend'], 'tls backend'):.2f}"
    if network == "plain" and "plain backend" in times and (bare_s := bare_ring_s(row)):
        cells[-1] = f"{bare_s / statistics.median(times['plain backend']):.2f}"
    call = row["collective"] + (", in place" if row["in_place"] else "")
    gloo = names.time_name(1e6 * statistics.median(times["Gloo"]))
    case = [network, row["ranks"], call, row["type"], names.size_name(row["size"]), gloo]
    return min(figures.values(), default=0.0), "| " + " | ".join(map(str, case + cells)) + " |"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--ranks", type=int, nargs="+", default=[2, 3, 4])
    parser.add_argument("--sizes", type=bytes_of, nargs="+", default=list(map(bytes_of, SIZES)))
    parser.add_argument("--types", nargs="+", choices=["float32", "bfloat16"], default=["float32", "bfloat16"])
    parser.add_argument("--collectives", nargs="+", help="the names of every_call_ways.py; default: all")
    parser.add_argument("--networks", nargs="+", choices=["host", "plain", "tls"], default=["host", "plain", "tls"])
    parser.add_argument("--interfaces", nargs="+", choices=INTERFACES, default=INTERFACES)
    parser.add_argument("--turns", type=int, default=5)
    parser.add_argument("--pause-ms", type=float, default=0, help="before each call")
    options = parser.parse_args()
    if "EVERY_CALL" in os.environ:
        return measure(options)
    lines = []
    with hosts.made():
        for ranks, placement in itertools.product(options.ranks, (["host"], ["plain", "tls"])):
            networks = [network for network in placement if network in options.networks]
            for row in run_ranks(ranks, networks) if networks else ():
                lines += [(network == "tls", *line_of(row, network)) for network in networks]
    print("| network | ranks | call | type | size | Gloo | backend | Python | C | of plain | bare ring |")
    print("|---|---:|---|---|---:|---:|---:|---:|---:|---:|---:|")
    print(*(line for *_, line in sorted(lines)), sep="\n")


if __name__ == "__main__":
    main()
