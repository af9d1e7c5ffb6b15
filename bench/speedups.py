#!/usr/bin/env python3
"""Measures the README's program with several scripts, beside torchft and DDP, and writes the chart and the table of training.md.

    PYTHONPATH=build/python build/venv/bin/python bench/speedups.py fleets baselines docs

`fleets` needs root and an idle machine, `baselines` trains without PCCL and needs root, and `docs` writes.
Results in docs/results/speedups.json are not measured again: delete their lines first.
"""

from __future__ import annotations

import argparse
import importlib
import pathlib
import statistics

import epochs
import measured
from fleet_rivals import RIVALS
from fleet_script import script_of

DOCS = pathlib.Path(__file__).resolve().parents[1] / "docs/results"
LARGE = "--epochs 1 --accumulation 8"
AUTOENCODER = f"autoencoder {LARGE} --steps 200 --batch 256 --rate 0.012 --pace-s 0.8"
LAST = f"larger-gpt {LARGE} --steps 160 --batch 16 --pace-s 2"
# The arguments of epochs.py. With accumulation, the learning rate is the best one of one machine, within a factor of two.
SCRIPTS = {
    "without gradient accumulation": {
        "GPT, 0.1 M parameters": "gpt",
        "autoencoder": "autoencoder",
        "image classifier": "images --epochs 1",
        "GPT, 3.2 M parameters": "larger-gpt --steps 1000 --batch 4 --pace-s 0.7",
        "LoRA on SmolLM2-135M": "finetune --epochs 1 --steps 160 --pace-s 5",
    },
    "with gradient accumulation": {
        "GPT, 0.1 M parameters": f"gpt {LARGE} --steps 300 --batch 32 --rate 0.008 --pace-s 0.8",
        "autoencoder": AUTOENCODER,
        "image classifier, SGD": f"sgd-images {LARGE} --steps 300 --batch 128 --rate 0.1 --pace-s 0.6",
        "rare class, clipped": f"rare-class {LARGE} --steps 400 --batch 16 --rate 0.004 --pace-s 0.4",
        "GPT, 3.2 M parameters": LAST,
    },
    "variants with accumulation": {
        "autoencoder; the clock starts when all machines have joined": f"{AUTOENCODER} --together",
        "larger GPT; `divide_accumulation=False`": f"{LAST} --undivided",
        "larger GPT; local network; one machine is away for a third of the time": f"{LAST} --fleet lan --regain",
    },
    "the smaller GPT on other fleets": {
        "local network": "gpt --fleet lan",
        "home links": "gpt --fleet home",
        "unequal machines": "gpt --fleet mixed",
        "2 machines": "gpt --fleet two",
        "8 machines": "gpt --fleet eight --steps 8000 --pace-s 0.1",
        "a run of 1200 steps instead of 4000": "gpt --steps 1200",
        "one machine is replaced after each tenth of the run": "gpt --fleet replaced",
        "a fifth machine has a tenth of the speed and of the bandwidth": "gpt --fleet slow-both",
        "another text at each site, with `different_data`": "texts --contestants AutoDiLoCo",
    },
    "an autoencoder on a large fleet": {
        "64 machines, with 200 steps each": "wide-autoencoder --fleet sixty-four --epochs 2 --steps 12800 --pace-s 0.7",
    },
}
WITH_RIVALS = {
    "GPT": "gpt",
    "autoencoder": "autoencoder",
    "image classifier": "images --epochs 1",
    "GPT, local network": "gpt --fleet lan",
    "GPT, home links": "gpt --fleet home",
    "GPT, unequal machines": "gpt --fleet mixed",
}
PACES_OF_DDP = {"gpt --fleet lan": 0.5, "gpt --fleet home": 0.05}
COLUMNS = {"same loss": 1, "same epochs": 1, "loss": 3, "alone": 3, "DDP": 3}
"""With their decimal places."""


def runs_of(arguments: str) -> list[str]:
    """The arguments for each seed. The chart's scripts with accumulation have three."""
    further = (1, 2) if arguments in SCRIPTS["with gradient accumulation"].values() else ()
    return [arguments, *(f"{arguments} --seeds {seed}" for seed in further)]


def mean_of(column: str, arguments: str, known: measured.Store) -> float:
    return statistics.fmean(known.all()[f"row: {run}"][column] for run in runs_of(arguments))


