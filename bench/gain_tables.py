#!/usr/bin/env python3
"""Writes the gains in docs/results/gain.json, which gain.py --results fills, to training.md."""

from __future__ import annotations

import json
import pathlib
import statistics

from gain import ALONE, PARALLEL, Losses, Run
from measured import fill
from measured import table as as_table

DOCS = pathlib.Path(__file__).resolve().parents[1] / "docs/results"
SEEDS = range(3)
Column = tuple[str, int, int, int, str]  # task, peers, steps, sync_every, trouble

TASKS: dict[str, Column] = {
    "GPT, 40 rounds": ("gpt", 4, 1000, 25, ""),
    "fine-tuning": ("finetune", 3, 60, 4, ""),
    "images": ("images", 4, 600, 20, ""),
    "autoencoder": ("autoencoder", 4, 600, 15, ""),
}
CONDITIONS: dict[str, Column] = {
    "2 peers": ("gpt", 2, 1000, 25, ""),
    "8 peers": ("gpt", 8, 1000, 25, ""),
    "rounds of 5 steps": ("gpt", 4, 1000, 5, ""),
    "rounds of 10 steps": ("gpt", 4, 1000, 10, ""),
    "rounds of 100 steps": ("gpt", 4, 1000, 100, ""),
    "a peer has 1000 times its rate for a round": ("gpt", 4, 1000, 25, "fault"),
}
ROWS = {
    "DiLoCo": "DiLoCo",
    "8-bit": "DiLoCo, 8 bits",
    "4-bit": "DiLoCo, 4 bits",
    "streaming": "streaming",
    "sparse": "sparse",
    "async": "async, eager, CO2",
    "auto-gossip": "gossip",
    "auto-gossip-own": "gossip, a peer's own model",
    "plain-average": "*plain average*",
    "published-DiLoCo": "*DiLoCo as published*",
    "gossip": "*gossip as published*",
}


def table(columns: dict[str, Column], path: pathlib.Path) -> str:
    known, losses = json.loads(path.read_text()), Losses(path)

    def runs(method: str, column: Column) -> list[Run]:
        task, peers, steps, sync_every, trouble = column
        planned = [Run(task, method, peers, steps, sync_every, seed, trouble) for seed in SEEDS]
        return [run for run in planned if run.key() in known]

    def loss(method: str, column: Column) -> str:
        values = [losses.of(run.baseline(method)) for run in runs("DiLoCo", column)]
        return f"{statistics.fmean(values):.3f}" if values else "–"

    def gain(method: str, column: Column) -> str:
        values = [losses.gain(run) for run in runs(method, column)]
        return f"{statistics.fmean(values):.2f}{'' if len(values) == len(SEEDS) else ' ¹²'[len(values)]}" if values else "–"

    rows = [[f"{name}: loss", *(loss(name, column) for column in columns.values())] for name in (ALONE, PARALLEL)]
    gains = [[words, *(gain(method, column) for column in columns.values())] for method, words in ROWS.items()]
    return as_table(["", *columns], rows + [row for row in gains if set(row[1:]) != {"–"}])


def main() -> None:
    tables = {"gain": table(TASKS, DOCS / "gain.json"), "conditions": table(CONDITIONS, DOCS / "gain.json")}
    fill(DOCS / "training.md", tables)


if __name__ == "__main__":
    main()
