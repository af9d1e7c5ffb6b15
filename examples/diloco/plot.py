"""The demo's plot: panels over one time axis. The module of pccl-perf-plot draws it, so that the demo needs only Python."""

import pathlib
import runpy
import shutil
import types
from dataclasses import dataclass

ACCURACY, LOSS, WORLD = "#0b6e4f", "#c2410c", "#1d4ed8"
LOST, JOINED = "#b91c1c", "#6d28d9"


@dataclass
class Marker:
    """An event. `kind` is "lost" or "joined"."""

    time_s: float
    label: str
    kind: str


@dataclass
class Curve:
    """The values of one panel, one for each time; None: unknown."""

    title: str
    colour: str
    values: list
    from_zero: bool = True


def loss_panel(losses, title="training loss", colour=LOSS):
    return Curve(f"{title}, nats", colour, losses)


def accuracy_panel(accuracies):
    """A panel of fractions, shown in percent."""
    return Curve("test accuracy, %", ACCURACY, [100 * a for a in accuracies], from_zero=False)


def writer():
    in_tree = pathlib.Path(__file__).resolve().parent / "../../tools/perf/plot.py"
    path = in_tree if in_tree.exists() else shutil.which("pccl-perf-plot")
    if not path:
        raise SystemExit("cannot draw the plot: pccl-perf-plot is not installed. Run this program in PCCL's source tree, or install PCCL's tools")
    return types.SimpleNamespace(**runpy.run_path(str(path)))


def render(title, times, panels, worlds, markers):
    """The SVG document: `panels`, and below them the number of peers. `times` are seconds since the start, with a value each in every curve."""
    svg = writer()

    def panel(curve, points, height):
        known = [(time_s, value) for time_s, value in points if value is not None]
        return svg.Panel(curve.title, [svg.Series("", known, curve.colour)], height=height, span=max(times, default=1.0), from_zero=curve.from_zero)

    stairs = [(time_s, world) for i, world in enumerate(worlds) for time_s in times[i : i + 2]]
    drawn = [*(panel(curve, zip(times, curve.values), 150) for curve in panels), panel(Curve("peers", WORLD, worlds), stairs, 90)]
    events = [(marker.time_s, marker.label, LOST if marker.kind == "lost" else JOINED) for marker in markers]
    return svg.render(title, drawn, x_title="time since the start, s", events=events)
