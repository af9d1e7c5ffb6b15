"""Tests and measures PCCL on an NVIDIA GPU. It builds nothing except the backend of torch.distributed, and needs no network.

The parts run in turn, and the checks of a part run side by side. On a GPU, each part ends within five minutes.
The exit status is 0 if no check has failed. A speed below its bar is marked in the table, and does not change the status.
"""

import argparse
import json
import math
import os
import pathlib
import re
import resource
import signal
import subprocess
import sys

from parts import PARTS, TESTS
from runner import SKIPPED_STATUS, Outcome, Runner
from target import Device, Target

LIMIT_OF_PART_S = 290
LINES_OF_A_FAILURE = 25


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="gpu_check.sh",
        description=__doc__,
        epilog="parts:\n" + "\n".join(f"  {name:13}{part.summary}" for name, part in PARTS.items()),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("parts", nargs="*", metavar="PART", help="the default is all parts")
    parser.add_argument("--on", type=Device, choices=list(Device), default=Device.GPU, help="without a GPU, PyTorch uses the CPU")
    parser.add_argument("--only", type=re.compile, default="", metavar="REGEX", help="run only the checks with such a name")
    parser.add_argument("--build", type=pathlib.Path, default=TESTS.parents[1] / "build", help="the folder of the build")
    parser.add_argument("--out", type=pathlib.Path, help="the folder for logs and results; the default is BUILD/gpu-check")
    parser.add_argument("--jobs", type=int, help="the number of checks at a time; the default is half of the cores")
    parser.add_argument("--limit", type=float, metavar="SECONDS", help=f"the time for each part; {LIMIT_OF_PART_S} on a GPU")
    arguments = parser.parse_args()
    if unknown := [name for name in arguments.parts if name not in PARTS]:
        parser.error(f"there is no part {unknown[0]}. Choose from {', '.join(PARTS)}")
    return arguments


def write_rows(file: pathlib.Path, outcomes: list[Outcome], with_figures: bool) -> None:
    """Writes the lines of JSON that table.py reads."""
    lines = []
    for outcome in outcomes:
        row = {"kind": "check", "name": outcome.name, "verdict": outcome.verdict, "seconds": round(outcome.seconds)}
        lines.append(json.dumps(row))
        if with_figures:
            lines += [line for line in outcome.output().splitlines() if line.startswith("{")]
    file.write_text("\n".join(lines) + "\n")


def print_failure(outcome: Outcome) -> None:
    print(f"\n{outcome.name}: {outcome.verdict}. The end of {outcome.log}:")
    print("\n".join(outcome.output().splitlines()[-LINES_OF_A_FAILURE:]), flush=True)


def main() -> int:
    arguments = parse_arguments()
    target = Target(arguments.on, arguments.build.resolve())
    if not target.device_library.exists():
        print(f"{target.device_library} is missing. Build first; the CUDA code needs nvcc")
        return SKIPPED_STATUS if target.device is Device.EMULATOR else 1
    out = (arguments.out or target.build / "gpu-check").resolve()
    jobs = arguments.jobs or max(1, len(os.sched_getaffinity(0)) // 2)
    limit_s = arguments.limit or (LIMIT_OF_PART_S if target.is_gpu else math.inf)
    # A check that is stopped must not spend minutes on a core file.
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    # The checks are in other process groups, so SIGTERM must pass through the runner's cleanup.
    signal.signal(signal.SIGTERM, signal.default_int_handler)

    failures = []
    files = []
    for name in arguments.parts or PARTS:
        part = PARTS[name]
        checks = [check for check in part.checks(target) if arguments.only.search(check.name)]
        if not checks:
            continue
        outcomes = Runner(target.environment(), out / name, limit_s).run(checks, 1 if part.is_measurement else jobs)
        failures += [outcome for outcome in outcomes if outcome.is_failure]
        files.append(out / name / "rows.jsonl")
        write_rows(files[-1], outcomes, part.is_measurement)
    if not files:
        print(f"no check matches --only {arguments.only.pattern}. The parts print the names of their checks as they run")
        return 2

    for outcome in failures:
        print_failure(outcome)
    print(flush=True)
    subprocess.run([sys.executable, TESTS / "table.py", "--json", out / "results.json", *files], check=True)
    return 1 if failures else 0


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit("the check was interrupted")
