"""Gives the tests of a build folder their make target from targets.txt, and the labels and the order of schedule.txt.

As a program, it takes the build folder, whose tests a plain ctest can then select by these labels.
"""

import dataclasses
import json
import pathlib
import re
import subprocess
import sys

HERE = pathlib.Path(__file__).parent
SCHEDULE, TARGETS = HERE / "schedule.txt", HERE / "targets.txt"
PROPERTIES = {"first": "COST 900"} | {kind: f"LABELS {kind}" for kind in ("slow", "timed", "alone", "last")}
NOT_BUILT = "_NOT_BUILT"  # CMake lists one test with this ending for a program that does not exist


def short_name(name):
    """CMake appends the value of a test's parameter to its name."""
    return name.split("  #")[0]


@dataclasses.dataclass
class Test:
    name: str
    command: list
    labels: set
    target: str = ""
    number: int = 0
    """The test's position in the list of ctest, from 1."""

    def has(self, field, pattern):
        program = self.name.removesuffix(NOT_BUILT) if self.name.endswith(NOT_BUILT) else pathlib.Path(self.command[0]).name
        values = {"name": [short_name(self.name)], "label": self.labels, "program": [program]}[field]
        return any(re.fullmatch(pattern, value) for value in values)


def rows(table):
    return [line.split() for line in table.read_text().splitlines() if line and not line.startswith("#")]


def listed(build):
    shown = subprocess.run(["ctest", "--test-dir", build, "--show-only=json-v1"], check=True, capture_output=True).stdout
    for number, test in enumerate(json.loads(shown)["tests"], 1):
        properties = {each["name"]: each["value"] for each in test.get("properties", [])}
        yield Test(test["name"], test.get("command", [""]), set(properties.get("LABELS", [])), number=number)


def assign(tests, schedule, targets):
    """Sets the labels and the target of each test. Returns the commands for ctest, and the rows that match no test."""
    commands, unused = [], []

    def give(matching, row, properties):
        commands.extend(f"set_tests_properties([==[{test.name}]==] PROPERTIES {properties})\n" for test in matching)
        unused.extend([] if matching else [row])

    for kind, pattern in schedule:
        matching = [test for test in tests if test.has("name", pattern)]
        give(matching, [kind, pattern], PROPERTIES[kind])
        for test in matching:
            test.labels.add(kind)
    for target, field, pattern in targets:
        if field != "file":
            matching = [test for test in tests if not test.target and test.has(field, pattern)]
            give(matching, [target, field, pattern], f"LABELS make-{target}")
            for test in matching:
                test.target = target
    return commands, unused


def apply(build, tables=HERE):
    """Writes the file that ctest reads after all tests. Returns the tests, and the rows that match none."""
    file = build / "tests/suite/scheduled.cmake"
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text("")
    tests = list(listed(build))
    commands, unused = assign(tests, rows(tables / SCHEDULE.name), rows(tables / TARGETS.name))
    file.write_text("".join(commands))
    return tests, unused


if __name__ == "__main__":
    apply(pathlib.Path(sys.argv[1]))
