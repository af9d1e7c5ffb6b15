"""Tests that the GPU check fails when it must: the runner's verdicts, and the comparison of two machines."""

import math
import os
import select
import sys

import pytest
from catalog import BY_NAME
from compare import faults
from parts import SOME_TEST_PASSED
from runner import Check, Runner, Verdict


def python(source, name="check", **fields):
    return Check(name, [sys.executable, "-c", source], **fields)


def verdicts(logs, checks, limit_s=math.inf, jobs=1):
    return [outcome.verdict for outcome in Runner(dict(os.environ), logs, limit_s).run(checks, jobs)]


@pytest.mark.parametrize(
    ("check", "verdict"),
    [
        (python("pass"), Verdict.PASSED),
        (python("raise SystemExit(77)"), Verdict.SKIPPED),
        (python("raise SystemExit(1)"), Verdict.FAILED),
        (python("import os; os.kill(os.getpid(), 9)"), Verdict.FAILED),
        (Check("check", ["./missing"]), Verdict.FAILED),
        (python("print('[  PASSED  ] 12 tests.')", expected=SOME_TEST_PASSED), Verdict.PASSED),
        (python("print('[  PASSED  ] 0 tests.')", expected=SOME_TEST_PASSED), Verdict.FAILED),
    ],
)
def test_verdict_follows_the_status_and_the_output(tmp_path, check, verdict):
    assert verdicts(tmp_path, [check]) == [verdict]


def test_checks_run_side_by_side(tmp_path):
    pipe = tmp_path / "pipe"
    os.mkfifo(pipe)
    writer = python(f"open('{pipe}', 'w').close()", "writer")
    reader = python(f"open('{pipe}').close()", "reader")
    assert verdicts(tmp_path, [writer, reader], jobs=2) == [Verdict.PASSED, Verdict.PASSED]


def test_limit_fails_the_running_and_the_waiting_check(tmp_path):
    checks = [python("import signal; signal.pause()", "endless"), python("pass", "waiting")]
    running, waiting = verdicts(tmp_path, checks, limit_s=1)
    assert running in (Verdict.STOPPED, Verdict.NOT_STARTED)
    assert waiting is Verdict.NOT_STARTED


def test_child_of_a_check_does_not_outlive_it(tmp_path):
    pipe = tmp_path / "pipe"
    os.mkfifo(pipe)
    with open(os.open(pipe, os.O_RDONLY | os.O_NONBLOCK), "rb") as reader:
        source = f"import os, signal; held = open('{pipe}', 'w'); os.fork() or signal.pause()"
        assert verdicts(tmp_path, [python(source)]) == [Verdict.PASSED]
        select.select([reader], [], [])
        assert reader.read() == b""


def test_each_check_has_a_state_folder_of_its_own(tmp_path):
    source = "import os; print(os.environ['STATE_DIRECTORY'])"
    assert verdicts(tmp_path, [python(source, "first"), python(source, "second")]) == [Verdict.PASSED, Verdict.PASSED]
    assert (tmp_path / "first.log").read_text() != (tmp_path / "second.log").read_text()


@pytest.mark.parametrize(
    ("change", "words"),
    [
        ({}, None),
        ({"digest": "other"}, "different parameters"),
        ({"loss": 0.3}, "has fallen less"),
        ({"loss": 0.41}, "times that of the script alone"),
        ({"loss": math.nan}, "times that of the script alone"),
        ({"was_killed": False}, "the step of its kill"),
    ],
)
def test_comparison_names_each_fault(change, words):
    right = {"loss": 0.2, "digest": "same", "was_killed": True}
    changed = "first" if "loss" in change else "second"
    results = {"alone": right, "first": right, "second": right} | {changed: right | change}
    found = faults(BY_NAME["kill"], results)
    assert [words in fault for fault in found] == ([True] if words else [])
