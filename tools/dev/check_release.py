"""Runs the checks that a release needs and CI leaves out. Each part makes a target of the Makefile. Ends with one table."""

from __future__ import annotations

import argparse
import os
import pathlib
import subprocess
import sys
import time
from typing import NamedTuple


class Part(NamedTuple):
    make: str
    what: str
    needs_root: bool = False
    script: str = ""
    """Runs after the target, in the build's virtual environment."""


PARTS = {
    "slow": Part("test-slow", "the tests with every seed and repetition"),
    "bare": Part("test-bare", "the tests as an ordinary user, with loopback only", needs_root=True),
    "asan": Part("asan", "address and undefined-behaviour sanitizers"),
    "tsan": Part("tsan", "thread sanitizer"),
    "coverage": Part("coverage", "a report of the lines that the tests run"),
    "analyzer": Part("lint DEEP=1", "clang-tidy on each file alone, with its full analyzer"),
    "mutants": Part("mutations", "the simulator detects every mutant"),
    "fuzz": Part("fuzz MINUTES=1", "a minute of each fuzzer"),
    "netlab": Part("netlab", "faults of an emulated wide area", needs_root=True),
    "stress": Part("stress", "44 000 simulations, restarts of the master, and churn"),
    "chaos": Part("chaos", "random faults of processes, master and network", needs_root=True),
    "memory": Part(
        "ready",
        "two peers of 300 million parameters under a memory limit",
        needs_root=True,
        script="tests/stress/memory_limit.py",
    ),
    "etcd": Part("test-ha", "several masters with a real etcd"),
    "torch": Part("test-torch", "PyTorch's suite for process groups"),
    "trainers": Part("test-frameworks", "the callbacks with DeepSpeed, and in other people's programs"),
    "emulator": Part("test-emulator", "the CUDA code on the emulator; fails without nvcc"),
    "packages": Part("test-packages", "Debian packages and the wheel on an empty system", needs_root=True),
    "wheels": Part("test-wheels", "the wheels with an old glibc, on x86-64 and 64-bit ARM"),
    "readme": Part("test-readme", "the first commands of README.md on an empty system", needs_root=True),
    "browser": Part("test-page", "the status page in a browser, and Prometheus"),
    "clusters": Part("test-clusters", "the examples for Slurm, SSH, torchrun and Kubernetes", needs_root=True),
    "arm": Part("test-aarch64", "kernels and formats on 64-bit ARM", needs_root=True),
    "posix": Part("test-posix", "faults and churn without the capabilities of Linux", needs_root=True),
    "windows": Part("test-windows", "the build for Windows under Wine, alone and with peers of Linux"),
    "macos": Part("macos", "the build for macOS links"),
    "speed": Part("bench-release", "the main figures beside those of the last release; needs an idle machine"),
    "docs": Part("docs", "the manual builds without a warning"),
}


def run(part: Part, log: pathlib.Path) -> str:
    """The result for the table. Without root, a part's tests would skip themselves and look like a success."""
    with log.open("w") as output:
        if part.needs_root and os.geteuid() != 0:
            print("This part needs root.", file=output)
            return "NEEDS ROOT"
        try:
            done = subprocess.run(["make", *part.make.split()], stdin=subprocess.DEVNULL, stdout=output, stderr=output)
            if part.script and done.returncode == 0:
                build = pathlib.Path(os.environ.get("BUILD", "build")).resolve()
                command = ["env", f"PYTHONPATH={build / 'python'}", str(build / "venv/bin/python"), *part.script.split()]
                done = subprocess.run(command, stdin=subprocess.DEVNULL, stdout=output, stderr=output)
        except KeyboardInterrupt:
            return "INTERRUPTED"
    return "passed" if done.returncode == 0 else "FAILED"


def commit() -> str:
    """Ends with + if the tree has changes. An unpacked archive has no commit."""
    described = subprocess.run("git describe --always --exclude='*' --dirty=+", shell=True, capture_output=True, text=True)
    return described.stdout.strip() or "-"


def main() -> int:
    listed = "\n".join(f"  {name:10}{part.what} (make {part.make})" for name, part in PARTS.items())
    as_written = argparse.RawTextHelpFormatter
    parser = argparse.ArgumentParser(description=__doc__, epilog=f"parts:\n{listed}", formatter_class=as_written)
    parser.add_argument("--logs", type=pathlib.Path, required=True, help="the folder for the output of each part")
    parser.add_argument("parts", nargs="*", default=list(PARTS), help="default: all")
    arguments = parser.parse_args()
    if unknown := [name for name in arguments.parts if name not in PARTS]:
        parser.error(f"there is no part {unknown[0]!r}. The parts are: {', '.join(PARTS)}")

    arguments.logs.mkdir(parents=True, exist_ok=True)
    results = dict.fromkeys(arguments.parts, ("NOT RUN", 0.0, "-"))
    for name in results:
        log, begin, checked = arguments.logs / f"{name}.log", time.monotonic(), commit()
        print(f"{name}: make {PARTS[name].make} > {log}", flush=True)
        results[name] = run(PARTS[name], log), (time.monotonic() - begin) / 60, checked
        if results[name][0] == "INTERRUPTED":
            break
    print(f"\n{'part':10}{'result':13}{'minutes':>7}  {'commit':11}checks")
    for name, (result, minutes, checked) in results.items():
        print(f"{name:10}{result:13}{minutes:7.1f}  {checked:11}{PARTS[name].what}")
    return 0 if all(result == "passed" for result, *_ in results.values()) else 1


if __name__ == "__main__":
    sys.exit(main())
