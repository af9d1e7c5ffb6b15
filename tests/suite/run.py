"""Runs the tests of make targets with ctest, and fails on a skip that allowed_skips.txt does not permit.

Each test runs once. The tests with the label `timed` compare times, which other load disturbs: they run one at a time, and only
they get a second try (schedule.txt). The tests with the label `last` are real runs, whose output is shown.
Further arguments go to ctest.
"""

import argparse
import collections
import os
import pathlib
import re
import signal
import subprocess
import sys
import tempfile
import time
import xml.etree.ElementTree

import commit
import schedule
import skips

SLOWEST = 20


def ctest(build, report, *arguments):
    """Returns whether all selected tests passed."""
    whole_output = ["--test-output-size-passed", "10000000", "--test-output-size-failed", "10000000"]
    command = ["ctest", "--test-dir", build, "--output-on-failure", "--timeout", "300", "--output-junit", report, *whole_output]
    return subprocess.run([*command, "--no-label-summary", "--progress", *arguments]).returncode == 0


def cases_of(report):
    return list(xml.etree.ElementTree.parse(report).iter("testcase")) if report.exists() else []


def was_only_too_slow(case):
    """Whether a timed test has failed, and a test of GoogleTest has failed for no other reason than a time."""
    output = case.findtext("system-out") or ""
    failures = re.split(r"(?m)^.*: Failure$", output)[1:]
    has_crashed = "[ RUN" in output and not (failures and "FAILED TEST" in output)  # or it has hung
    return case.get("status") == "fail" and not has_crashed and all("too slow" in failure for failure in failures)


def try_again(build, report, cases):
    """Gives the tests that were only too slow a second try. Returns the last result of each test."""
    names = [case.get("name") for case in cases if was_only_too_slow(case)]
    if not names:
        return cases
    ctest(build, report, "--parallel", "1", "-R", f"^({'|'.join(map(re.escape, names))})$")
    again = {case.get("name"): case for case in cases_of(report)}
    return [again.get(case.get("name"), case) for case in cases]


def check_tables(tests, unused, targets):
    """A row can match tests of a program that these targets do not build, unless the row gives tests to one of them."""
    if lost := [test.name for test in tests if not test.target]:
        sys.exit(f"these tests belong to no make target: {', '.join(lost[:20])}. Add a row to {schedule.TARGETS}")
    complete = not any(test.name.endswith(schedule.NOT_BUILT) for test in tests)
    if unused := [" ".join(row) for row in unused if complete or row[0] in (*targets, "last")]:
        sys.exit(f"{schedule.SCHEDULE} or {schedule.TARGETS.name} has rows that match no test: {unused}. Correct or remove them")


def report_times(cases, passes_s):
    print("\nthe slowest tests:")
    for case in sorted(cases, key=lambda case: -float(case.get("time")))[:SLOWEST]:
        print(f"{float(case.get('time')):7.1f} s  {case.get('name').split('  #')[0]}")
    print("the passes: " + ", ".join(f"{name} {seconds:.0f} s" for name, seconds in passes_s.items()))


def main():
    parser = argparse.ArgumentParser(description=__doc__, allow_abbrev=False)
    parser.add_argument("--build", required=True, type=pathlib.Path)
    parser.add_argument("--jobs", default=str(2 * len(os.sched_getaffinity(0))), help="most tests wait much of their time")
    parser.add_argument("--target", action="append", help="a target of targets.txt (default: test and test-rest)")
    parser.add_argument("--all", action="store_true", help="include the target test-slow, and make every repetition (brief.h)")
    parser.add_argument("--forbid-skip", action="append", default=[], metavar="WORDS", help="a skip with these words fails")
    parser.add_argument("--tables", type=pathlib.Path, default=schedule.HERE, help="the folder of schedule.txt and targets.txt")
    arguments, more = parser.parse_known_args()
    targets = (arguments.target or ["test", "test-rest"]) + ["test-slow"] * arguments.all
    check_tables(*schedule.apply(arguments.build, arguments.tables), targets)
    left_out = ["timed", "alone", "last"]
    first_seed = os.environ.setdefault("PCCL_FIRST_SEED", str(commit.number()))
    print(f"the simulators begin with the seed PCCL_FIRST_SEED={first_seed}", flush=True)
    if not arguments.all:
        seed = os.environ.setdefault("PCCL_TEST_BRIEF", str(commit.number()))
        print(f"the sample of moments has the seed PCCL_TEST_BRIEF={seed}", flush=True)
        left_out += [f"turn-{turn}" for turn in range(schedule.TURNS) if turn != int(seed) % schedule.TURNS and not more]

    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)  # hundreds of processes import the same modules
    # The processes share the cores, so a thread of PyTorch that spins while it waits takes their time from the others.
    os.environ.setdefault("OMP_WAIT_POLICY", "PASSIVE")
    for name in [name for name in os.environ if name.lower() in ("https_proxy", "all_proxy")]:
        del os.environ[name]  # peers that tests keep from their master would ask the proxy

    # A shell starts a job in the background with SIGINT ignored. The tests of Ctrl-C would inherit that.
    signal.signal(signal.SIGINT, signal.SIG_DFL)

    passes = {
        "untimed": ["--parallel", arguments.jobs, "-LE", f"^({'|'.join(left_out)})$"],
        "timed": ["--parallel", "1", "-L", "^timed$"],
        "alone": ["--parallel", "1", "-L", "^alone$"],
        "real runs": ["--parallel", "1", "-L", "^last$"],
    }
    good, found, cases, passes_s = True, [], [], {}
    with tempfile.TemporaryDirectory(prefix="pccl-suite-") as folder:
        for name, selection in passes.items():
            report, begin = pathlib.Path(folder, f"{name}.xml"), time.monotonic()
            has_passed = ctest(arguments.build, report, "-L", f"^make-({'|'.join(targets)})$", *selection, *more)
            ran = cases_of(report)
            if name == "timed" and any(map(was_only_too_slow, ran)):
                ran = try_again(arguments.build, report.with_stem("again"), ran)
                has_passed = all(case.get("status") != "fail" for case in ran)
            good &= has_passed
            if ran:
                found, cases, passes_s[name] = found + list(skips.skips(report)), cases + ran, time.monotonic() - begin
            if name == "real runs":
                print("".join(case.findtext("system-out") or "" for case in ran if case.get("status") == "run"), end="")

    if not cases:
        sys.exit(f"no test of `make {'` or `make '.join(targets)}` was selected. {schedule.TARGETS} has each test's target")
    report_times(cases, passes_s)
    for reason, count in collections.Counter(reason for _, reason in found).most_common():
        print(f"skipped {count} x: {reason}")
    wrong = skips.unexpected(found, arguments.forbid_skip)
    for test, reason in wrong:
        print(f"{test} was skipped, which this run does not permit ({skips.ALLOWED.name}, --forbid-skip): {reason}")
    outcomes = collections.Counter(case.get("status") for case in cases)
    failed = outcomes["fail"] + len({test for test, _ in wrong})
    print(f"{outcomes['run']} passed, {failed} failed, {outcomes['notrun'] + outcomes['disabled']} skipped")
    return 0 if good and not wrong else 1


if __name__ == "__main__":
    sys.exit(main())