def of_rival(arguments: str, rival: str) -> str:
    """The other libraries get longer steps, so that their arithmetic on two cores does not count against them."""
    return f"{arguments} --contestants {rival} --pace-s {PACES_OF_DDP.get(arguments, 0.2) if rival == 'DDP' else 0.1}"


def measure(arguments: str, known: measured.Store, with_fleet: bool) -> None:
    options = epochs.parse(arguments.split())
    script = script_of(options.task, options.seeds[0], options)
    is_rival = options.contestant in RIVALS
    if with_fleet:
        run = epochs.times_of_rival if is_rival else epochs.on_fleet
        print(arguments, known.once(f"fleet: {arguments}", lambda: run(script, options) | epochs.origin()), flush=True)
    elif fleet := known.all().get(f"fleet: {arguments}"):
        known.put(f"row: {arguments}", (epochs.best_of_rival if is_rival else epochs.compared)(script, options, fleet, known))
    elif is_rival:
        epochs.losses_of_rival(script, options, known)


def table(known: measured.Store) -> str:
    head = ["script", "PCCL", *RIVALS, "PCCL for the same epochs", "PCCL's loss", "loss of one machine", "data-parallel loss"]
    rows = []
    for group, scripts in SCRIPTS.items():
        rows.append([f"**{group}**", *[""] * (len(head) - 1)])
        for label, arguments in scripts.items():
            own, *others = (f"{mean_of(column, arguments, known):.{places}f}" for column, places in COLUMNS.items())
            results = [known.all().get(f"row: {of_rival(arguments, rival)}") for rival in RIVALS]
            rows.append([label, own, *(f"{one['same loss']:.1f}" if one else "–" for one in results), *others])
    return measured.table(head, rows)


def table_of_settings(known: measured.Store) -> str:
    rows = []
    for rival, settings in RIVALS.items():
        tried = [known.all()[f"row: {of_rival(arguments, rival)}"]["tried"] for arguments in WITH_RIVALS.values()]
        rows += [[f"{rival}: {setting}", *(f"{one[str(setting)]:.2f}" for one in tried)] for setting in settings]
    return measured.table(["", *WITH_RIVALS], rows)


def chart(known: measured.Store) -> str:
    figure = importlib.import_module("figure")
    drawn, panels = figure.panels("Speed-up to the same loss, 4 machines against 1", columns=2, height_in=2.8)
    for axes, (group, scripts) in zip(panels, SCRIPTS.items(), strict=False):  # without the variants
        speedups = [mean_of("same loss", arguments, known) for arguments in scripts.values()]
        axes.bar_label(axes.barh(list(scripts), speedups, 0.6, color=figure.GREEN), fmt="%.1f×", padding=3)
        axes.axvline(1, color=figure.GREY, linestyle="--", linewidth=1, zorder=0.9)
        rows = len(scripts)
        axes.set(title=group.capitalize(), xlim=(0, 4), ylim=(rows - 0.5, -0.5), xticks=range(5))
        axes.xaxis.set_major_formatter("{x:g}×")
        axes.grid(False, axis="y")
    return str(figure.svg(drawn))


def write_docs() -> None:
    known = measured.Store(DOCS / "speedups.json")
    measured.fill(DOCS / "training.md", {"speedups": table(known)})
    measured.fill(DOCS / "training.md", {"rivals": table_of_settings(known)})
    (DOCS / "speedups.svg").write_text(chart(known))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("parts", nargs="+", choices=["fleets", "baselines", "docs"])
    parser.add_argument("--only", default="", help="the scripts whose arguments contain this text")
    options, known = parser.parse_args(), measured.Store(DOCS / "speedups.json")
    runs = [run for scripts in SCRIPTS.values() for arguments in scripts.values() for run in runs_of(arguments)]
    runs += [of_rival(arguments, rival) for arguments in WITH_RIVALS.values() for rival in RIVALS]
    chosen = [run for run in runs if options.only in run]
    # The environment of torchft has another Python, so it is used only if a result of torchft is missing.
    unknown = [run for run in chosen if f"row: {run}" not in known.all()]
    epochs.prepare(epochs.parse(run.split()).contestant for run in unknown)
    for part in ("fleets", "baselines"):
        for arguments in chosen if part in options.parts else ():
            measure(arguments, known, with_fleet=part == "fleets")
    if "docs" in options.parts:
        write_docs()


if __name__ == "__main__":
    main()
