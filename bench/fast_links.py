#!/usr/bin/env python3
"""Measures what bounds one peer on a very fast path: the processor time per byte, and its share on the busiest thread.

  build/venv/bin/python bench/fast_links.py build build:8 OLD/build gloo iperf3 [--peers 4] [--int8] [--plain] [--memory 2]

A contestant is a build folder, optionally with ":" and a number for PCCL_IO_THREADS, or "gloo" or "iperf3", which do not encrypt.
They take turns, and all-reduce 256 MiB of float32 over 16 lanes on loopback; iperf3 sends as much in both directions. Rates count
one direction of a peer's traffic, before quantization. The ceiling is the rate at which the busiest thread would fill a core.
"""

import argparse
import json
import os
import pathlib
import resource
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1] / "tools/dev"))
from processes import Child, Master, free_port  # noqa: E402

COUNT, CALLS = 64 << 20, 8
Seconds = tuple[float, float, float]  # that have passed, of all threads, of the busiest thread


def thread_times() -> dict[pathlib.Path, float]:
    return {path: int(path.read_text().split()[0]) / 1e9 for path in pathlib.Path("/proc/self/task").glob("*/schedstat")}


def call_of(options: argparse.Namespace) -> Callable[[], object]:
    import numpy as np

    send = np.random.default_rng(options.rank).standard_normal(COUNT, dtype=np.float32)
    if options.contestants == ["gloo"]:
        import torch
        import torch.distributed as dist

        dist.init_process_group("gloo", init_method=f"file://{options.place}", rank=options.rank, world_size=options.peers)
        return lambda: dist.all_reduce(torch.from_numpy(send))
    import pccl

    communicator = pccl.Communicator(options.place, p2p_connection_pool_size=16)
    communicator.connect()
    while communicator.get_attribute(pccl.Attribute.GLOBAL_WORLD_SIZE) < options.peers:
        communicator.update_topology()
    bits = pccl.QuantizationOptions(pccl.DataType.INT8, pccl.QuantizationAlgorithm.BLOCK_SCALE) if options.int8 else None
    receive = send if options.in_place else np.empty_like(send)
    return lambda: communicator.all_reduce(
        send, receive, op=pccl.ReduceOp.AVG, quantization_options=bits, algorithm=options.algorithm
    )


def peer(options: argparse.Namespace) -> None:
    call = call_of(options)
    for _ in range(3):
        call()
    before, began = thread_times(), time.monotonic()
    for _ in range(CALLS):
        call()
    passed, used = time.monotonic() - began, [now - before.get(path, 0) for path, now in thread_times().items()]
    print(json.dumps([passed, sum(used), max(used)]))
    call()  # nobody leaves while another one measures


def iperf3(bytes_each_way: float) -> Seconds:
    def children() -> float:
        return sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])

    port, before = str(free_port()), children()
    with Child(["iperf3", "-s1", "-B", "127.0.0.1", "-p", port, "--forceflush"]) as server:
        server.find("listening")
        # Child starts the program through Python, whose processor time must not count for iperf3.
        ticks = pathlib.Path(f"/proc/{server.process.pid}/stat").read_text().rpartition(")")[2].split()[11:13]
        before += sum(map(int, ticks)) / os.sysconf("SC_CLK_TCK")
        end = json.loads(subprocess.check_output(["iperf3", "-J", "-c", "127.0.0.1", "-p", port, "--bidir", "-P8", "-t2"]))["end"]
        server.process.wait(30)
    share = 2 * bytes_each_way / (end["sum_received"]["bytes"] + end["sum_received_bidir_reverse"]["bytes"])
    used = (children() - before) / 2 * share
    return 2 * share, used, used


def run_peers(name: str, place: str, environment: dict[str, str], options: argparse.Namespace) -> Seconds:
    flags = [f"--{flag.replace('_', '-')}" for flag in ("int8", "in_place") if getattr(options, flag)]
    command = [sys.executable, __file__, name, "--peers", str(options.peers), "--place", place, *flags]
    command += ["--algorithm", options.algorithm, "--rank"]
    peers = []
    for rank in range(options.peers):
        own = {**environment, "PCCL_LOCAL_LINKS": "auto" if rank < options.memory else "tcp"}
        peers.append(Child([*command, rank], env=own, stdout=subprocess.PIPE, stderr=None).process)
    passed, total, busiest = zip(*(json.loads(each.communicate()[0]) for each in peers), strict=True)
    return max(passed), statistics.mean(total), max(busiest)


def turn(name: str, options: argparse.Namespace, bytes_each_way: float) -> Seconds:
    if name == "iperf3":
        return iperf3(bytes_each_way)
    if name == "gloo":
        with tempfile.TemporaryDirectory() as folder:
            return run_peers(name, f"{folder}/store", {**os.environ, "GLOO_SOCKET_IFNAME": "lo"}, options)
    build, _, threads = name.partition(":")
    environment = {**os.environ, "PYTHONPATH": f"{build}/python", "PCCL_IO_THREADS": threads}
    environment.update({"PCCL_INSECURE": "1"} if options.plain else {})
    with Master(build, *(["--insecure"] if options.plain else [])) as master:
        return run_peers(name, master.address, environment, options)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("contestants", nargs="+")
    parser.add_argument("--peers", type=int, default=2)
    parser.add_argument("--rounds", type=int, default=3, help="turns of each contestant")
    parser.add_argument("--int8", action="store_true", help="quantize to 8 bits")
    parser.add_argument("--plain", action="store_true", help="without TLS")
    parser.add_argument("--memory", type=int, default=0, metavar="PEERS", help="this many peers share memory, as on one host")
    parser.add_argument("--algorithm", default="auto", help="a name of pccl.ReduceAlgorithm")
    parser.add_argument("--in-place", action="store_true")
    parser.add_argument("--rank", type=int, help=argparse.SUPPRESS)
    parser.add_argument("--place", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.rank is not None:
        return peer(options)
    sent = 4 * COUNT * CALLS * 2 * (options.peers - 1) / options.peers
    results: dict[str, list[Seconds]] = {name: [] for name in options.contestants}
    for name in options.contestants * options.rounds:
        results[name].append(turn(name, options, sent))
    for name, runs in results.items():
        rate, per_core, ceiling = (8e-9 * sent / statistics.median(seconds) for seconds in zip(*runs, strict=True))
        print(
            f"{name:24} {rate:5.1f} Gbit/s here, {per_core:5.1f} per core, share {per_core / ceiling:.2f}, ceiling {ceiling:5.1f}"
        )


if __name__ == "__main__":
    main()
