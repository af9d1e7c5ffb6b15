#!/usr/bin/env python3
"""Measures runs behind routers in the lab, each in turn with the same run on public hosts. Needs root and nftables.

  bench/behind_routers.py [--build build] [--rounds 3] [--old OLD/build]

The round trip is 50 ms. --old adds the time in which public hosts form a run with another build.
"""

import argparse
import os
import pathlib
import statistics
import sys
import time
from typing import Any

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1] / "tests/netlab"))
from routers import RoutedLab  # type: ignore[import-not-found]
from trainers import Run, join_all  # type: ignore[import-not-found]

KINDS: dict[str, dict[str, bool] | None] = {"public": None, "routers that keep ports": {}, "relayed": {"random_ports": True}}
COUNT, MBIT = 32 << 20, 100


def start(lab: Any, peers: int, kind: dict[str, bool] | None) -> tuple[Any, float]:
    """The run, and the seconds in which it has formed."""
    hosts = [host if kind is None else lab.behind(host, **kind) for host in range(1, peers + 1)]
    run = Run(lab, *([] if kind is None else ["--relay"]), count=0)
    run.peers = [run.spawn(host, compression=1) for host in hosts]
    began = time.monotonic()
    join_all(run.peers, peers)
    return run, time.monotonic() - began


def forming_s(kind: dict[str, bool] | None) -> float:
    with RoutedLab(5, delay="25ms") as lab:
        return start(lab, 4, kind)[1]


def share_of_path(kind: dict[str, bool] | None) -> float:
    """Of two peers that all-reduce 128 MiB: the bits of the buffer in each second, over the rate of the path."""
    with RoutedLab(3, delay="25ms", rate=f"{MBIT}mbit") as lab:
        run, seconds = start(lab, 2, kind)[0], []
        for _ in range(3):
            calls = [peer.start("reduce", count=COUNT, rank=rank, ranks=2) for rank, peer in enumerate(run.peers)]
            answers = [peer.finish(call) for peer, call in zip(run.peers, calls, strict=True)]
            if any(answer["code"] != 0 or answer["wrong"] != 0 for answer in answers):
                sys.exit(f"an all-reduce has failed: {answers}")
            seconds.append(max(answer["seconds"] for answer in answers))
        return float(32 * COUNT / statistics.median(seconds[1:]) / (MBIT * 1e6))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--build", type=pathlib.Path, default=pathlib.Path("build"))
    parser.add_argument("--old", type=pathlib.Path)
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    cases = [(name, kind, options.build) for name, kind in KINDS.items()]
    cases += [("public, old build", None, options.old)] if options.old else []
    results: dict[str, list[tuple[float, float]]] = {}
    for _ in range(options.rounds):
        for name, kind, build in cases:
            os.environ["NETLAB_FORWARDER"] = str(build.resolve() / "bin/netlab-forwarder")
            results.setdefault(name, []).append((forming_s(kind), share_of_path(kind)))
    for name, pairs in results.items():
        forming, share = (statistics.median(values) for values in zip(*pairs, strict=True))
        print(f"{name:<25} four peers form a run in {forming:.2f} s; an all-reduce uses {share:.2f} of {MBIT} Mbit/s")


if __name__ == "__main__":
    main()
