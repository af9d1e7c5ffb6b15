#!/usr/bin/env python3
"""Measures how many times sooner a fleet reaches its held-out loss than its fastest machine alone. Needs root.

    PYTHONPATH=build/python build/venv/bin/python bench/race.py gpt lan cloud home mixed --contestants AutoDiLoCo DDP

Real peers train over emulated links. A step is stretched to --pace-s, as if a GPU made it, and the links are scaled to the model.
The lone machine gets a schedule of the length that it needs. torchft and Hivemind are installed into build/torchft-venv.
"""

from __future__ import annotations

import argparse
import dataclasses
import fcntl
import json
import multiprocessing
import os
import pathlib
import subprocess
import sys

import torch
from gain import ALONE, PARALLEL, Losses, Run, task_of
from gain_tasks import TASKS
from race_contestants import CONTESTANTS, LIGHTHOUSE_PORT, Loop, Machine
from race_hosts import ROOT, hosts, on_each

CLOUD = Machine(16)
FLEETS = {
    "lan": [Machine(1.6)] * 4,
    "cloud": [CLOUD] * 4,
    "home": [Machine(80)] * 4,
    "mixed": [CLOUD, Machine(16, pauses=True), Machine(16, 1.5), Machine(16, 3)],
    "two": [CLOUD] * 2,
    "eight": [CLOUD] * 8,
    "replaced": [*[CLOUD] * 3, Machine(16, is_replaced=True)],
    "slow-steps": [*[CLOUD] * 4, Machine(16, 10)],
    "slow-link": [*[CLOUD] * 4, Machine(160)],
    "home-apart": [Machine(80, starts_after=20 * rank) for rank in range(4)],
    "budget": [Machine(16, models_per_step=0.0065)] * 4,
}
ROUND_TRIP_STEPS = 0.1


def steps_alone(losses: Losses, run: Run, loss: float) -> float:
    """Interpolates between lone runs whose lengths differ by a factor of two."""

    def after(steps: int) -> float:
        return losses.of(dataclasses.replace(run.baseline(ALONE), steps=steps))

    steps = run.steps
    while steps > run.steps // 8 and after(steps) < loss:
        steps //= 2
    while steps < 4 * run.steps and after(2 * steps) > loss:
        steps *= 2
    return float(steps * 2 ** ((after(steps) - loss) / (after(steps) - after(2 * steps))))


def race(run: Run, machines: list[Machine], pace_s: float, losses: Losses) -> dict[str, float]:
    """`time` is 1 if the fastest machine never waits."""
    task, first_step = task_of(run.task), multiprocessing.RawValue("q")
    bits = 32 * sum(parameter.numel() for parameter in task.model().parameters() if parameter.requires_grad)

    def live(rank: int) -> tuple[float, float]:
        loop = Loop(task, machines, rank, run.steps, run.seed, pace_s, first_step)
        seconds = CONTESTANTS[run.method](loop)
        with torch.no_grad():
            return seconds, float(task.loss(loop.model.eval(), task.held_out)) if rank == 0 and run.method != "DDP" else 0.0

    with hosts([bits / (machine.link * pace_s) for machine in machines], 1e3 * ROUND_TRIP_STEPS * pace_s) as network:
        if run.method == "torchft":
            lighthouse = [pathlib.Path(sys.executable).with_name("torchft_lighthouse"), f"--bind=0.0.0.0:{LIGHTHOUSE_PORT}"]
            network.start(0, [*lighthouse, f"--min_replicas={run.peers}"], stderr=subprocess.DEVNULL)
        results = on_each(network, live)
    time, loss = max(results)[0] / (run.steps * pace_s), results[0][1] or losses.of(run.baseline(PARALLEL))
    return {
        "loss": round(loss, 4),
        "time": round(time, 3),
        "speedup": round(steps_alone(losses, run, loss) / run.steps / time, 2),
    }


def use_python_with_others() -> None:
    from survivors import torchft_python

    if sys.executable != (python := str(torchft_python(ROOT / "build"))):  # type: ignore[no-untyped-call]
        subprocess.run([python, "-m", "pip", "install", "--quiet", "hivemind==1.1.12"], check=True)
        os.execve(python, [python, *sys.argv], {"RUST_LOG": "error", **os.environ})


def keep(path: pathlib.Path, key: str, result: dict[str, float]) -> None:
    with path.open("a+") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        rows = sorted((json.loads(path.read_text() or "{}") | {key: result}).items())
        file.truncate(0)
        file.write("{\n" + ",\n".join(f"{json.dumps(name)}: {json.dumps(row)}" for name, row in rows) + "\n}\n")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("task", choices=TASKS)
    parser.add_argument("fleets", nargs="+", choices=FLEETS)
    parser.add_argument("--contestants", nargs="+", choices=CONTESTANTS, default=["AutoDiLoCo"])
    parser.add_argument("--steps", type=int, help="default: the task's")
    parser.add_argument("--seeds", type=int, nargs="+", default=[0])
    parser.add_argument("--pace-s", type=float, default=0.05, help="the cores must make a step of each machine in this time")
    parser.add_argument("--results", type=pathlib.Path, help="a folder: race.json gets the results, and gain.json the lone runs")
    options = parser.parse_args()
    if {"torchft", "Hivemind"} & set(options.contestants):
        use_python_with_others()
    torch.set_num_threads(1)
    losses, steps = Losses(options.results and options.results / "gain.json"), options.steps or TASKS[options.task].steps
    for seed in options.seeds:
        for fleet in options.fleets:
            for name in options.contestants:
                result = race(Run(options.task, name, len(FLEETS[fleet]), steps, 0, seed), FLEETS[fleet], options.pace_s, losses)
                print(key := f"{options.task} {steps} {fleet} {name} {seed}", result, flush=True)
                if options.results:
                    keep(options.results / "race.json", key, result)


if __name__ == "__main__":
    main()
