"""Compares shared epochs with and without `scale_lr` on the runs that are kept out, at three learning rates.

It writes the losses to docs/results/population-shared.json, and the table of training.md. It repeats no run of that file:

    PYTHONPATH=bench build/venv/bin/python -m population.shared
"""

from __future__ import annotations

import argparse
import dataclasses
import json
import math
import pathlib
import statistics
from typing import Any

import numpy as np

from . import report, runs
from .auto import within_one
from .models import TASKS, Array
from .scaled import FRAGMENTS, Scaled, Sync, Unscaled

SEEDS = {0.1: 1, 1: 3, 3: 3}  # by multiple of the best rate; a low rate has little noise
FIRST_KEPT_OUT = 147  # earlier runs have helped to choose this rule


def on_one_machine(run: runs.Run) -> runs.Run:
    return dataclasses.replace(run, rounds=round(run.steps * sum(run.speeds)), sync_every=1)


def simulated(run: runs.Run, rate: float, seed: int, scales: bool) -> float:
    """The fragments take turns, and an average arrives when the next one begins. Nothing is rounded."""
    power, interval = sum(run.speeds), max(1, round(run.steps / 250), min(run.sync_every // FRAGMENTS, run.steps // 80))
    rule = (Scaled if scales else Unscaled)(power, run.steps, FRAGMENTS * interval, interval + 1, run.inner_memory)
    peers = [runs.Peer(run, rate, seed, rank) for rank in range(len(run.speeds))]
    outer = TASKS[run.task].initial(seed)
    models, momentum, unsent = np.stack([outer] * len(peers)), 0 * outer, np.zeros((FRAGMENTS, len(peers)), np.float32)
    bases, part, factor = models.copy(), slice(0), 1.0
    for number in range(math.ceil(run.steps / interval) + FRAGMENTS - 1):
        first, step, fragment = min(number * interval, run.steps), min((number + 1) * interval, run.steps), number % FRAGMENTS
        if isinstance(rule, Scaled) and factor > 1.25 and peers[0].rate_jumps(first, step):
            factor = rule.factor = rule.allowed = 1.0
        exponent = (
            min(round(power), min(2, *map(peers[0].fall_at, (first, step - 1))) if run.optimizer == "SGD" else 4) if scales else 1
        )
        rule.inner_memory = max(3, round(1 / (1 - (1 - 1 / run.inner_memory) ** exponent)))
        for rank, peer in enumerate(peers):
            if own := round(step * peer.speed) - round(first * peer.speed):
                models[rank] = peer.train(models[rank], first, step - first, own, factor, exponent)
                unsent[:, rank] += own
        models[:, part] += outer[part] - bases[:, part]
        bases[:, part], factor = outer[part], rule.factor
        part = slice(len(outer) * fragment // FRAGMENTS, len(outer) * (fragment + 1) // FRAGMENTS)
        outer_step(rule, (fragment, step), bases[:, part] - models[:, part], unsent[fragment], (outer[part], momentum[part]))
        bases[:, part], unsent[fragment] = models[:, part], 0
    return runs.loss_of(run, outer)


def outer_step(rule: Unscaled, place: tuple[int, int], moves: Array, steps: Array, state: tuple[Array, Array]) -> None:
    (outer, momentum), weights = state, steps / steps.sum()
    average, squares, peers = weights @ moves, np.square(moves).sum(1), max(1.000001, 1 / float(weights @ weights))
    size, length = math.sqrt(weights @ squares), float(np.linalg.norm(average))
    if not 0 < length < math.inf:
        outer -= average if steps.any() else 0
        return
    cosine = float(average @ momentum / (length * np.linalg.norm(momentum) or 1))
    noise = within_one(((size / length) ** 2 - 1) / (peers - 1))
    u, c = rule.factors(Sync(*place, peers, size, noise, cosine, min(1, size**2 / float(outer @ outer))))
    momentum[:] = u * momentum + average
    outer -= max(1, min(1.9, math.sqrt(squares.max()) / length, steps.max() / float(weights @ steps))) * (average + c * momentum)


def measure(run: runs.Run) -> dict[str, Any]:
    best = runs.best_rate(lone := on_one_machine(run))
    row: dict[str, Any] = {"rate": best, "untrained": round(runs.loss_of(run, TASKS[run.task].initial(0)), 5)}
    for times, seeds in SEEDS.items():
        row[str(times)] = {"alone": [round(runs.alone(lone, times * best, 0), 5)]} | {
            way: [round(simulated(run, times * best, seed, way == "with"), 5) for seed in range(seeds)]
            for way in ("without", "with")
        }
    return row


def column(rows: list[dict[str, Any]], times: str) -> dict[str, str]:
    def over_alone(way: str) -> str:
        return f"{statistics.median(row[times][way][0] / row[times]['alone'][0] for row in rows):.3f}"

    def diverged(way: str) -> int:
        return sum(max(row[times][way]) > row["untrained"] for row in rows)

    ratios = [sum(row[times]["with"]) / sum(row[times]["without"]) for row in rows]
    return {
        "median loss over one machine's (without `scale_lr`)": f"{over_alone('with')} ({over_alone('without')})",
        "runs more than 2 % better than without": str(sum(ratio < 0.98 for ratio in ratios)),
        "runs more than 2 % worse than without": str(sum(ratio > 1.02 for ratio in ratios)),
        "the highest loss over that without": f"{max(ratios):.2f}",
        "runs with a seed above the untrained loss (without)": f"{diverged('with')} ({diverged('without')})",
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--docs", type=pathlib.Path, default=pathlib.Path(__file__).parents[2] / "docs/results")
    docs = parser.parse_args().docs
    file = docs / "population-shared.json"
    stored = json.loads(file.read_text(encoding="utf-8")) if file.exists() else {}
    drawn = [run for run in map(runs.draw, range(FIRST_KEPT_OUT, runs.RUNS)) if run.is_kept_out]
    for run in drawn:
        if str(run) not in stored:
            stored[str(run)] = measure(run)
            report.store(stored, file)
            print(run, stored[str(run)], flush=True)
    columns = {f"{times} × the best rate": column([stored[str(run)] for run in drawn], str(times)) for times in SEEDS}
    report.write_shared(f"{len(drawn)} runs", columns, docs)


if __name__ == "__main__":
    main()
