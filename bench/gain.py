#!/usr/bin/env python3
"""Measures what more machines gain: one training loop alone, data-parallel, and at several peers with a method.

Each peer makes the steps of the lone process, with its batch and its learning rate. Data-parallel training is one process with
the batches of all peers. The gain is 0 for the held-out loss of the lone process, and 1 for that of data-parallel training.

    PYTHONPATH=build/python build/venv/bin/python bench/gain.py gpt DiLoCo async --seeds 0 1 2
"""

from __future__ import annotations

import argparse
import copy
import dataclasses
import functools
import multiprocessing
import pathlib
import statistics
import sys
from typing import Any

import torch
from gain_tasks import TASKS, Task

import pccl
import pccl.torch

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1] / "tools/dev"))
import measured  # noqa: E402

ALONE, PARALLEL = "alone", "data-parallel"
AUTO = {"outer_optimizer": "auto"}
FAULT_FACTOR, REPLACE_EVERY = 1000, 10


def bits(datatype: pccl.DataType) -> dict[str, Any]:
    return {"quantization": pccl.QuantizationOptions(datatype, pccl.QuantizationAlgorithm.BLOCK_SCALE)}


METHODS: dict[str, tuple[str, dict[str, Any]]] = {
    "DiLoCo": ("DiLoCo", AUTO),
    "8-bit": ("DiLoCo", AUTO | bits(pccl.DataType.INT8)),
    "4-bit": ("DiLoCo", AUTO | bits(pccl.DataType.INT4)),
    "streaming": ("StreamingDiLoCo", AUTO),
    "sparse": ("SparseLoCo", AUTO),
    "async": ("AsyncDiLoCo", AUTO),
    "eager": ("EagerDiLoCo", AUTO),
    "CO2": ("CO2", AUTO),
    "auto-gossip": ("Gossip", AUTO),
    "plain-average": ("DiLoCo", {"outer_optimizer": "sgd", "outer_lr": 1.0}),
    "published-DiLoCo": ("DiLoCo", {}),
    "gossip": ("Gossip", {}),
}


@dataclasses.dataclass(frozen=True)
class Run:
    task: str
    method: str
    peers: int
    steps: int
    sync_every: int
    seed: int = 0
    trouble: str = ""  # "fault" or "churn", at the last peer

    def baseline(self, method: str) -> Run:
        return dataclasses.replace(self, method=method, peers=1 if method == ALONE else self.peers, sync_every=0, trouble="")

    def key(self) -> str:
        return " ".join(map(str, dataclasses.astuple(self))).strip()


@functools.cache
def task_of(name: str) -> Task:
    return TASKS[name]()


def live(run: Run, rank: int, master: str, dice: torch.Generator) -> list[float] | None:
    """Trains a fresh model, or that of the run. The first peer returns its held-out loss, and in gossip also that of its own
    model before the last average. None: this peer is to be replaced."""
    task = task_of(run.task)
    torch.manual_seed(run.seed)
    model = task.model().train()
    trained = [parameter for parameter in model.parameters() if parameter.requires_grad]
    optimizer = torch.optim.AdamW(trained, task.rate, (0.9, 0.95), weight_decay=0.01, fused=True)
    trainer = None
    if run.method in METHODS:
        name, settings = METHODS[run.method]
        settings = settings | {"communicator": pccl.Communicator(master), "sync_every": run.sync_every, "min_peers": run.peers}
        trainer = getattr(pccl.torch, name)(model, **settings).__enter__()
    first = trainer.status.inner_steps if trainer else 0
    trouble = run.trouble if rank == run.peers - 1 else ""
    for step in range(first, run.steps):
        if trainer and trouble == "churn" and step != first and step % (REPLACE_EVERY * run.sync_every) == 0:
            trainer.close()
            return None
        rate = task.rate * min((step + 1) / task.warm_up, 1 - step / run.steps)
        is_faulty = trouble == "fault" and step // run.sync_every == run.steps // run.sync_every // 2
        optimizer.param_groups[0]["lr"] = rate * FAULT_FACTOR if is_faulty else rate
        optimizer.zero_grad()
        torch.autograd.backward(task.loss(model, task.draw(task.batch * (run.peers if run.method == PARALLEL else 1), dice)))
        torch.nn.utils.clip_grad_norm_(trained, 1.0)
        optimizer.step()
        if trainer:
            trainer.step()
    own = copy.deepcopy(model) if "gossip" in run.method else None
    if trainer:
        trainer.finish(last_round=True)
        if trainer.status.outlier_rounds and run.trouble != "fault":
            sys.exit(f"{run.key()}: a sound contribution was clipped")
    with torch.no_grad():
        return [float(task.loss(each.eval(), task.held_out)) for each in (model, own) if each is not None and rank == 0]


