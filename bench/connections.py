"""Regimes about the number of connections, and about the order of the ring."""

from __future__ import annotations

import functools
import importlib
import itertools
import json
import os
import random
import subprocess
import time
import unittest.mock
from typing import Any

import hosts

contestants: Any = importlib.import_module("contestants")
measuring: Any = importlib.import_module("measuring")
wide_area: Any = importlib.import_module("wide_area")  # puts tests/netlab on the path
cloud: Any = importlib.import_module("cloud")
MIB = 1 << 20
CARD_MBIT = 800
CONNECTION_MBIT = 100
UNCOMPRESSED = ("--compression", "off")
Table = tuple[list[str], list[Any]]
start_on = hosts.Lab().start


def iperf3_gbits() -> float:
    with start_on(1, ["iperf3", "--server", "--one-off"], stdout=subprocess.DEVNULL) as server:
        time.sleep(0.5)
        try:
            report = contestants.call([*hosts.on(0), "iperf3", "--json", "--client", f"{hosts.SUBNET}.2", "-P", 16, "-t", 2])
        finally:
            server.kill()
    return float(json.loads(report)["end"]["sum_received"]["bits_per_second"]) / 1e9


def cloud_row(context: Any, ranks: int, bits: int, ceiling: float) -> Any:
    size = 16 * MIB * 32 // bits
    options = (*UNCOMPRESSED, *(("-q", "blockscale:i8") if bits == 8 else ()))

    def sample(*lanes: Any) -> Any:
        return context.contestant(contestants.WITH_TLS).measure(ranks, [size], 5, (*options, *lanes), warm_up=5)[size]

    turns = {"one": functools.partial(sample, "--lanes", 1), "16": functools.partial(sample, "--lanes", 16), "default": sample}
    us = measuring.Rounds(measuring.take_turns(turns, context.lab_rounds, "cloud")).medians()
    shares = [measuring.ratio(measuring.bus_gbits(ranks, size * bits / 32, us[name]), ceiling) for name in turns]
    checks = [measuring.check(*one) for one in zip(("one lane", "16 lanes", "no setting"), shares, strict=True)]
    return measuring.row([str(ranks), measuring.size_name(size), str(bits)], checks, ranks=ranks, size=size)


def in_a_cloud(context: Any) -> Table:
    if not hosts.exist():
        raise contestants.Failed("the hosts of a cloud need root")
    contestants.install({"iperf3": "iperf3", "nft": "nftables"})
    try:
        for host in range(4):
            cloud.limit(functools.partial(start_on, host), "eth0", CARD_MBIT, CONNECTION_MBIT)
        ceiling = iperf3_gbits()
        rows = [cloud_row(context, ranks, bits, ceiling) for ranks, bits in ((2, 32), (4, 32), (4, 8))]
    finally:
        for host in range(4):
            for words in ("tc qdisc delete dev eth0 root", "nft delete table ip cloud"):
                start_on(host, words.split()).wait()
    return ["hosts", "size", "bits"], rows


def by_lanes(context: Any) -> Table:
    size = 64 * MIB
    lanes = {"1": 1, "2": 2, "4": 4, "8": 8, "16": 16, "32": 32, "no setting": 0}
    rows = []
    for loss in ("0%", "0.1%"):
        with wide_area.netlab.Lab(2, delay="50ms", rate="1gbit", loss=loss) as network:

            def sample(count: int, network: Any = network) -> Any:
                return wide_area.pccl(network, context.build, [size], 3, ("-w", 3, *UNCOMPRESSED, "--lanes", count))[size]

            turns = {name: functools.partial(sample, count) for name, count in lanes.items()}
            us = measuring.Rounds(measuring.take_turns(turns, context.lab_rounds, "lanes")).medians()
        checks = [measuring.check(name, measuring.bus_gbits(2, size, us[name])) for name in lanes]
        rows.append(measuring.row([loss.replace("%", " %")], checks, rate=loss))
    return ["packets lost"], rows


def ring_order(context: Any) -> Table:
    size = 8 * MIB
    ranks = 6
    rows = []
    for seed in range(1, 4):
        choose = random.Random(seed).choice
        with wide_area.netlab.Lab(ranks, delay="5ms") as network:
            for one, other in itertools.combinations(range(ranks), 2):
                rate = choose((50, 100, 200, 400))
                network.command(f"set {one} {other} rate {rate}mbit")
                network.command(f"set {other} {one} rate {rate}mbit")

            def sample(fixed: str, *options: str, network: Any = network) -> Any:
                with unittest.mock.patch.dict(os.environ, PCCL_FIXED_ORDER=fixed):
                    return wide_area.pccl(network, context.build, [size], 3, ("-w", 8, *UNCOMPRESSED, *options))[size]

            turns = {
                "order of joining": functools.partial(sample, "1"),
                "no setting": functools.partial(sample, ""),
                "optimized": functools.partial(sample, "", "--optimize"),
            }
            us = measuring.Rounds(measuring.take_turns(turns, context.lab_rounds, "order")).medians()
        gain = measuring.check("speed-up by optimizing", measuring.ratio(us["order of joining"], us["optimized"]))
        rows.append(measuring.row([str(seed), *map(measuring.time_name, us.values())], [gain], rate=seed))
    return ["network", "order of joining", "no setting", "optimized"], rows
