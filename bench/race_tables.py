#!/usr/bin/env python3
"""Writes the results in docs/training/race.json, which race.py --results fills, to race.svg and between the marks of race.md."""

from __future__ import annotations

import json
import pathlib
import re
import statistics
import sys

ROOT = pathlib.Path(__file__).resolve().parents[1]
sys.path.insert(0, str(ROOT / "tools/dev"))
import figure  # noqa: E402

DOCS = ROOT / "docs/training"
RESULTS = json.loads((DOCS / "race.json").read_text())
FLEETS = {"lan": "local network", "cloud": "cloud links", "home": "home links", "mixed": "unequal machines"}
CONTESTANTS = {
    "AutoDiLoCo": ("PCCL, AutoDiLoCo", figure.GREEN),
    "DiLoCo": ("PCCL, DiLoCo", "#8fc7b1"),
    "torchft": ("torchft, DiLoCo", figure.BLUE),
    "Hivemind": ("Hivemind", figure.ORANGE),
    "DDP": ("PyTorch DDP, Gloo", figure.GREY),
}
CONDITIONS = {
    "gpt 1000 two": "2 machines",
    "gpt 1000 eight": "8 machines",
    "gpt 300 cloud": "300 steps",
    "gpt 4000 cloud": "4000 steps",
    "gpt 1000 replaced": "one of the four is replaced after each tenth of the run",
    "gpt 1000 slow-steps": "a fifth machine has a tenth of the speed",
    "gpt 1000 slow-link": "a fifth machine has a tenth of the link",
    "gpt 1000 home-apart": "home links, and the machines start 20 steps apart",
    "gpt 1000 budget": "`max_gb_per_hour` allows a quarter of the bytes",
    "finetune 60 cloud": "fine-tuning of SmolLM2-135M with LoRA",
    "images 600 cloud": "image classifier",
    "images 600 home": "image classifier, home links",
    "autoencoder 600 cloud": "autoencoder",
    "autoencoder 600 home": "autoencoder, home links",
}


def speedups(race: str) -> list[float]:
    return [row["speedup"] for key, row in RESULTS.items() if key.startswith(f"{race} ")]


def cell(race: str) -> str:
    if not (values := speedups(race)):
        return "no result"
    return f"{statistics.fmean(values):.2f}" + (f" ({min(values):.2f} to {max(values):.2f})" if len(values) > 1 else "")


def table(head: list[str], rows: list[list[str]]) -> str:
    return "".join(f"| {' | '.join(row)} |\n" for row in [head, ["---", *["---:"] * (len(head) - 1)], *rows])


def chart() -> str:
    drawn, [axes] = figure.panels("How many times sooner four machines reach a model than one", height_in=3.8)
    for place, (name, (label, colour)) in enumerate(CONTESTANTS.items()):
        heights = [statistics.fmean(speedups(f"gpt 1000 {fleet} {name}") or [0]) for fleet in FLEETS]
        bars = axes.bar([x + 0.17 * (place - 2) for x in range(len(FLEETS))], heights, 0.16, color=colour, label=label)
        axes.bar_label(
            bars,
            [f"{height:.2f}" if height else "none" for height in heights],
            padding=2,
            fontsize=9,
            bbox={"color": "white", "pad": 0},
        )
    axes.axhline(1, color=figure.RED, linestyle="--", linewidth=1, zorder=0.9)
    axes.set(title="A GPT of 113 000 parameters, 1000 steps, emulated links. Below the line, one machine alone is faster.")
    axes.set(ylabel="times sooner", ylim=(0, 3.3), xticks=range(len(FLEETS)), xticklabels=FLEETS.values())
    axes.grid(False, axis="x")
    return figure.svg(drawn)


def main() -> None:
    fleets = [[label, *(cell(f"gpt 1000 {fleet} {name}") for fleet in FLEETS)] for name, (label, _) in CONTESTANTS.items()]
    others = [
        [words, "`{0} {2} --steps {1}`".format(*race.split()), cell(f"{race} AutoDiLoCo")]
        for race, words in CONDITIONS.items()
        if speedups(f"{race} AutoDiLoCo")
    ]
    tables = {"fleets": table(["", *FLEETS.values()], fleets), "conditions": table(["", "arguments", "times sooner"], others)}
    text = (DOCS / "race.md").read_text()
    for name, content in tables.items():
        text = re.sub(rf"(?<=<!-- measured: {name} -->\n).*?(?=<!-- end -->)", content, text, count=1, flags=re.DOTALL)
    (DOCS / "race.md").write_text(text)
    (DOCS / "race.svg").write_text(chart())


if __name__ == "__main__":
    main()
