"""Tables and mean curves of the measurements of experiments.py. Tables are written to docs/results/training.md."""

import itertools
import pathlib
import statistics
import sys

from language import FEWEST, FEWEST_MUON

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[2] / "tools/dev"))
import measured  # noqa: E402

NAMES = {"ddp": "data-parallel", "diloco": "DiLoCo", "async": "async", "eager": "eager", "streaming": "streaming", "co2": "CO2",
         "one": "one process, all data", "alone": "one process, its shard alone"}  # fmt: skip
WITH_AUTO = {"diloco": "DiLoCo", "streaming": "streaming", "async": "async, eager, CO2", "sparse": "sparse"}


def mean(values):
    known = [v for v in values if v is not None]
    return statistics.fmean(known) if known else None


def percent(runs):
    """The mean, and the largest distance of a seed from it."""
    values = [100 * r["result"]["accuracy"] for r in runs]
    if not values:
        return "–"
    spread = max(abs(v - statistics.fmean(values)) for v in values)
    return f"{statistics.fmean(values):.1f} ± {spread:.1f}" if len(values) > 1 else f"{values[0]:.1f}"


class Runs:
    def __init__(self, runs):
        self.runs = runs

    def of(self, group, **conditions):
        """The runs of a group with these options. `peers` and `churn` are properties of the run. A range allows each of its values."""
        out = []
        for run in self.runs:
            known = {**run["run"]["options"], "peers": run["run"]["peers"], "churn": run["run"]["churn"]}
            if run["run"]["group"] == group and all(known.get(key) in (value if isinstance(value, range) else [value]) for key, value in conditions.items()):
                out.append(run)
        return out

    def options(self, group, *keys):
        """The combinations of options that were run, in the order of the plan."""
        seen = {}
        for run in self.runs:
            if run["run"]["group"] == group:
                seen[tuple(run["run"]["options"].get(key) for key in keys)] = None
        return list(seen)


def table(head, rows):
    lines = ["| " + " | ".join(head) + " |", "|" + "|".join("---" if i == 0 else "---:" for i in range(len(head))) + "|"]
    return "\n".join(lines + ["| " + " | ".join(row) + " |" for row in rows])


def conditions_table(runs, rows):
    """`rows` have a name, a group and options. One process and data-parallel training come first."""
    conditions = [(split, peers) for split in ("random", "sorted") for peers in (4, 8)]
    cells = [["alone, on one shard", *(percent(runs.of("alone", split=split, shard=f"1/{peers}")) for split, peers in conditions), "0"],
             ["alone, on all data", *[percent(runs.of("one", split="random"))] * len(conditions), "0"]]  # fmt: skip
    for words, group, same in [("data-parallel", "methods", {"method": "ddp"}), *rows]:
        sent = mean([r["result"]["sent_mb"] for r in runs.of(group, split="random", peers=4, **same)])
        cells.append([words, *(percent(runs.of(group, split=split, peers=peers, **same)) for split, peers in conditions), f"{sent or 0:.1f}"])
    return table(["", "4 peers, random", "8 peers, random", "4 peers, sorted", "8 peers, sorted", "MB sent by each of 4 peers"], cells)


def methods(runs):
    return conditions_table(runs, [(NAMES[name], "methods", {"method": name}) for name in ("diloco", "streaming", "async", "eager", "co2")])


def auto(runs):
    rows = [(words, "auto", {"method": name, "inner": 25}) for name, words in WITH_AUTO.items()]
    rows += [(f"DiLoCo, rounds of {inner}", "auto", {"method": "diloco", "inner": inner}) for inner in (5, 10, 50, 100)]
    return conditions_table(runs, [*rows, ("DiLoCo as published", "methods", {"method": "diloco"})])


def largest_stable_rate(nesterov, momentum, fresh):
    """The coefficients of the cubic for outer steps on a quadratic. `fresh` is the share of an average that is not a round late."""

    def stable(rate):
        stale, a2, a1, a0 = 1 - fresh, -(1 + momentum), momentum, 0.0
        if nesterov:
            a2 += rate * fresh * (1 + momentum)
            a1 += rate * (stale * (1 + momentum) - fresh * momentum)
            a0 -= rate * stale * momentum
        else:
            a2 += rate * fresh
            a1 += rate * stale
        return abs(a0) < 1 and abs(a0 + a2) < 1 + a1 and abs(a1 - a0 * a2) < 1 - a0 * a0

    low, high = 0.0, 8.0
    for _ in range(50):
        middle = (low + high) / 2
        low, high = (middle, high) if stable(middle) else (low, middle)
    return low


