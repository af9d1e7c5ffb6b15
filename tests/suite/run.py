"""Runs the tests of make targets with ctest, and fails on a skip that allowed_skips.txt does not permit.

Each test runs once, and the same arguments always select the same tests and seeds. BUILD/test-reports keeps the time and the
output of each test. Further arguments go to ctest.
"""

import argparse
import collections
import os
import pathlib
import signal
import subprocess
import sys
import time
import xml.etree.ElementTree

import schedule
import skips

SLOWEST = 20
CI_TARGETS = ["test", "test-rest"]
DEFAULT_JOBS = 3 * len(os.sched_getaffinity(0))  # most tests wait much of their time


def prepare_environment(seed, is_brief):
    """Sets the variables that the tests inherit, whatever the caller's shell had in them."""
    os.environ.update(PCCL_FIRST_SEED=str(seed), PYTHONHASHSEED=str(seed))
    for name in ("PCCL_TEST_BRIEF", "PCCL_TEST_TIMED"):
        os.environ.pop(name, None)
    if is_brief:
        os.environ["PCCL_TEST_BRIEF"] = str(seed)
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)  # hundreds of processes import the same modules
    # The processes share the cores, so a thread of PyTorch that spins while it waits takes their time from the others.
    os.environ.setdefault("OMP_WAIT_POLICY", "PASSIVE")
    for name in [name for name in os.environ if name.lower() in ("https_proxy", "all_proxy")]:
        del os.environ[name]  # peers that tests keep from their master would ask the proxy
    # A shell starts a job in the background with SIGINT ignored. The tests of Ctrl-C would inherit that.
    signal.signal(signal.SIGINT, signal.SIG_DFL)


class Results:
    """Runs ctest any number of times, and judges all of its reports."""

    def __init__(self, build, forbidden_skips=()):
        self.build = build.resolve()
        self.forbidden_skips = forbidden_skips
        self.cases = []
        self.skips = []
        self.has_ctest_failed = False

    def run(self, name, *selection, is_timed=False):
        """Returns the cases that ran. Their report is BUILD/test-reports/NAME.xml."""
        report = self.build / "test-reports" / f"{name}.xml"
        report.parent.mkdir(exist_ok=True)
        report.unlink(missing_ok=True)
        command = ["ctest", "--test-dir", self.build, "--output-on-failure", "--timeout", "300", "--output-junit", report]
        command += ["--test-output-size-passed", "10000000", "--test-output-size-failed", "10000000"]
        environment = os.environ | ({"PCCL_TEST_TIMED": "1"} if is_timed else {})
        done = subprocess.run([*command, "--no-label-summary", "--progress", *selection], env=environment)
        self.has_ctest_failed |= done.returncode != 0
        if not report.exists():
            return []
        cases = list(xml.etree.ElementTree.parse(report).iter("testcase"))
        self.cases += cases
        self.skips += skips.skips(report)
        return cases

    def conclude(self):
        """Prints the slowest tests, the skips and the totals. Returns whether the run has passed."""
        print("\nthe slowest tests:")
        for case in sorted(self.cases, key=lambda case: -float(case.get("time")))[:SLOWEST]:
            print(f"{float(case.get('time')):7.1f} s  {schedule.short_name(case.get('name'))}")
        for reason, count in collections.Counter(reason for _, reason in self.skips).most_common():
            print(f"skipped {count} x: {reason}")
        wrong = skips.unexpected(self.skips, self.forbidden_skips)
        for test, reason in wrong:
            print(f"{test} was skipped, which this run does not permit ({skips.ALLOWED.name}, --forbid-skip): {reason}")
        outcomes = collections.Counter(case.get("status") for case in self.cases)
        failed = outcomes["fail"] + len({test for test, _ in wrong})
        print(f"{outcomes['run']} passed, {failed} failed, {outcomes['notrun'] + outcomes['disabled']} skipped", flush=True)
        return not self.has_ctest_failed and not wrong


def check_tables(tests, unused, targets):
    """A row can match tests of a program that these targets do not build, unless the row gives tests to one of them."""
    if lost := [test.name for test in tests if not test.target]:
        sys.exit(f"these tests belong to no make target: {', '.join(lost[:20])}. Add a row to {schedule.TARGETS}")
    complete = not any(test.name.endswith(schedule.NOT_BUILT) for test in tests)
    if unused := [" ".join(row) for row in unused if complete or row[0] in (*targets, "last")]:
        sys.exit(f"{schedule.SCHEDULE} or {schedule.TARGETS.name} has rows that match no test: {unused}. Correct or remove them")


def passes_of(jobs, is_timed):
    """The arguments of ctest for each pass, by its name."""
    apart = ["timed"] * is_timed + ["alone", "last"]
    passes = {"together": ["--parallel", jobs, "-LE", f"^({'|'.join(apart)})$"]}
    return passes | {label: ["--parallel", "1", "-L", f"^{label}$"] for label in apart}


def main():
    parser = argparse.ArgumentParser(description=__doc__, allow_abbrev=False)
    parser.add_argument("--build", required=True, type=pathlib.Path)
    parser.add_argument("--jobs", default=str(DEFAULT_JOBS))
    parser.add_argument("--target", action="append", help="a target of targets.txt (default: test and test-rest)")
    parser.add_argument("--seed", type=int, default=1, help="the first seed of each series, and the choice of its sample")
    parser.add_argument("--timed", action="store_true", help="run the tests with the label `timed` alone, and compare times")
    parser.add_argument("--all", action="store_true", help="add the targets soak and test-slow, --timed, and every repetition")
    parser.add_argument("--forbid-skip", action="append", default=[], metavar="WORDS", help="a skip with these words fails")
    parser.add_argument("--tables", type=pathlib.Path, default=schedule.HERE, help="the folder of schedule.txt and targets.txt")
    arguments, more = parser.parse_known_args()
    targets = (arguments.target or CI_TARGETS) + ["soak", "test-slow"] * arguments.all
    check_tables(*schedule.apply(arguments.build, arguments.tables), targets)
    prepare_environment(arguments.seed, is_brief=not arguments.all)

    results = Results(arguments.build, arguments.forbid_skip)
    passes_s = {}
    for name, selection in passes_of(arguments.jobs, arguments.timed or arguments.all).items():
        begin = time.monotonic()
        of_targets = ["-L", f"^make-({'|'.join(targets)})$"]
        cases = results.run("-".join([*targets, name]), *of_targets, *selection, *more, is_timed=name == "timed")
        if cases:
            passes_s[name] = time.monotonic() - begin
        if name == "last":  # These are real runs, whose output shows a newcomer what works.
            print("".join(case.findtext("system-out") or "" for case in cases if case.get("status") == "run"), end="")
    if not results.cases:
        sys.exit(f"no test of `make {'` or `make '.join(targets)}` was selected. {schedule.TARGETS} has each test's target")
    print("the passes: " + ", ".join(f"{name} {seconds:.0f} s" for name, seconds in passes_s.items()))
    return 0 if results.conclude() else 1


if __name__ == "__main__":
    sys.exit(main())
