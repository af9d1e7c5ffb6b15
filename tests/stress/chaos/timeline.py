"""Draws the events of a run of chaos.py: a row per host, steps as ticks, faults as bars and marks, and steps per second below."""

import pathlib
import sys

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[3] / "tools" / "dev"))
import figure  # noqa: E402

COLORS = {"kill -9": "#c0392b", "master kill -9": "#c0392b", "SIGSTOP": "#8e44ad", "master SIGSTOP": "#8e44ad", "leave": "#7f8c8d",
          "path cut": "#d35400", "path cut one way": "#e67e22", "cut from master": "#f39c12", "parted": "#b9770e", "slow and lossy": "#2980b9",
          "invalid bytes": "#16a085", "router restart": "#2c3e50", "relay kill -9": "#e84393", "etcd kill -9": "#6c5ce7",
          "outage": "#795548", "all stopped": "#4a148c"}
TICKS = 1000  # the most in a row, so that the file stays small
LONGEST = 180  # seconds from the start; in a longer picture, the faults cover the steps


def draw(events, steps, trainers, seconds):
    seconds = min(max(seconds, 1), LONGEST)
    events, steps = [event for event in events if event["at"] < seconds], [step for step in steps if step[0] < seconds]
    drawn, (rows, rate) = figure.panels(f"Faults and steps of {trainers} trainers", 2, 1, 3 + 0.3 * trainers, sharex=True, height_ratios=(3, 1))
    for host in range(1, trainers + 1):
        slots = sorted({int(at / seconds * TICKS) for at, who in steps if who == host})
        firsts = [slot for before, slot in zip([None, *slots], slots) if before != slot - 1]
        lasts = [slot for slot, after in zip(slots, [*slots[1:], None]) if after != slot + 1]
        spans = [(first * seconds / TICKS, (last + 1 - first) * seconds / TICKS) for first, last in zip(firsts, lasts)]
        rows.broken_barh(spans, (host - 0.15, 0.3), color="#27ae60", linewidth=0, label="steps")
    for event in events:
        style = {"color": COLORS.get(event["kind"], "#333"), "label": event["kind"]}
        if event["until"]:
            rows.broken_barh([(event["at"], min(event["until"], seconds) - event["at"])], (event["host"] - 0.4, 0.8), alpha=0.55, **style)
        else:
            rows.plot(event["at"], event["host"], "o", markersize=5, **style)
    rows.set_yticks(range(trainers + 1), ["master", *(f"trainer {host}" for host in range(1, trainers + 1))])
    rows.set(xlim=(0, seconds), ylim=(trainers + 0.6, -0.6))
    bins = [0.0] * (int(seconds) + 1)
    for at, _ in steps:
        bins[min(int(at), len(bins) - 1)] += 1 / trainers
    rate.plot([i + 0.5 for i in range(len(bins))], bins, color=figure.GREY, linewidth=1)
    rate.set(xlabel="seconds", ylabel="steps/s")
    return figure.svg(drawn, columns=5)