def stability(runs):
    rows = []
    order = {"diloco": 0, "async": 1, "eager": 2}
    found = runs.options("stability", "method", "outer", "outer-rate", "momentum")
    for method, outer, rate, momentum in sorted(found, key=lambda o: (order[o[0]], o[3], o[2])):
        bound = largest_stable_rate(outer == "nesterov", momentum, {"diloco": 1.0, "async": 0.0, "eager": 0.25}[method])
        same = {"method": method, "outer": outer, "outer-rate": rate, "momentum": momentum}
        cells = [percent(runs.of("stability", split=split, **same)) for split in ("random", "sorted")]
        losses = [r["result"]["loss"] for r in runs.of("stability", split="random", **same)]
        loss = f"{statistics.fmean(losses):.2f}" if None not in losses else "not a number"
        rows.append([NAMES[method], outer, f"{rate:g}", f"{momentum:g}", f"{bound:.3f}", "exceeded" if rate > bound + 1e-6 else "", loss, *cells])
    return table(["", "outer", "rate", "momentum", "bound", "", "training loss", "random", "sorted"], rows)


def rounds(runs):
    rows = []
    for (inner,) in sorted(runs.options("rounds", "inner")):
        cells = [percent(runs.of("rounds", inner=inner, split=split)) for split in ("random", "sorted")]
        rows.append([f"{inner}", *cells, f"{mean(r['result']['sent_mb'] for r in runs.of('rounds', inner=inner)):.1f}"])
    return table(["steps in a round", "random", "sorted", "MB sent by a peer"], rows)


def co2(runs):
    rows = []
    for penalty, clip in runs.options("co2", "penalty", "clip"):
        cells = [percent(runs.of("co2", penalty=penalty, clip=clip, momentum=m)) for m in (0.2, 0.5, 0.8)]
        rows.append([{"none": "none", "gap": "gap-aware"}.get(penalty, f"constant {penalty}"), f"{clip:g}" if clip else "none", *cells])
    return table(["penalty", "clip", "momentum 0.2", "0.5", "0.8"], sorted(rows))


def compression(runs):
    rows = []
    for quantize, feedback in (("none", None), ("u8", None), ("u8", True), ("i8-block", None), ("i8-block", True), ("i4-block", None),
                               ("i4-block", True)):  # fmt: skip
        found = {s: runs.of("compression", quantize=quantize, split=s, **{"error-feedback": feedback}) for s in ("random", "sorted")}
        sent = mean([r["result"]["sent_mb"] for r in found["random"]])
        rows.append([quantize, "yes" if feedback else "no", percent(found["random"]), percent(found["sorted"]), f"{sent:.2f}" if sent else "–"])
    return table(["", "error feedback", "random", "sorted", "MB sent by a peer"], rows)


def sparse(runs):
    conditions = [{"split": split, "peers": peers} for split in ("random", "sorted") for peers in (4, 8)]

    def row(words, group, **same):
        sent = mean([r["result"]["sent_mb"] for r in runs.of(group, split="random", peers=4, **same)])
        return [*words, *(percent(runs.of(group, **same, **condition)) for condition in conditions), f"{sent:.2f}" if sent else "–"]

    rows = [row(("DiLoCo", "all", "all"), "methods", method="diloco")]
    for keep in (256, 64):
        for average in ("all", "senders"):
            rows.append(row(("sparse", f"{keep}", average), "sparse", keep=keep, mean=average, decay=None))
    rows.append(row(("sparse, no decay", "64", "senders"), "sparse", decay=1))
    rows.append(row(("DiLoCo, 4 bits", "all", "all"), "sparse", quantize="i4-block"))
    rows.append(row(("DiLoCo, 2 bits, decay 0.9", "all", "all"), "sparse", quantize="u2-block"))
    return table(["", "values sent of 4096", "divisor of the mean", "4 peers, random", "8 peers, random", "4 peers, sorted", "8 peers, sorted", "MB sent by each of 4 peers"], rows)


