#!/usr/bin/env python3
"""Measures for how much of its time AutoDiLoCo blocks a program with a model of real size, and its memory. Needs root.

    PYTHONPATH=build/python build/venv/bin/python bench/real_size.py

The hosts have 1 Gbit/s, a round trip of 50 ms and TLS. A synthetic step changes all parameters, and lasts a second.
"""

from __future__ import annotations

import argparse
import time

import torch
from fleet_hosts import hosts, master, on_each
from large_models import MILLION, model_of, resident

import pccl.torch


def live(rank: int, options: argparse.Namespace) -> str:
    model, dice = model_of(options.millions, options.dtype, 0), torch.Generator().manual_seed(rank)
    change = torch.zeros(MILLION, dtype=model[0].dtype)  # temporary tensors would fragment the heap, and count as PCCL's memory
    before, blocked_s = resident("VmRSS"), 0.0
    with pccl.torch.Participant(
        pccl.torch.AutoDiLoCo, model, master=master(), total_steps=options.steps, min_peers=options.peers
    ) as peer:
        start = time.monotonic()
        while not peer.done:
            end = time.monotonic() + 1
            change.normal_(0, 1e-3, generator=dice)
            for parameter in model:
                parameter.data.add_(change)
            time.sleep(max(0, end - time.monotonic()))
            blocked_s -= time.monotonic()
            status = peer.step()
            blocked_s += time.monotonic()
        end = time.monotonic()
    size = (resident("VmHWM") - before) / options.millions / MILLION
    return (
        f"blocked for {100 * blocked_s / (end - start):.1f} %, and for {time.monotonic() - end:.1f} s at the end; "
        f"{size:.1f} bytes per parameter; rounds of {status.round_steps} steps with {status.bits} bits"
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--millions", type=int, default=125, help="parameters of the model")
    parser.add_argument("--dtype", choices=("float32", "bfloat16"), default="float32")
    parser.add_argument("--peers", type=int, default=2)
    parser.add_argument("--steps", type=int, default=120)
    options = parser.parse_args()
    with hosts([1e9] * options.peers, 50) as network:
        print(*on_each(network, lambda rank: live(rank, options)), sep="\n")


if __name__ == "__main__":
    main()
