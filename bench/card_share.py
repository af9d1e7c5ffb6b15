#!/usr/bin/env python3
"""Measures the share of a cloud's network card that AutoDiLoCo's averages use while they run. Needs root, nftables and iperf3.

    sudo PYTHONPATH=build/python build/venv/bin/python bench/card_share.py

Each connection gets a sixteenth of its host's card. The peers use TLS, and their steps mostly sleep.
The share is the bytes that a peer has sent, over the time of its averages and iperf3's rate with 16 connections.
"""

from __future__ import annotations

import argparse
import contextlib
import functools
import os
import statistics
import sys
import tempfile
import time

import connections
import hosts
from every_call import BUILD
from processes import Child, Master

TENSORS = 48
WARM_SYNCS = 24


def train(options: argparse.Namespace) -> None:
    """Prints the bytes per second of this peer's averages after a warm-up."""
    import torch

    import pccl.torch

    torch.set_num_threads(1)
    model = torch.nn.ParameterList(torch.zeros(options.millions * 10**6 // TENSORS) for _ in range(TENSORS))
    change = torch.empty_like(model[0])
    with pccl.torch.Participant(pccl.torch.AutoDiLoCo, model, total_steps=100_000, min_peers=options.peers) as peer:
        marks = []
        for syncs in (WARM_SYNCS, WARM_SYNCS + options.syncs):
            while peer.status.outer_steps < syncs:
                change.normal_(0, 1e-3)
                for parameter in model:
                    parameter.data.add_(change)
                time.sleep(options.step_s)
                peer.step()
            marks.append((peer.status.tx_bytes, peer.status.communicating_s))
        sent, seconds = (last - first for first, last in zip(*marks, strict=True))
        print("RESULT", sent / seconds, seconds / options.syncs, peer.status.bits, flush=True)
        time.sleep(60)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--millions", type=int, default=12, help="parameters of the model")
    parser.add_argument("--peers", type=int, default=4)
    parser.add_argument("--card-mbit", type=int, default=160)
    parser.add_argument("--syncs", type=int, default=24)
    parser.add_argument("--step-s", type=float, default=0.05)
    options = parser.parse_args()
    if hosts.exist():
        return train(options)
    connections.wide_area.install({"iperf3": "iperf3", "nft": "nftables"})
    with hosts.made(), contextlib.ExitStack() as stack:
        for host in range(options.peers):
            start = functools.partial(hosts.Lab().start, host)
            connections.cloud.limit(start, "eth0", options.card_mbit, options.card_mbit // 16)
        card_bytes_per_s = connections.iperf3_gbits() * 1e9 / 8
        settings = {**os.environ, "XDG_STATE_HOME": stack.enter_context(tempfile.TemporaryDirectory())}
        listen = ("--listen", f"{hosts.SUBNET}.1:48100")
        master = stack.enter_context(Master(BUILD, *listen, lab=hosts.Lab(), env=settings))
        command = [sys.executable, __file__, *sys.argv[1:]]
        peers = [Child([*hosts.on(host), *command], env=settings | {"PCCL_MASTER": master.join}) for host in range(options.peers)]
        for peer in peers:
            stack.callback(peer.kill)
        results = [map(float, peer.find(r"RESULT (\S+) (\S+) (\d+)\n", 300).groups()) for peer in peers]
        rate, average_s, bits = map(statistics.median, zip(*results, strict=True))
    print(f"an average with {bits:.0f} bits takes {1e3 * average_s:.0f} ms, and uses {rate / card_bytes_per_s:.2f} of the card")


if __name__ == "__main__":
    main()
