"""Compares "auto" with one machine, the plain average and data-parallel training, on 202 drawn runs.

It writes the losses to docs/results/population.json, and the table and the chart of training.md. It repeats no run that the
file has. Needs JAX and Matplotlib, and PyTorch for the real peers:

    PYTHONPATH=build/python:bench build/venv/bin/python -m population
"""

from __future__ import annotations

import argparse
import functools
import json
import pathlib
from collections.abc import Callable

from . import report, rule, runs

CONFIRMED = 10  # runs that real peers repeat
WAYS: dict[str, Callable[[runs.Run, float, int], float]] = {
    "alone": runs.alone,
    "data-parallel": runs.data_parallel,
    "plain": functools.partial(rule.simulated, is_plain=True),
    "auto": rule.simulated,
    "real": rule.real,
}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--docs", type=pathlib.Path, default=pathlib.Path(__file__).parents[2] / "docs/results")
    docs = parser.parse_args().docs
    file, drawn = docs / "population.json", [runs.draw(number) for number in range(runs.RUNS)]
    stored = json.loads(file.read_text()) if file.exists() else {}
    confirmed = [run for run in drawn if run.is_kept_out][:CONFIRMED]
    for run in drawn:
        row = stored.setdefault(str(run), {})
        row["rate"] = row.get("rate") or runs.best_rate(run)
        for name, train in WAYS.items():
            losses = row.setdefault(name, [])
            seeds = int(run in confirmed) if name == "real" else 3 if run.is_kept_out else 1
            losses += [round(train(run, row["rate"], seed), 6) for seed in range(len(losses), seeds)]
        report.store(stored, file)
        print(report.Result(run, row), flush=True)
    report.write([report.Result(run, stored[str(run)]) for run in drawn], docs)


if __name__ == "__main__":
    main()
