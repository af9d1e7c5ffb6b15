"""Draws the plots of docs/results/performance.md."""

import math
import pathlib
import sys

from contestants import BY_DEFAULT
from measuring import size_name

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parent.parent / "tools" / "dev"))
import figure  # noqa: E402

COLOURS = (figure.GREY, figure.GREEN, figure.BLUE, figure.ORANGE, figure.VIOLET, figure.RED)


def rows_of(result, *names):
    return [row["data"] for regime in result["regimes"] if regime["name"] in names for row in regime["rows"]]


def loopback(result):
    """Plots bus bandwidth over size, with a panel for each number of ranks."""
    rows = rows_of(result, "sizes", "large")
    if not rows:
        return None
    groups = sorted({row["ranks"] for row in rows})
    drawn, panels = figure.panels("All-reduce over TCP on one machine, float32 sum", 1, len(groups), sharey=True)
    for axes, ranks in zip(panels, groups):
        mine = sorted((row for row in rows if row["ranks"] == ranks), key=lambda row: row["size"])
        for name, colour in zip(result["contestants"], COLOURS):
            if points := [(row["size"], row["size"] * 2 * (ranks - 1) / ranks / row["us"][name] / 1e3) for row in mine if row["us"].get(name)]:
                axes.plot(*zip(*points), "o-", color=colour, label=name, markersize=4)
        axes.set(title=f"{ranks} ranks", xscale="log")
        axes.set_xticks([row["size"] for row in mine], [size_name(row["size"]) for row in mine], rotation=30)
        axes.minorticks_off()
    panels[0].set(ylabel="bus bandwidth, GB/s", ylim=(0, None))
    return figure.svg(drawn)


def collectives(result):
    """Draws heat maps: how many times faster PCCL is than the better of the others, by collective and size."""
    def others(row):
        return [us for name, us in row["us"].items() if us and not name.startswith("PCCL")]

    rows = [row for row in rows_of(result, "collectives") if others(row)]
    if not rows:
        return None
    lines = list(dict.fromkeys((row["collective"], row["ranks"]) for row in rows))
    sizes = sorted({row["size"] for row in rows})
    title = "Speed of PCCL, divided by the better of Open MPI and Gloo over TCP"
    drawn, panels = figure.panels(title, 1, 2, 1.2 + 0.32 * len(lines), sharey=True)
    for axes, (name, words) in zip(panels, (("PCCL", "PCCL over TCP"), (BY_DEFAULT, "PCCL with shared memory, its default"))):
        powers = [[math.nan] * len(sizes) for _ in lines]
        for row in filter(lambda row: row["us"].get(name), rows):
            x, y, factor = sizes.index(row["size"]), lines.index((row["collective"], row["ranks"])), min(others(row)) / row["us"][name]
            powers[y][x] = math.log2(factor)
            axes.text(x + 0.5, y + 0.5, f"{factor:.2f}", ha="center", va="center")
        axes.pcolor(powers, cmap="RdBu", vmin=-4.5, vmax=4.5, edgecolors="white", linewidth=2)
        axes.set_xticks([x + 0.5 for x in range(len(sizes))], map(size_name, sizes))
        axes.set_yticks([y + 0.5 for y in range(len(lines))], [f"{collective}, {ranks} ranks" for collective, ranks in lines])
        axes.set(title=words, ylim=(len(lines), 0))
        axes.grid(False)
    return figure.svg(drawn)


def wide_area(result):
    """Draws bars: the bus bandwidth of each link, compared with iperf3."""
    rows = rows_of(result, "wan", "wan-fast")
    if not rows:
        return None
    drawn, [axes] = figure.panels("Bus bandwidth over an emulated wide area", height_in=1.5 + 0.7 * len(rows))
    for i, (key, name) in enumerate((("iperf3_gbits", "iperf3 -P 16"), ("gbits", "float32"), ("quantized_gbits", "8 bits, counted as float32"))):
        if bars := [(y + 0.28 * (i - 1), row[key]) for y, row in enumerate(rows) if row.get(key)]:
            axes.bar_label(axes.barh(*zip(*bars), height=0.26, color=COLOURS[i], label=name), fmt="%.2f", padding=3)
    axes.set_yticks(range(len(rows)), [f"{row['ranks']} hosts, {row['round_trip_ms']} ms, {row['rate']}, {size_name(row['size'])}" for row in rows])
    axes.set(xlabel="Gbit/s", ylim=(len(rows) - 0.5, -0.5))
    return figure.svg(drawn)


def of(result):
    """{file name: SVG} of each plot that has data."""
    drawn = {"loopback": loopback(result), "collectives": collectives(result), "wide-area": wide_area(result)}
    return {f"performance-{name}.svg": svg for name, svg in drawn.items() if svg}
