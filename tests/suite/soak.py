"""Searches for faults for a given time, with a fresh seed and with the tests that CI leaves out.

The sanitizer's tests run first. Each of the other parts gets a share of the remaining time, and takes its tests in an order that
the seed decides. A test that has begun runs to its end. The last lines have a command that repeats each failure.
"""

import argparse
import dataclasses
import pathlib
import random
import re
import secrets
import shlex
import subprocess
import sys
import time
from collections.abc import Callable

import run
import schedule
import skips


@dataclasses.dataclass(frozen=True)
class Part:
    name: str
    share: float
    batch: int
    """The number of tests that one call of ctest gets. The time is checked between two calls."""
    takes: Callable[[schedule.Test], bool]
    is_serial: bool = False


# A test belongs to the first part that takes it.
PARTS = (
    Part("timed", 0.15, 2, lambda test: bool({"timed", "alone"} & test.labels), is_serial=True),
    Part("churn", 0.05, 3, lambda test: "stress" in test.labels),
    Part("simulators", 0.2, 60, lambda test: "sim" in test.labels),
    Part("native", 0.2, 24, lambda test: test.target == "soak" and not {"python", "released"} & test.labels),
    Part("python", 0.4, 9, lambda test: test.target == "soak"),
)


def draw(tests, seed):
    """Returns the tests of each part, in the order of this seed."""
    remaining = [test for test in tests if test.target in ("soak", *run.CI_TARGETS)]
    random.Random(seed).shuffle(remaining)
    drawn = {}
    for part in PARTS:
        drawn[part] = [test for test in remaining if part.takes(test)]
        remaining = [test for test in remaining if not part.takes(test)]
    return drawn


def repetition_of(test, build, seed):
    words = ["python3", "tests/suite/run.py", "--build", str(build), "--target", test.target, "--seed", str(seed)]
    name = re.sub(r"[][.*+?^$()|\\]", r"\\\g<0>", schedule.short_name(test.name))
    return shlex.join([*words, *["--timed"] * ("timed" in test.labels), "-R", f"^{name}($| )"])


class Search:
    def __init__(self, build, tests, jobs):
        self.build = build
        self.tests = {test.name: test for test in tests}
        self.jobs = jobs
        self.results = run.Results(build)
        self.calls = 0
        self.repetitions = []
        """The command that repeats each failure."""

    def run_sanitized(self, command, seed):
        command = f"{command} SEED={seed}"
        if subprocess.run(command, shell=True).returncode != 0:
            self.repetitions.append(command)

    def run_part(self, part, tests, seed, end):
        """Runs one batch of `tests`, and further ones until the time `end`."""
        for first in range(0, len(tests), part.batch):
            print(f"== {part.name}: from test {first + 1} of {len(tests)}, with the seed {seed}", flush=True)
            numbers = ",".join(str(test.number) for test in tests[first : first + part.batch])
            selection = "--parallel", "1" if part.is_serial else self.jobs, "-I", f"0,0,0,{numbers}"
            self.calls += 1
            earlier_skips = len(self.results.skips)
            cases = self.results.run(f"soak-{self.calls}", *selection, is_timed=part.is_serial)
            failed = {case.get("name") for case in cases if case.get("status") == "fail"}
            failed |= {name for name, _ in skips.unexpected(self.results.skips[earlier_skips:])}
            self.repetitions += [repetition_of(self.tests[name], self.build, seed) for name in sorted(failed)]
            if time.monotonic() >= end:
                return

    def run_round(self, seed, end):
        """Runs each part once. A part that ends early leaves its time to the later ones."""
        run.prepare_environment(seed, is_brief=True)
        drawn = draw(self.tests.values(), seed)
        for index, part in enumerate(PARTS):
            share = part.share / sum(later.share for later in PARTS[index:])
            now = time.monotonic()
            self.run_part(part, drawn[part], seed, now + share * (end - now))


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--build", required=True, type=pathlib.Path)
    parser.add_argument("--minutes", required=True, type=float)
    parser.add_argument("--seed", type=int, default=secrets.randbelow(1 << 30), help="default: a fresh one")
    parser.add_argument("--jobs", default=str(run.DEFAULT_JOBS))
    parser.add_argument("--sanitized", metavar="COMMAND", help="runs the sanitizer's tests; it gets the argument SEED=N")
    parser.add_argument("--tables", type=pathlib.Path, default=schedule.HERE, help="the folder of schedule.txt and targets.txt")
    arguments = parser.parse_args()
    if not 0 <= arguments.minutes <= 10_000:
        parser.error(f"--minutes is {arguments.minutes}, and must be from 0 to 10000")
    end = time.monotonic() + 60 * arguments.minutes
    tests, unused = schedule.apply(arguments.build, arguments.tables)
    run.check_tables(tests, unused, ["soak", *run.CI_TARGETS])

    search = Search(arguments.build, tests, arguments.jobs)
    seed = arguments.seed
    print(f"the seed is {seed}", flush=True)
    if arguments.sanitized:
        search.run_sanitized(arguments.sanitized, seed)
    search.run_round(seed, end)
    while time.monotonic() < end:
        seed = random.Random(seed).randrange(1 << 30)
        search.run_round(seed, end)
    has_passed = search.results.conclude() and not search.repetitions
    if not has_passed:
        print(f"\n`make soak SEED={arguments.seed}` begins in the same order. These commands repeat the failures:")
        print("".join(f"    {command}\n" for command in search.repetitions), end="")
    return 0 if has_passed else 1


if __name__ == "__main__":
    sys.exit(main())