def churn(runs):
    rows = []
    for method, newcomers in runs.options("churn", "method", "newcomers"):
        same = {"method": method, "newcomers": newcomers}
        still = runs.of("churn", churn=0, method=method)
        moved = runs.of("churn", churn=10, **same)
        if moved:
            rows.append([NAMES[method] + (f", {newcomers}" if newcomers else ""), percent(still), percent(moved),
                         f"{mean([mean(r['result']['worlds']) for r in moved]):.2f}"])  # fmt: skip
    return table(["", "no churn", "one lost and one gained every tenth round", "peers in a round, mean"], sorted(rows))


def hidden(run):
    """The share of communication during which the caller did not wait."""
    r = run["result"]
    return 1 - r["waited_s"] / r["under_way_s"] if r["under_way_s"] else 0.0


def overlap(runs):
    rows = []
    for method in ("async", "eager", "co2", "streaming"):
        for run in sorted(runs.of("overlap", method=method), key=lambda r: int(r["run"]["options"]["step-time"][:-2])):
            r = run["result"]
            rows.append([NAMES[method], run["run"]["options"]["step-time"], f"{1000 * r['computed_s']:.0f}", f"{1000 * r['under_way_s']:.0f}", f"{1000 * r['waited_s']:.1f}",
                         f"{100 * max(0.0, hidden(run)):.1f} %"])  # fmt: skip
    return table(["", "a step", "computed, ms a round", "averages in flight", "waited", "hidden"], rows)


def reaches(run, accuracy):
    return next((point[2] for point in run["result"]["curve"] if point[3] >= accuracy), None)


RATES = (10, 50, 100, 1000)  # Mbit/s


def rates(runs):
    """Seconds until the first test with an accuracy of 80 %."""
    rows = []
    for method in ("ddp", "diloco", "streaming", "sparse"):
        curves = {r["run"]["path"]["rate"]: r["result"]["curve"] for r in runs.of("rates", method=method)}
        cells = [next((f"{point[2]:.1f}" for point in curves.get(f"{rate}mbit", []) if point[3] >= 0.8), "–") for rate in RATES]
        rows.append([NAMES.get(method, method), *cells])
    return table(["", *(f"{rate} Mbit/s" for rate in RATES)], rows)


def time(runs):
    rows = []
    for method in ("ddp", "diloco", "streaming", "async", "eager", "co2"):
        cells = []
        for peers in (4, 8):
            found = runs.of("time", method=method, peers=peers)
            if not found:
                cells += ["–"] * 3
                continue
            at = reaches(found[0], 0.8)
            cells += [f"{found[0]['result']['time_s']:.1f}", f"{at:.1f}" if at else "never", f"{100 * found[0]['result']['accuracy']:.1f}"]
        rows.append([NAMES[method], *cells])
    return table(["", "4 peers: 40 rounds, s", "80 % after, s", "%", "8 peers: 40 rounds, s", "80 % after, s", "%"], rows)


# ------------------------------------------------------------------------------------------------------------ gossip --

GRAPHS = {"ring": "ring", "random": "random regular, 4", "exponential": "exponential", "barabasi-albert": "Barabási–Albert, 2"}
LIMIT = 50  # rounds of a run


def rounds_to(run, accuracy):
    """The first tested round after which the peers' models have that accuracy, averaged over the peers."""
    r = run["result"]
    tests = r.get("tests") or [[point[0], point[3]] for point in r["curve"]]
    return next((step for step, reached in tests if reached >= accuracy), None)


def reached(runs):
    """Rounds to 80 %: the mean over the seeds and their largest distance from it, or the number of seeds that never reached it."""
    values = [rounds_to(r, 0.8) for r in runs]
    never = values.count(None)
    if not values or never == len(values):
        return "never" if values else "–"
    if never:
        return f"{never} of {len(values)} never"
    middle = statistics.fmean(values)
    return f"{middle:.0f} ± {max(abs(v - middle) for v in values):.0f}"


def of_gossip(runs):
    """Every measured way of mixing: its name in tables, and the options that select it."""
    yield "federated averaging", {"method": "diloco"}
    for variance, words in (("of-received", "variance restored"), ("none", "plain average")):
        for graph, name in GRAPHS.items():
            yield f"gossip, {words}, {name}", {"method": "gossip", "variance": variance, "graph": graph}
    yield "push-sum, exponential", {"method": "pushsum"}


