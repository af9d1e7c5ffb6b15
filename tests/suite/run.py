"""Runs the tests of a build folder with ctest, and fails on a skip that allowed_skips.txt does not permit.

Each test runs once. The tests with the label `timed` compare times, which other load disturbs: they run last, one at a time, and
only they get a second try. Further arguments go to ctest.
"""

import argparse
import collections
import os
import pathlib
import signal
import subprocess
import sys
import tempfile
import xml.etree.ElementTree

import schedule
import skips


def ctest(build, report, *arguments):
    """Returns whether all selected tests passed."""
    whole_output = ["--test-output-size-passed", "10000000", "--test-output-size-failed", "10000000"]
    command = ["ctest", "--test-dir", build, "--output-on-failure", "--timeout", "300", "--output-junit", report, *whole_output]
    return subprocess.run([*command, *arguments]).returncode == 0


def main():
    parser = argparse.ArgumentParser(description=__doc__, allow_abbrev=False)
    parser.add_argument("--build", required=True, type=pathlib.Path)
    parser.add_argument("--jobs", default=str(2 * len(os.sched_getaffinity(0))), help="most tests wait much of their time")
    parser.add_argument("--all", action="store_true", help="include the label `slow`, and make every repetition (brief.h)")
    arguments, more = parser.parse_known_args()
    if unused := schedule.apply(arguments.build):
        sys.exit(f"{schedule.SCHEDULE} has lines that match no test: {unused}. Correct or remove them")
    if not arguments.all:
        os.environ["PCCL_TEST_BRIEF"] = "1"

    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)  # hundreds of processes import the same modules

    # A shell starts a job in the background with SIGINT ignored. The tests of Ctrl-C would inherit that.
    signal.signal(signal.SIGINT, signal.SIG_DFL)

    without = "^netlab$" if arguments.all else "^(netlab|slow)$"
    passes = {
        "untimed": ["--parallel", arguments.jobs, "-LE", f"^timed$|{without}"],
        "timed": ["--parallel", "1", "-L", "^timed$", "-LE", without, "--repeat", "until-pass:2"],
    }
    good, found, outcomes = True, [], collections.Counter()
    with tempfile.TemporaryDirectory(prefix="pccl-suite-") as folder:
        for name, selection in passes.items():
            report = pathlib.Path(folder, f"{name}.xml")
            good &= ctest(arguments.build, report, *selection, *more)
            if report.exists():
                found += skips.skips(report)
                outcomes.update(test.get("status") for test in xml.etree.ElementTree.parse(report).iter("testcase"))

    for reason, count in collections.Counter(reason for _, reason in found).most_common():
        print(f"skipped {count} x: {reason}")
    wrong = skips.unexpected(found)
    for test, reason in wrong:
        print(f"{test} was skipped, which {skips.ALLOWED.name} does not permit: {reason}")
    failed = outcomes["fail"] + len({test for test, _ in wrong})
    print(f"{outcomes['run']} passed, {failed} failed, {outcomes['notrun'] + outcomes['disabled']} skipped")
    return 0 if good and not wrong and outcomes else 1


if __name__ == "__main__":
    sys.exit(main())
