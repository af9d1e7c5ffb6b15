"""Gives the tests of a build folder the labels and the order of schedule.txt."""

import json
import pathlib
import re
import subprocess

SCHEDULE = pathlib.Path(__file__).with_name("schedule.txt")
PROPERTIES = {"slow": "LABELS slow", "timed": "LABELS timed", "first": "COST 900"}


def apply(build):
    """Writes the file that ctest reads after all tests, and returns the lines of the schedule that match no test."""
    file = build / "tests/suite/scheduled.cmake"
    if not file.parent.exists():
        return []
    listed = subprocess.run(["ctest", "--test-dir", build, "--show-only=json-v1"], check=True, capture_output=True).stdout
    names = [test["name"] for test in json.loads(listed)["tests"]]
    commands, unused = [], []
    for line in SCHEDULE.read_text().splitlines():
        if line and not line.startswith("#"):
            kind, pattern = line.split()
            # CMake appends the value of a test's parameter to its name.
            matching = [name for name in names if re.fullmatch(pattern, name.split("  #")[0])]
            commands += [f"set_tests_properties([==[{name}]==] PROPERTIES {PROPERTIES[kind]})\n" for name in matching]
            unused += [] if matching else [line]
    file.write_text("".join(commands))
    return unused
