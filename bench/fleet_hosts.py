"""The fleets of epochs.py: hosts with limited, delayed links, and processes on them."""

from __future__ import annotations

import contextlib
import dataclasses
import multiprocessing
import multiprocessing.connection
import os
import pathlib
import sys
from collections.abc import Callable, Iterator, Sequence
from typing import Any

import torch

ROOT = pathlib.Path(__file__).resolve().parent.parent
sys.path.insert(0, str(ROOT / "tests/netlab"))
import lab  # type: ignore[import-not-found]  # noqa: E402


@dataclasses.dataclass(frozen=True)
class Machine:
    """All times are in steps of the fastest machine."""

    link: float
    """The time in which the machine could send the float32 model once."""
    slowness: float = 1
    pauses: bool = False
    """The machine rests for the time of 50 steps after each 200, as for an evaluation."""
    is_replaced: bool = False
    """A new program takes this one's place after each tenth of the run."""
    starts_after: int = 0
    models_per_step: float = 0
    """The machine's budget of traffic, in float32 models."""
    round_trip: float = 0.1


CLOUD = Machine(16)
HOME = Machine(80)
FLEETS = {
    "lan": [Machine(1.6, round_trip=0.0005)] * 4,
    "cloud": [CLOUD] * 4,
    "home": [HOME] * 4,
    "mixed": [CLOUD, Machine(16, pauses=True), Machine(16, 1.5), Machine(16, 3)],
    "one": [CLOUD],
    "two": [CLOUD] * 2,
    "four": [CLOUD] * 4,
    "eight": [CLOUD] * 8,
    "sixty-four": [CLOUD] * 64,
    "replaced": [*[CLOUD] * 3, Machine(16, is_replaced=True)],
    "slow-steps": [*[CLOUD] * 4, Machine(16, 10)],
    "slow-link": [*[CLOUD] * 4, Machine(160)],
    "slow-both": [*[CLOUD] * 4, Machine(160, 10)],
    "cloud-apart": [Machine(16, starts_after=20 * rank) for rank in range(4)],
    "home-apart": [dataclasses.replace(HOME, starts_after=20 * rank) for rank in range(4)],
    "budget": [Machine(16, models_per_step=0.0065)] * 4,
}


@contextlib.contextmanager
def hosts(bits_per_s: Sequence[float], round_trip_ms: float) -> Iterator[Any]:
    """Host 0 has a master, which uses TLS. Each other host has one of the rates in both directions; 0 is no limit."""
    with lab.Lab(len(bits_per_s) + 1, delay=f"{round_trip_ms / 2}ms", mtu=1500 if any(bits_per_s) else 9000) as network:
        for host, rate in enumerate(map(int, bits_per_s), 1):
            if rate:
                network.limit_access(host, rate)
        network.master(ROOT / "build", "--log-level", "ERROR", stderr=None)
        yield network


def master() -> str:
    """In a process of `on_each`."""
    return f"{os.environ['MASTER_ADDRESS']}:{lab.MASTER_PORT}"


def on_each(network: Any, live: Callable[[int], Any]) -> list[Any]:
    """The results of `live(rank)`, each from a forked process on a host after the first."""

    def body(rank: int) -> None:
        if lab.LIBC.setns(network.spaces[rank + 1], lab.CLONE_NEWNET) != 0:
            raise OSError("cannot enter the network namespace of a host")
        os.environ.update(network.environment(rank + 1), GLOO_SOCKET_IFNAME="wan0")
        os.environ.pop("PCCL_MASTER", None)
        torch.set_num_threads(1)
        pipes[rank][1].send(live(rank))

    context = multiprocessing.get_context("fork")
    pipes = [context.Pipe(duplex=False) for _ in range(network.hosts - 1)]
    processes = [context.Process(target=body, args=(rank,)) for rank in range(len(pipes))]
    for process in processes:
        process.start()
    while missing := [reader for reader, _ in pipes if not reader.poll()]:
        multiprocessing.connection.wait(missing, 0.5)
        if any(process.exitcode and not reader.poll() for process, (reader, _) in zip(processes, pipes, strict=True)):
            for process in processes:
                process.kill()
            sys.exit("a peer has failed; its errors are above")
    return [reader.recv() for reader, _ in pipes]