def gossip(runs):
    rows = []
    for words, same in of_gossip(runs):
        cells = []
        for start, layers in ((True, None), (None, None), (True, 4)):
            if same["method"] == "diloco":
                start = None  # all peers begin with one model
            found = runs.of("gossip", split="random", layers=layers, **{"own-start": start}, **same)
            cells += [reached(found), percent(found)]
        sent = mean([r["result"]["sent_mb"] for r in runs.of("gossip", split="random", layers=None, **same)])
        rows.append([words, *cells, f"{sent:.1f}" if sent else "–"])
    return table(["", "own initial models: rounds to 80 %", "at the end, %", "one initial model: rounds to 80 %", "%", "own initial models, 4 hidden layers: rounds to 80 %", "%",
                  "MB sent by a peer (1 hidden layer)"], rows)  # fmt: skip


def gossip_sorted(runs):
    rows = []
    for words, same in of_gossip(runs):
        found = runs.of("gossip", split="sorted", **same)
        if found:
            together = mean([r["result"].get("mean_accuracy") for r in found])
            rows.append([words, percent(found), f"{100 * together:.1f}" if together else "–"])
    return table(["8 peers, sorted", "a peer's model, %", "the mean of all, %"], rows)


def distances(runs):
    at = (0, 5, 10, 20, 30, 40, LIMIT)
    rows = []
    for words, same in of_gossip(runs):
        found = runs.of("gossip", split="random", layers=None, **{"own-start": True}, **same)
        known = [dict([*r["result"]["distances"], [LIMIT, r["result"]["distance"]]]) for r in found]
        if known:
            rows.append([words, *(f"{mean([k.get(step) for k in known]):.2g}" for step in at)])
    return table(["", *(f"after {step}" for step in at)], rows)