def peer(run: Run, rank: int, masters: Any, losses: Any) -> None:
    torch.set_num_threads(1)  # also makes the thread pool, which a fork does not inherit
    master, dice = masters.get(), torch.Generator().manual_seed(100 * run.seed + rank)
    while (loss := live(run, rank, master, dice)) is None:
        pass
    losses[: len(loss)] = loss


def measure(run: Run) -> list[float]:
    """The held-out losses of the first peer. The peers are forked before the master starts its threads."""
    task_of(run.task)
    context = multiprocessing.get_context("fork")
    masters, losses = context.SimpleQueue(), context.Array("d", 2)
    ranks = range(run.peers if run.method in METHODS else 1)
    processes = [context.Process(target=peer, args=(run, rank, masters, losses), daemon=True) for rank in ranks]
    for process in processes:
        process.start()
    with pccl.MasterNode("127.0.0.1:0", daemon=True) as master:
        master.run()
        for _ in processes:
            masters.put(master.join_string)
        while any(process.is_alive() for process in processes) and not any(process.exitcode for process in processes):
            next((process for process in processes if process.is_alive()), processes[0]).join(0.2)
    if any(process.exitcode for process in processes):
        sys.exit(f"{run.key()}: a peer has failed")
    return [round(loss, 5) for loss in losses[:]]


class Losses(measured.Store):
    """Measured losses by run. With a file, a run that it contains is not repeated."""

    def of(self, run: Run) -> float:
        def train() -> float:
            loss, own = measure(run)
            if own:
                self.put(dataclasses.replace(run, method=f"{run.method}-own").key(), own)
            return loss

        return float(self.once(run.key(), train))

    def gain(self, run: Run) -> float:
        """With one peer there is no data-parallel training: the result is then the share by which the loss is lower."""
        alone = self.of(run.baseline(ALONE))
        return (alone - self.of(run)) / (alone - self.of(run.baseline(PARALLEL)) if run.peers > 1 else alone)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("task", choices=TASKS)
    parser.add_argument("methods", nargs="+", choices=METHODS, help='the first nine have outer_optimizer="auto"')
    parser.add_argument("--peers", type=int, help="default: the task's")
    parser.add_argument("--steps", type=int, help="default: the task's")
    parser.add_argument("--sync-every", type=int, help="default: the task's")
    parser.add_argument("--seeds", type=int, nargs="+", default=[0])
    parser.add_argument(
        "--trouble",
        choices=("fault", "churn"),
        default="",
        help=f"one peer has {FAULT_FACTOR} times its rate for a round, or is replaced every {REPLACE_EVERY} rounds",
    )
    parser.add_argument("--results", type=pathlib.Path, help="a JSON file that keeps the losses; its runs are not repeated")
    options = parser.parse_args()
    torch.set_num_threads(1)
    task, losses = TASKS[options.task], Losses(options.results)
    shape = options.peers or task.peers, options.steps or task.steps, options.sync_every or task.sync_every
    for method in options.methods:
        runs = [Run(options.task, method, *shape, seed, options.trouble) for seed in options.seeds]
        gains = [losses.gain(run) for run in runs]
        each = ", ".join(f"{losses.of(run):.4f} ({gain:+.2f})" for run, gain in zip(runs, gains, strict=True))
        print(f"{runs[0].key():45} gain {statistics.fmean(gains):+.2f}; losses {each}", flush=True)


if __name__ == "__main__":
    main()
