"""The table and the chart of the population in training.md."""

from __future__ import annotations

import dataclasses
import json
import pathlib
import statistics
import sys
from typing import Any

import numpy as np

from .runs import Run

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[2] / "tools/dev"))
import measured  # noqa: E402

SMALLEST_LEAD = 0.005  # of data-parallel training, as a share of the loss: a smaller divisor would only magnify noise
MANY_ROUNDS = 30


@dataclasses.dataclass
class Result:
    run: Run
    losses: dict[str, list[float]]

    @property
    def lead(self) -> float:
        alone = statistics.fmean(self.losses["alone"])
        return max(alone - statistics.fmean(self.losses["data-parallel"]), SMALLEST_LEAD * alone)

    def gain(self, way: str = "auto", over: str = "alone") -> float:
        return (statistics.fmean(self.losses[over]) - statistics.fmean(self.losses[way])) / self.lead

    def __str__(self) -> str:
        differences = np.subtract(self.losses["plain"], self.losses["auto"]) / self.lead
        by_seed = ", ".join(f"{round(each, 2) + 0:+.2f}" for each in differences)
        gains = f'"auto" gains {self.gain():.2f} and the plain average {self.gain("plain"):.2f}'
        return f"{self.run}. {gains}" + (f" (difference by seed: {by_seed})" if differences.round(2).any() else "")


def table(groups: dict[str, list[Result]]) -> str:
    def column(group: list[Result]) -> dict[str, str]:
        def medians(some: list[Result]) -> str:
            return "{:.2f} ({:.2f})".format(*(statistics.median(each.gain(way) for each in some) for way in ("auto", "plain")))

        return {
            "runs": str(len(group)),
            f"median gain, {MANY_ROUNDS} or more rounds": medians([each for each in group if each.run.rounds >= MANY_ROUNDS]),
            "median gain, fewer rounds": medians([each for each in group if each.run.rounds < MANY_ROUNDS]),
            "runs worse than one machine": "{} ({})".format(*(sum(e.gain(way) < 0 for e in group) for way in ("auto", "plain"))),
            "runs more than 0.05 below the plain average": str(sum(each.gain(over="plain") < -0.05 for each in group)),
        }

    return by_columns('"auto" (plain average)', {name: column(group) for name, group in groups.items()})


def by_columns(corner: str, columns: dict[str, dict[str, str]]) -> str:
    first = next(iter(columns.values()))
    return measured.table([corner, *columns], [[name, *(column[name] for column in columns.values())] for name in first])


def store(rows: dict[str, Any], file: pathlib.Path) -> None:
    lines = ",\n".join(f"{json.dumps(key, ensure_ascii=False)}: {json.dumps(value)}" for key, value in rows.items())
    file.write_text(f"{{\n{lines}\n}}\n", encoding="utf-8")


def write_shared(corner: str, columns: dict[str, dict[str, str]], docs: pathlib.Path) -> None:
    measured.fill(docs / "training.md", {"shared": by_columns(corner, columns)})


def chart(groups: dict[str, list[Result]], path: pathlib.Path) -> None:
    from matplotlib import figure, rc_context

    drawn = figure.Figure(figsize=(6.4, 4.4), layout="constrained")
    axes = drawn.subplots()
    axes.axline((0, 0), slope=1, color="grey", linewidth=1, label="as the plain average")
    axes.axhline(0, color="grey", linewidth=1, linestyle=":", label="as one machine")
    for (name, group), marker in zip(groups.items(), "ox", strict=True):
        axes.scatter(
            *np.clip([[each.gain(way) for each in group] for way in ("plain", "auto")], -1.2, 2), marker=marker, label=name
        )
    axes.set(xlabel="gain of the plain average (cut at -1.2)", ylabel='gain of "auto" (cut at 2)')
    axes.legend(loc="lower right")
    with rc_context({"svg.fonttype": "none", "svg.hashsalt": "pccl"}):
        drawn.savefig(path, metadata={"Date": None})


def write(results: list[Result], docs: pathlib.Path) -> None:
    kept_out = [each for each in results if each.run.is_kept_out]
    groups = {"kept out, three seeds": kept_out, "chose the rule, one seed": [each for each in results if each not in kept_out]}
    apart = [abs(each.losses["real"][0] - each.losses["auto"][0]) / each.lead for each in results if each.losses["real"]]
    text = f"""{table(groups)}
- The worst run kept out: {min(kept_out, key=Result.gain)}.
- The run kept out that is lowest beside the plain average: {min(kept_out, key=lambda each: each.gain(over="plain"))}.
- The worst of all runs: {min(results, key=Result.gain)}.
- Real peers repeat {len(apart)} of the runs kept out. Their gains differ from the simulated ones by at most {max(apart):.2f}.
"""
    measured.fill(docs / "training.md", {"population": text})
    chart(groups, docs / "training-population.svg")