def losses(runs):
    rows = []
    for who, words in (("none", "no peer"), ("leaves", "the two peers with the fewest neighbours"), ("hubs", "the two peers with the most neighbours")):
        found = [r for r in runs.of("losses") if r["run"]["lose"] == who]
        survivors = [[t["models"] for t in r["result"]["merged"] if not t["killed"]] for r in found]
        short = [[sum(models < 2 for models in peer[LIMIT // 2 :]) for peer in peers] for peers in survivors]
        rows.append([words, percent(found), f"{mean([sum(n > 0 for n in peers) for peers in short]):.1f} of {len(short[0])}" if short else "–",
                     f"{mean([sum(peers) for peers in short]):.1f}" if short else "–"])  # fmt: skip
    return table(["lost after half of the rounds", "survivors at the end, %", "survivors with a round of fewer than 2 models", "such rounds of all survivors"], rows)


def graph_losses(rows):
    """`rows` is the output of pccl-graph-losses."""

    def shown(value):
        return "–" if value is None else f"{value:.0f}"

    words = {"peers: leaves": "{} of the peers, with the fewest neighbours", "peers: any": "{}, random", "peers: hubs": "{}, with the most neighbours",
             "links: those of the hubs": "only the links of these {}", "links: any, as many": "the same number of random links"}  # fmt: skip
    keys = ("cut_links", "short_of", "cut_off", "mended_cut_off", "mended_too_few", "new_links")
    ordered = sorted(rows, key=lambda r: (r["percent"], list(words).index(r["loss"])))
    cells = [[words[r["loss"]].format(f"{r['percent']:g} %"), *(shown(r[key]) for key in keys)] for r in ordered]
    return table(["lost", "lost links", "lack messages", "cut off", "repaired: cut off", "repaired: too few neighbours", "new links"], cells)


# ---------------------------------------------------------------------------------------------------- language model --

LANGUAGE = {
    "ddp": ("data-parallel", {"method": "local"}),
    "diloco": ("DiLoCo", {"method": "diloco", "quantize": None, "peers": range(5), "seed": 1}),
    "4bit": ("DiLoCo, 4 bits", {"quantize": "uint4"}),
    "2bit": ("DiLoCo, 2 bits", {"quantize": "uint2", "decay": None}),
    "muloco": ("MuLoCo: 2 bits, decay 0.9, outer rate 0.8", {"quantize": "uint2", "decay": 0.9}),
    "256": ("sparse, 256 of 4096, mean of senders", {"keep": 256, "mean": "senders"}),
    "256all": ("sparse, 256 of 4096, mean of all", {"keep": 256, "mean": "all"}),
    "64": ("sparse, 64 of 4096, mean of senders", {"keep": 64, "mean": "senders"}),
    "64all": ("sparse, 64 of 4096, mean of all", {"keep": 64, "mean": "all"}),
}  # fmt: skip

STEP_S = 0.04  # the time of a step, for computed times


def sent_by(way, run, dense):
    """The factor that converts a run's megabytes: a data-parallel run sends the bytes of a DiLoCo round `dense` in every step."""
    return [[step, dense * step if way == "ddp" else sent, loss] for step, sent, loss in run["result"]["curve"]]


def dense_mb_of_round(runs):
    found = runs.of("language", **LANGUAGE["diloco"][1])
    return found[0]["result"]["sent_mb"] / len(found[0]["result"]["curve"]) if found else 0.0


def language(runs):
    """The loss, and its difference from that of DiLoCo with the same optimizer and seeds."""
    dense = dense_mb_of_round(runs)
    whole = mean([r["result"]["sent_mb"] for r in runs.of("language", **LANGUAGE["diloco"][1])])
    rows = []
    for way, (words, same) in LANGUAGE.items():
        cells = []
        for optimizer in ("adamw", "muon"):
            found = {r["run"]["options"]["seed"]: r["result"]["loss"] for r in runs.of("language", optimizer=optimizer, **same)}
            plain = {r["run"]["options"]["seed"]: r["result"]["loss"] for r in runs.of("language", optimizer=optimizer, **LANGUAGE["diloco"][1])}
            shared = [100 * (loss / plain[seed] - 1) for seed, loss in found.items() if seed in plain]
            cells += [f"{mean(found.values()):.3f}" if found else "–", f"{mean(shared):+.1f} %" if shared and way != "diloco" else "–"]
        sent = mean([sent_by(way, r, dense)[-1][1] for r in runs.of("language", **same)])
        if sent:
            rows.append([words, *cells, f"{sent:.2f}", f"{whole / sent:.3g}"])
    return table(["", "AdamW: loss", "change from DiLoCo's loss", "Muon: loss", "change from DiLoCo's loss", "MB sent by a peer", "DiLoCo's bytes / these"], rows)


def language_hundredth(runs):
    """The sparse method with less than a hundredth of DiLoCo's bytes. Each run is compared with that of DiLoCo with the same seed."""
    rows = []
    for peers, (optimizer, words), fewest in itertools.product(FEWEST, (("adamw", "AdamW"), ("muon", "Muon")), (FEWEST_MUON, FEWEST)):
        keep = fewest[peers]
        same = {"peers": peers, "optimizer": optimizer}
        dense = {r["run"]["options"]["seed"]: r["result"] for r in runs.of("language", method="diloco", quantize=None, **same)}
        for rate in sorted({r["run"]["options"].get("outer-lr") for r in runs.of("language", keep=keep, **same)}, key=lambda rate: rate or 1):
            found = runs.of("language", keep=keep, **same, **{"outer-lr": rate})
            pairs = [(dense[seed], r["result"]) for r in found if (seed := r["run"]["options"]["seed"]) in dense]
            if pairs:
                rows.append([f"{peers} peers, {words}", f"{keep}", f"{rate or 1:g}", *(f"{mean([r['loss'] for r in side]):.3f}" for side in zip(*pairs)),
                             ", ".join(f"{100 * (b['loss'] / a['loss'] - 1):+.1f}" for a, b in pairs),
                             f"{min(a['sent_mb'] / b['sent_mb'] for a, b in pairs):.0f}"])  # fmt: skip
    return table(["", "values of 4096", "outer rate", "loss: DiLoCo", "sparse", "difference by seed, %", "times fewer bytes"], rows)


def language_time(runs):
    """Seconds to the highest final loss of these ways, computed: the time of the steps and of the bytes, which do not overlap."""
    dense, curves = dense_mb_of_round(runs), {}
    for way in ("ddp", "diloco", "4bit", "2bit", "256", "64"):
        found = runs.of("language", optimizer="adamw", **LANGUAGE[way][1])
        if found:
            curves[way] = sent_by(way, found[0], dense)
    target = max((min(point[2] for point in curve) for curve in curves.values()), default=0.0)
    rows = []
    for way, curve in curves.items():
        step, sent, _ = next(point for point in curve if point[2] <= target)
        seconds = [step * STEP_S + 8 * sent / rate for rate in RATES]
        rows.append([LANGUAGE[way][0], f"{step}", *(f"{s:.0f}" for s in seconds)])
    return table([f"to a loss of {target:.2f}", "steps", "10 Mbit/s", "50 Mbit/s", "100 Mbit/s", "1 Gbit/s"], rows)


# ------------------------------------------------------------------------------------------------------------ curves --


def language_curves(runs, optimizer):
    """The loss by megabytes sent, for each way: the means over the seeds."""
    dense, out = dense_mb_of_round(runs), {}
    for way in ("ddp", "diloco", "4bit", "2bit", "256", "64"):
        found = [sent_by(way, r, dense) for r in runs.of("language", optimizer=optimizer, **LANGUAGE[way][1])]
        if found:
            out[way] = [(mean(p[1] for p in points), mean(p[2] for p in points)) for points in zip(*found)]
    return out


def gossip_curves(runs, values, **conditions):
    """Curves by way of mixing, on random regular graphs: the mean over seeds of `values(run)`."""
    ways = {"averaging": {"method": "diloco", "own-start": None}, "restored": {"method": "gossip", "graph": "random", "variance": "of-received"},
            "plain": {"method": "gossip", "graph": "random", "variance": "none"}, "pushsum": {"method": "pushsum"}}  # fmt: skip
    out = {}
    for way, same in ways.items():
        found = [values(r["result"]) for r in runs.of("gossip", split="random", **{**conditions, **same})]
        if found and found[0]:
            out[way] = [(points[0][0], mean([p[1] for p in points])) for points in zip(*found)]
    return out


LEGEND = """The tables of `make experiments`, which writes this file. training.md describes the model and the data.
Numbers without a unit are test accuracies in percent. Unless a table says otherwise, it has four peers.
Only the table auto has that outer optimizer. The others have the outer settings of the methods' papers.

stability      the bound is that of a quadratic of which a round removes everything
churn          steps of 8 ms; a peer is killed in rounds 10, 20 and 30, and another one is started
rates          seconds until 80 %; steps of 10 ms, round trips of 50 ms, 20 rounds, one seed; sparse: 64 values, mean of the senders
overlap        203 530 parameters, rounds of 10 steps, 100 Mbit/s and 50 ms; streaming: two fragments, overlap_steps 5
               hidden: the share of the time in which averages were in flight and the caller did not wait
gossip         eight peers, 50 rounds of 10 steps; own initial models: each peer has its own random initialization
distances      from the peers' own initial models
losses         eight peers in a Barabási–Albert graph with two neighbours; two are killed at the same time
language_time  seconds, computed from the curves with AdamW: steps of 40 ms, plus the time of the bytes
graph_losses   percent of the survivors or of all links, in 100 Barabási–Albert graphs of 50 peers with two neighbours
               lack messages: have lost a neighbour; cut off: are outside the largest connected part
"""
TABLES = {"auto": (auto,), "methods": (methods,), "rounds": (rounds,), "stability": (stability,), "co2": (co2,), "compression": (compression,), "sparse": (sparse,), "churn": (churn,), "time": (time,),
          "rates": (rates,), "overlap": (overlap,), "gossip": (gossip, gossip_sorted, distances), "losses": (losses,),
          "language": (language, language_hundredth, language_time)}  # fmt: skip


def write(runs, graphs, docs):
    """`runs` and `graphs` have the form of docs/results/training.json."""
    known = Runs(runs)
    page = docs / "training.md"
    if not page.exists():
        return
    tables = {}
    for group, makes in TABLES.items():
        tables |= {make.__name__: make(known) for make in makes if known.of(group)}
    if graphs:
        tables["graph_losses"] = graph_losses(graphs)
    full = "".join(f"\n{name}\n{made}\n" for name, made in tables.items())
    (docs / "training-tables.txt").write_text(f"{LEGEND}{full}")
    measured.fill(page, {name: made + "\n" for name, made in tables.items()})
