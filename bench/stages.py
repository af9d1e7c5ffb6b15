"""Regimes for the sizes that training sends: equal work for all contestants, and the cost of each of PCCL's guarantees."""

from __future__ import annotations

import dataclasses
import functools
import importlib
import shutil
from typing import Any

contestants: Any = importlib.import_module("contestants")
measuring: Any = importlib.import_module("measuring")
MIB, RANKS = 1 << 20, 4
CALLS = {MIB: 100, 4 * MIB: 30, 16 * MIB: 10, 64 * MIB: 4}
STAGES = (
    "the bare ring",
    "+ checksums",
    "+ the copy of the input",
    "+ agreement",
    "+ a change of threads",
)
Table = tuple[list[str], list[Any]]


def times(context: Any, size: int, entries: dict[str, tuple[Any, ...]]) -> dict[str, float]:
    """An entry is a contestant's name and its options."""

    def sample(name: str, *options: Any) -> Any:
        return context.contestant(name).measure(RANKS, [size], CALLS[size], options)[size]

    present = {one.name for one in context.contestants}
    turns = {label: functools.partial(sample, *entry) for label, entry in entries.items() if entry[0] in present}
    us: dict[str, float] = measuring.Rounds(measuring.take_turns(turns, context.rounds, "")).medians()
    context.say(measuring.size_name(size), us)
    return us


def times_by_size(context: Any, entries: dict[str, tuple[Any, ...]]) -> dict[int, dict[str, float]]:
    """As `times`, with two sizes for each start of a contestant."""

    def samples(name: str, *options: Any) -> Any:
        small, large = list(CALLS)[:2], list(CALLS)[2:]
        measure = context.contestant(name).measure
        return measure(RANKS, small, CALLS[small[1]], options) | measure(RANKS, large, CALLS[large[1]], options)

    present = {one.name for one in context.contestants}
    turns = {label: functools.partial(samples, *entry) for label, entry in entries.items() if entry[0] in present}
    taken = measuring.take_turns(turns, context.rounds, "").items()
    return {size: measuring.Rounds({label: [one[size] for one in own] for label, own in taken}).medians() for size in CALLS}


def equal_work(context: Any) -> Table:
    ours, names = ("bare_ring", "PCCL"), ("bare_ring", "PCCL", "Open MPI", "Gloo")
    cases: dict[str, dict[str, tuple[str, ...]]] = {
        "all-reduce, two buffers": dict.fromkeys(names, ()) | {"Gloo": ("--apart",)},
        "all-reduce, in place": {name: ("--in-place",) * (name != "Gloo") for name in names},
    }
    for call in ("broadcast", "all-to-all"):
        cases[f"{call}, with a barrier"] = {
            name: ("--agree",) * (name not in ours) + ("--collective", call) for name in names[1:]
        }
    rows = []
    for call, options in cases.items():
        for size, us in times_by_size(context, {name: (name, *own) for name, own in options.items()}).items():
            better = min((us[name] for name in us if name not in ours and us[name]), default=None)
            others = {"times the better of Open MPI and Gloo": better, "times the bare ring": us.get("bare_ring")}
            checks = [measuring.check(words, measuring.ratio(other, us["PCCL"])) for words, other in others.items()]
            cells = [measuring.time_name(us[name]) if name in us else "" for name in names]
            rows.append(measuring.row([call, measuring.size_name(size), *cells], checks, collective=call, size=size))
    return ["call", "size", *names], rows


def with_tls(context: Any) -> Table:
    entries = {
        "bare_ring": ("bare_ring",),
        "bare_ring with the cipher": ("bare_ring", "--cipher"),
        "PCCL": ("PCCL",),
        "PCCL with TLS": ("PCCL with TLS",),
    }
    rows = []
    for size, us in times_by_size(context, dict(entries)).items():
        bare, sealed, plain, tls = (us[name] or float("nan") for name in entries)
        shares = {"times the ring with the cipher": sealed, "times PCCL plus the cipher": plain + sealed - bare}
        checks = [measuring.check(words, limit / tls) for words, limit in shares.items()]
        rows.append(measuring.row([measuring.size_name(size), *map(measuring.time_name, us.values())], checks, size=size))
    return ["size", *entries], rows


def by_openssl(context: Any) -> Table:
    """The newer release is that of conda-forge, which `make wheel` puts into the wheels."""
    if not shutil.which("micromamba"):
        raise contestants.Failed("the newer OpenSSL needs micromamba")
    folder = context.build / "openssl"
    if not folder.exists():
        contestants.visibly(["micromamba", "create", "--yes", "--quiet", "-p", folder, "-c", "conda-forge", "openssl>=3.1,<4"])
    preloads = {"openssl": "", folder / "bin/openssl": f"{folder}/lib/libcrypto.so.3 {folder}/lib/libssl.so.3"}
    names = [f"TLS of {contestants.call([program, 'version']).split()[1]}" for program in preloads]
    perf = context.build / "bin/pccl-perf"
    encrypted = [
        contestants.Program(name, perf, PCCL_INSECURE="0", PCCL_RECORDS="tls", LD_PRELOAD=preload)
        for name, preload in zip(names, preloads.values(), strict=True)
    ]
    with_both = dataclasses.replace(context, contestants=[*context.contestants, *encrypted])
    entries = {"Gloo": ("Gloo",)} | {name: (name, "--in-place") for name in ("PCCL", *names)}
    rows = []
    for size, us in times_by_size(with_both, dict(entries)).items():
        checks = [measuring.check(f"times Gloo, {name}", measuring.ratio(us.get("Gloo"), us[name])) for name in names]
        cells = [measuring.time_name(us.get(name)) for name in entries]
        rows.append(measuring.row([measuring.size_name(size), *cells], checks, size=size))
    return ["size", *entries], rows


def account(context: Any) -> Table:
    columns = {}
    for size in (MIB, 16 * MIB):
        for words, how in (("two buffers", ()), ("in place", ("--in-place",))):
            entries: dict[str, Any] = {stage: ("bare_ring", "--stages", count, *how) for count, stage in enumerate(STAGES, 1)}
            columns[f"{measuring.size_name(size)}, {words}"] = times(context, size, entries | {"PCCL": ("PCCL", *how)})
    rows = [
        [stage, *(f"{us[stage] / us[STAGES[0]]:.2f}" if all(us.values()) else "" for us in columns.values())]
        for stage in (*STAGES, "PCCL")
    ]
    return ["time, as a multiple", *columns], [measuring.row(cells, [], collective=cells[0]) for cells in rows]
