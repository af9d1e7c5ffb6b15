#!/usr/bin/env python3
"""Compares the main figures with those of a release, in turn, and fails if one is slower beyond the noise.

  bench/against_release.py [--release COMMIT] [--pairs 9]

The release is built once, in BUILD/release-COMMIT. The machine must be idle.
"""

from __future__ import annotations

import argparse
import pathlib
import random
import re
import statistics
import subprocess
import sys
from collections.abc import Callable, Sequence
from typing import Any

import contestants
import survivors

ROOT = pathlib.Path(__file__).resolve().parents[1]
KIB, MIB = 1 << 10, 1 << 20
TOLERANCE = 1.05
TLS, PLAIN = ({"PCCL_LOCAL_LINKS": "tcp", "PCCL_INSECURE": insecure} for insecure in "01")
SHARED_MEMORY = {"PCCL_LOCAL_LINKS": "auto", "PCCL_INSECURE": "0"}
Figure = Callable[[pathlib.Path], float]  # seconds, with this build
Perf: Any = contestants.Program
Survivors: Any = survivors.Contestant


def collective(environment: dict[str, str], ranks: int, size: int, calls: int, *options: str) -> Figure:
    def measure(build: pathlib.Path) -> float:
        samples = Perf("PCCL", build / "bin/pccl-perf", **environment).measure(ranks, [size], calls, options)
        return float(samples[size]["us"] / 1e6)

    return measure


def after_kill(build: pathlib.Path) -> float:
    return float(Survivors("pccl", build).run(64 * MIB, 10_000, random.uniform(0, 0.2)))


FIGURES: dict[str, Figure] = {
    "4 KiB, 2 ranks, TLS": collective(TLS, 2, 4 * KIB, 2000),
    "4 KiB, 4 ranks, TLS": collective(TLS, 4, 4 * KIB, 1000),
    "4 KiB, 2 ranks, plain TCP": collective(PLAIN, 2, 4 * KIB, 2000),
    "1 MiB, 4 ranks, TLS": collective(TLS, 4, MIB, 100),
    "1 MiB, 4 ranks, plain TCP": collective(PLAIN, 4, MIB, 200),
    "16 MiB, 4 ranks, TLS": collective(TLS, 4, 16 * MIB, 10, "-c", "0"),
    "16 MiB, 4 ranks, plain TCP": collective(PLAIN, 4, 16 * MIB, 10, "-c", "0"),
    "64 MiB, 2 ranks, TLS": collective(TLS, 2, 64 * MIB, 5, "-c", "0"),
    "64 MiB, 2 ranks, plain TCP": collective(PLAIN, 2, 64 * MIB, 5, "-c", "0"),
    "64 MiB, 2 ranks, TLS, 8 bits": collective(TLS, 2, 64 * MIB, 5, "-c", "0", "-q", "minmax:u8"),
    "1 MiB, 4 ranks, shared memory": collective(SHARED_MEMORY, 4, MIB, 200),
    "from a kill to the next 64 MiB": after_kill,
}


def is_slower(ratios: Sequence[float]) -> bool:
    """A sign test: with nine pairs, noise alone makes all but one slower in 2 % of the runs."""
    return statistics.median(ratios) > TOLERANCE and sum(ratio <= 1 for ratio in ratios) <= len(ratios) // 9


def compare(name: str, figure: Figure, builds: list[pathlib.Path], pairs: int) -> list[float]:
    """Prints a row, and returns the ratio of each pair."""
    times: dict[pathlib.Path, list[float]] = {build: [] for build in builds}
    for pair in range(pairs):
        for build in builds[:: 1 if pair % 2 else -1]:
            times[build].append(figure(build))
    ratios = [now / then for now, then in zip(*times.values(), strict=True)]
    medians = "".join(f"{1e3 * statistics.median(each):10.3g}" for each in times.values())
    print(f"{name:32}{medians}{statistics.median(ratios):7.2f}  {min(ratios):.2f} to {max(ratios):.2f}", flush=True)
    return ratios


def latest_release() -> str:
    """The first row of the table of releases in the manual's page on formats."""
    return str(re.findall(r"^\|.*\| ([0-9a-f]{7,}) \|$", (ROOT / "docs/internals/formats.md").read_text(), re.M)[0])


def build_release(commit: str, build: pathlib.Path) -> pathlib.Path:
    source = build / f"release-{commit}"
    if not (source / "build/ready").exists():
        (source / "build").mkdir(parents=True, exist_ok=True)
        archive = subprocess.run(["git", "-C", ROOT, "archive", commit], stdout=subprocess.PIPE, check=False)
        if archive.returncode != 0:
            sys.exit(f"this clone lacks the release {commit}. Run `git fetch --unshallow`")
        subprocess.run(["tar", "-x", "-C", source], input=archive.stdout, check=True)
        (source / "build/venv").unlink(missing_ok=True)
        (source / "build/venv").symlink_to(build / "venv")
        without = ["-DPCCL_BUILD_TESTS=OFF", "-DPCCL_BUILD_CUDA=OFF"]
        subprocess.run(["cmake", "--preset", "release", *without], cwd=source, check=True)
        targets = ["pccl-perf", "pccl-master", "pccl-python"]
        subprocess.run(["cmake", "--build", source / "build", "--target", *targets], check=True)
        (source / "build/ready").touch()
    return source / "build"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--build", type=pathlib.Path, default=ROOT / "build")
    parser.add_argument("--release", default=latest_release(), help="a commit; default: %(default)s")
    parser.add_argument("--pairs", type=int, default=9, help="turns of each build")
    parser.add_argument("--only", default="", metavar="WORDS", help="the figures whose names contain these words")
    options = parser.parse_args()
    builds = [options.build.resolve(), build_release(options.release, options.build.resolve())]
    print(f"{'':32}{'ms now':>10}{options.release:>10}{'ratio':>7}  range")
    slower = []
    for name, figure in FIGURES.items():
        if options.only not in name:
            continue
        # Among several figures, noise makes one look slower too often. So a second series must agree.
        if all(is_slower(compare(name, figure, builds, options.pairs)) for _ in range(2)):
            slower.append(name)
    print("slower than the release: " + "; ".join(slower) if slower else "no figure is slower beyond the noise")
    return 1 if slower else 0


if __name__ == "__main__":
    sys.exit(main())
