"""Draws the plots of docs/results/training.md from the measurements of experiments.py."""

from __future__ import annotations

import importlib
import pathlib
import re
import sys
from collections.abc import Iterator
from typing import Any

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[2] / "tools" / "dev"))
figure: Any = importlib.import_module("figure")
figures: Any = importlib.import_module("figures")

Curves = dict[str, list[tuple[float, float]]]

WAYS = {
    "ddp": ("data-parallel", figure.GREY),
    "diloco": ("DiLoCo", figure.GREEN),
    "4bit": ("4 bits", figure.BLUE),
    "2bit": ("2 bits", figure.VIOLET),
    "256": ("sparse 256", figure.ORANGE),
    "64": ("sparse 64", figure.RED),
    "averaging": ("federated averaging", figure.GREY),
    "restored": ("variance restored", figure.GREEN),
    "plain": ("plain average", figure.ORANGE),
    "pushsum": ("push-sum", figure.BLUE),
}
ACCURACY = {"ylabel": "test accuracy", "ylim": (0.2, 0.9)}
LOSS = {"ylabel": "held-out loss, nats", "ylim": (3.6, 6.0)}
DISTANCE = {"ylabel": "distance of models from their mean", "yscale": "log", "ylim": (1e-3, 10)}
FAULTS = ("no fault", "one slow program", "a hang every minute", "a kill every minute", "all three")


def chart(title: str, across: str, upward: dict[str, Any], panels: dict[str, Curves]) -> str:
    """Panels in a row, each with curves over a logarithmic axis."""
    drawn, all_axes = figure.panels(title, 1, len(panels), sharex=True, sharey=True)
    for axes, (words, curves) in zip(all_axes, panels.items(), strict=True):
        for way, points in curves.items():
            axes.plot(*zip(*points, strict=True), label=WAYS[way][0], color=WAYS[way][1], gid=f"curve {way} {words}")
        axes.set(title=words, xlabel=across, xscale="log")
    first = all_axes[0]
    first.set(**upward)
    low, high = first.get_xlim()
    figure.plain_ticks(first.xaxis, (1, 2, 5) if high / low < 200 and len(panels) <= 2 else (1,))
    if upward.get("yscale"):
        figure.plain_ticks(first.yaxis)
    return str(figure.svg(drawn))


def goodput(rows: list[list[str]]) -> str:
    """A group of bars for each fault. `rows` are those of the table that bench/goodput.py prints, with its head."""
    drawn, [axes] = figure.panels("Goodput of 8 peers: the part of all possible steps that reaches the model")
    names = rows[0][2:]
    width = 0.9 / len(names)
    for i, (name, colour) in enumerate(zip(names, figure.COLOURS, strict=False)):
        places = [x + (i + 0.5) * width - 0.45 for x in range(len(rows) - 1)]
        bars = axes.bar(places, [float(row[2 + i]) for row in rows[1:]], width, label=name, color=colour)
        axes.bar_label(bars, fmt="%.2f", fontsize=7)
    axes.set_xticks(range(len(FAULTS)), FAULTS)
    return str(figure.svg(drawn))


def _of_methods(runs: Any) -> Iterator[tuple[str, str]]:
    sent = "megabytes sent by each peer"
    if runs.of("language"):
        panels = {f"inner optimizer {words}": figures.language_curves(runs, words.lower()) for words in ("AdamW", "Muon")}
        yield "language", chart("A language model: loss on held-out text by megabytes sent, 4 peers", sent, LOSS, panels)


def _of_gossip(runs: Any) -> Iterator[tuple[str, str]]:
    def tests(result: dict[str, Any]) -> Any:
        return result.get("tests") or [[point[0], point[3]] for point in result["curve"]]

    def distances(result: dict[str, Any]) -> Any:
        return [point for point in result.get("distances", []) if point[0]]

    def curves(values: Any, layers: int | None, own_start: bool | None) -> Any:
        return figures.gossip_curves(runs, values, layers=layers, **{"own-start": own_start})

    if runs.of("gossip"):
        rounds = "rounds of 10 steps"
        panels = {"one hidden layer": curves(tests, None, True), "four hidden layers": curves(tests, 4, True)}
        yield "gossip", chart("Accuracy by rounds, 8 peers with their own initial models", rounds, ACCURACY, panels)
        panels = {"own initial models": curves(distances, None, True), "one initial model": curves(distances, None, None)}
        yield "distance", chart("Distance between models, 8 peers", rounds, DISTANCE, panels)


def write(runs: list[Any], docs: pathlib.Path) -> None:
    """`runs` have the form of docs/results/training.json. The table of goodput is read from the page."""
    known, page = figures.Runs(runs), docs / "training.md"
    drawn = dict([*_of_methods(known), *_of_gossip(known)])
    if page.exists() and (table := re.search(r"^\| fault \| most possible.*?\n\n", page.read_text(), re.DOTALL | re.MULTILINE)):
        drawn["goodput"] = goodput([line.strip("| ").split(" | ") for line in table[0].splitlines() if line.startswith("| ")])
    for name, svg in drawn.items():
        (docs / f"training-{name}.svg").write_text(svg)
