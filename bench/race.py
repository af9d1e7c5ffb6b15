#!/usr/bin/env python3
"""Runs the benchmark of epochs.py for one task on several fleets. Needs root.

PYTHONPATH=build/python build/venv/bin/python bench/race.py gpt lan cloud home mixed --contestants AutoDiLoCo DDP
"""

from __future__ import annotations

import argparse
import itertools
import pathlib

import epochs
from fleet_contestants import CONTESTANTS
from fleet_hosts import FLEETS
from fleet_rivals import RIVALS
from gain_tasks import TASKS
from measured import Store


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("task", choices=TASKS)
    parser.add_argument("fleets", nargs="+", choices=FLEETS)
    parser.add_argument("--contestants", nargs="+", choices=[*CONTESTANTS, *RIVALS, "limit"], default=["AutoDiLoCo"])
    parser.add_argument("--by-rate", action="store_true", help="has no effect: torchft and DDP always try several learning rates")
    parser.add_argument("--steps", type=int, help="of each machine; default: the task's")
    parser.add_argument("--seeds", type=int, nargs="+", default=[0])
    parser.add_argument("--pace-s", type=float, default=0.05, help="the cores must make a step of each machine in this time")
    parser.add_argument("--results", type=pathlib.Path, help="a folder: race.json gets the results, and gain.json the lone runs")
    options = parser.parse_args()
    epochs.prepare(options.contestants)
    known = Store(options.results and options.results / "gain.json")
    steps = options.steps or TASKS[options.task].steps
    for seed, fleet, name in itertools.product(options.seeds, options.fleets, options.contestants):
        length = f"--steps {steps * len(FLEETS[fleet])} --pace-s {options.pace_s}"
        result = epochs.measure(
            epochs.parse(f"{options.task} --fleet {fleet} --contestants {name} {length}".split()), seed, known
        )
        result |= {"speedup": result["same loss"], "time": round(len(FLEETS[fleet]) / result["same epochs"], 3)}
        print(key := f"{options.task} {steps} {fleet} {name} {seed}", result, flush=True)
        if options.results:
            Store(options.results / "race.json").put(key, result | epochs.origin() | {"pace_s": options.pace_s})


if __name__ == "__main__":
    main()
