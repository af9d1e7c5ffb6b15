"""AutoDiLoCo on links that are slow, long, full or blocked. Needs the Python package and PyTorch.

Exit status 77: a lab is not permitted on this machine.
"""

import multiprocessing
import os
import pathlib
import sys
import time

import torch
from cases import need_lab

import pccl.torch

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[2] / "bench"))
from fleet_hosts import hosts, master, on_each  # noqa: E402

SLOW, STEPS = 3, 500


def run(is_newcomer):
    def live(rank):
        model = torch.nn.ParameterList([torch.zeros(200_000)])
        if rank == SLOW and is_newcomer:
            begun.wait()
        try:
            settings = {"master": master(), "total_steps": STEPS, "min_peers": 4 - is_newcomer}
            with pccl.torch.Participant(pccl.torch.AutoDiLoCo, model, **settings) as peer:
                while not peer.done:
                    time.sleep(0.04)
                    model[0].data += torch.randn(200_000)
                    if peer.step().inner_steps > 10:
                        begun.set()
        except pccl.torch.Unfinished as end:  # the run has ended while it rested
            return end.code, peer.status.cannot_help
        return peer.steps, peer.status.left, peer.status.cannot_help, peer.status.digest

    begun = multiprocessing.Event()
    with hosts([20e6, 20e6, 20e6, 0.3e6], 5) as network:
        *others, slow = on_each(network, live)
    assert len(set(others)) == 1 and others[0][:3] == (STEPS, False, False), others
    assert slow[0] == 69 and (is_newcomer or slow[1]), slow


def join_over_a_long_path():
    """The link is fast, so the newcomer must not be refused. Evaluations keep the members' rounds short."""

    def live(rank):
        model = torch.nn.ParameterList([torch.zeros(200_000)])
        if rank == 1:
            begun.wait()
        with pccl.torch.Participant(pccl.torch.AutoDiLoCo, model, master=master(), total_steps=STEPS) as peer:
            first = peer.steps
            while not peer.done:
                time.sleep(0.04)
                model[0].data += torch.randn(200_000)
                if peer.step().inner_steps % 50 == 0:
                    peer.synchronize()
                    begun.set()
        return first, peer.status.digest

    begun = multiprocessing.Event()
    with hosts([200e6, 200e6], 100) as network:
        member, newcomer = on_each(network, live)
    assert newcomer[0] > 0 and newcomer[1] == member[1], (member, newcomer)


def train(steps, **settings):
    model = torch.nn.ParameterList([torch.zeros(100_000)])
    with pccl.torch.Participant(pccl.torch.AutoDiLoCo, model, master=master(), total_steps=steps, **settings) as peer:
        while not peer.done:
            time.sleep(0.05)
            model[0].data += torch.randn(100_000)
            peer.step()
    return peer.status


def train_with_a_blocked_pair():
    with hosts([20e6] * 9, 5) as network:
        for other in range(2, 7):  # one of them is among its four partners in the grid
            network.command(f"block 1 {other}")
        ends = on_each(network, lambda _: train(60, min_peers=9))
    assert {(one.digest, one.bits, one.contributors) for one in ends} == {(ends[0].digest, 8, 9)}, ends


def lose_members_of_a_grid():
    def live(rank):
        model = torch.nn.ParameterList([torch.zeros(100_000)])
        with pccl.torch.Participant(pccl.torch.AutoDiLoCo, model, master=master(), total_steps=50, min_peers=25) as peer:
            while not peer.done:
                time.sleep(0.3)
                model[0].data += 1 + torch.randn(100_000)
                if peer.step().inner_steps > 15 + 6 * rank and rank < 3:
                    time.sleep(0.04 * rank)  # within the average
                    os._exit(0)
        return peer.status.digest, peer.status.contributors, bool(model[0].min() > 10)

    def supervise(rank):
        return live(rank) if rank >= 3 or os.fork() == 0 else os.wait()

    with hosts([4e6] * 28, 5) as network:
        ends = on_each(network, supervise)[3:]
    assert set(ends) == {(ends[0][0], 25, True)}, ends


def start_apart():
    """The later links are made while the paths are full. If they counted as long, the first two peers would form a site."""
    with hosts([0.8e6] * 4, 0.1) as network:
        ends = on_each(network, lambda rank: time.sleep(rank) or train(STEPS))
    assert all(one.digest == ends[0].digest and one.contributors == 4 and one.round_steps < 60 for one in ends), ends


if __name__ == "__main__":
    need_lab()
    others = {"round_trip": join_over_a_long_path, "blocked": train_with_a_blocked_pair, "apart": start_apart}
    others["grid"] = lose_members_of_a_grid
    others.get(sys.argv[1], lambda: run(sys.argv[1] == "newcomer"))()
