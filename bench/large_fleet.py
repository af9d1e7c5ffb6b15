#!/usr/bin/env python3
"""Measures the rounding error and the bytes of one round of AutoDiLoCo, with real peers on this machine.

    PYTHONPATH=build/python build/venv/bin/python bench/large_fleet.py 8 64

Each peer makes one known step: a part that all share, and noise of the same size.
"""

from __future__ import annotations

import argparse
import threading
from concurrent.futures import ThreadPoolExecutor

import torch

import pccl
import pccl.torch


def measure(peers: int, elements: int) -> tuple[float, float]:
    """Returns the error as a share of the average, and the bytes that a peer sends for a parameter."""
    generator, meeting = torch.Generator().manual_seed(0), threading.Barrier(peers)
    steps = torch.randn(peers, elements, generator=generator) + torch.randn(elements, generator=generator)

    def live(step: torch.Tensor) -> tuple[torch.Tensor, int]:
        weights = torch.zeros(elements, requires_grad=True)
        with (
            pccl.Communicator(master.join_string) as communicator,
            pccl.torch.AutoDiLoCo([weights], communicator=communicator, min_peers=peers) as trainer,
        ):
            weights.data += step
            before = trainer.status.tx_bytes
            meeting.wait(300)
            sent = trainer.end_round().tx_bytes - before
            return weights.detach().clone(), sent

    with pccl.MasterNode("127.0.0.1:0") as master, ThreadPoolExecutor(peers) as threads:
        master.run()
        models, sent = zip(*threads.map(live, steps), strict=True)
    if not all(torch.equal(model, models[0]) for model in models):
        raise SystemExit("large_fleet: the peers have different models")
    return float((models[0] - steps.mean(0)).norm() / steps.mean(0).norm()), sum(sent) / peers / elements


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("peers", type=int, nargs="+")
    parser.add_argument("--elements", type=int, default=4 << 20)
    options = parser.parse_args()
    torch.set_num_threads(1)
    for peers in options.peers:
        error, sent = measure(peers, options.elements)
        print(f"{peers} peers: error {error:.3f}, {sent:.2f} bytes a parameter", flush=True)


if __name__ == "__main__":
    main()
