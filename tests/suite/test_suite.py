"""The programs that run the suite report what they exist for: failures, skips, and packets that leave."""

import pathlib
import re
import subprocess
import sys

import isolate
import lost_tests
import pytest
import schedule

HERE = pathlib.Path(__file__).parent
FAILS_ONCE = "test -e tried || { touch tried; exit 1; }"
needs_namespaces = pytest.mark.skipif(not isolate.permitted(), reason="network namespaces are not permitted here")


def run(program, *arguments):
    done = subprocess.run([sys.executable, HERE / program, *arguments], capture_output=True, text=True, timeout=60)
    # The suite that runs this test must not take these lines for skips of its own.
    return done.returncode, (done.stdout + done.stderr).replace("SKIPPED", "skipped")


def suite(folder, script, label="unit", *options, targets="test label .*", more="", rows=""):
    """Runs a suite of one test that passes and one that is this shell script."""
    (folder / "schedule.txt").write_text(rows)
    (folder / "targets.txt").write_text(targets)
    (folder / "CTestTestfile.cmake").write_text(
        f"add_test(good true)\nadd_test(other sh -c [[{script}]])\n{more}\nset_tests_properties(good PROPERTIES LABELS unit)\n"
        f"set_tests_properties(other PROPERTIES LABELS {label} SKIP_RETURN_CODE 77)\ninclude(tests/suite/scheduled.cmake)\n"
    )
    return run("run.py", "--build", folder, "--tables", folder, *options)


def test_failed_test_gets_no_second_try(tmp_path):
    status, output = suite(tmp_path, FAILS_ONCE)
    assert status == 1 and "1 passed, 1 failed, 0 skipped" in output


def test_timed_test_gets_a_second_try(tmp_path):
    status, output = suite(tmp_path, FAILS_ONCE, "timed")
    assert status == 0 and "2 passed, 0 failed, 0 skipped" in output


@pytest.mark.parametrize(("messages", "status"), [(["too slow"], 0), (["wrong sum"], 1), (["too slow", "wrong sum"], 1)])
def test_wrong_result_of_a_timed_test_gets_no_second_try(tmp_path, messages, status):
    failures = "".join(f"echo 'kill_test.cc:5: Failure'; echo '{message}'; " for message in messages)
    assert suite(tmp_path, f"test -e tried || {{ touch tried; {failures} exit 1; }}", "timed")[0] == status


def test_crash_of_a_timed_test_gets_no_second_try(tmp_path):
    assert suite(tmp_path, "test -e tried || { touch tried; echo '[ RUN      ] Kill.Some'; kill -9 $$; }", "timed")[0] == 1


def test_test_that_runs_alone_gets_no_second_try(tmp_path):
    status, output = suite(tmp_path, FAILS_ONCE, "alone")
    assert status == 1 and "1 passed, 1 failed, 0 skipped" in output


def test_timed_test_that_fails_twice_fails_the_run(tmp_path):
    assert suite(tmp_path, "false", "timed")[0] == 1


@pytest.mark.parametrize(
    "script",
    [
        "echo '{}'; exit 77",
        "echo 'SKIPPED [2] test_x.py:5: {}'; seq 5000",
        "seq 5000; echo 'x_test.cc:5: Skipped'; echo '{}'",
    ],
    ids=["whole test", "case of pytest", "case of GoogleTest"],
)
def test_only_listed_skips_pass(tmp_path, script):
    status, output = suite(tmp_path, script.format("PyTorch is not installed"))
    assert status == 1 and "other was skipped, which this run does not permit" in output and "PyTorch is not installed" in output
    assert suite(tmp_path, script.format("mounting needs root"))[0] == 0


def test_forbidden_skip_fails_although_it_is_listed(tmp_path):
    script = "echo the CUDA code needs nvcc; exit 77"
    assert suite(tmp_path, script)[0] == 0
    assert suite(tmp_path, script, "unit", "--forbid-skip", "nvcc")[0] == 1


def test_empty_selection_fails(tmp_path):
    status, output = suite(tmp_path, "true", "unit", "-R", "nothing")
    assert status == 1 and "no test of `make test` or `make test-rest` was selected" in output


def test_each_target_runs_its_own_tests(tmp_path):
    targets = "test-rest program sh\ntest label unit"
    status, output = suite(tmp_path, "false", "unit", "--target", "test", targets=targets)
    assert status == 0 and "1 passed, 0 failed" in output and re.search(r"slowest tests:\n +[\d.]+ s  good\n", output)
    status, output = suite(tmp_path, "false", "unit", "--target", "test-rest", targets=targets)
    assert status == 1 and "0 passed, 1 failed" in output


def test_rotating_test_runs_in_its_turn_or_on_request(tmp_path, monkeypatch):
    def runs(seed, *options):
        monkeypatch.setenv("PCCL_TEST_BRIEF", str(seed))
        return "1 failed" in suite(tmp_path, "false", "unit", *options, rows="rotating other")[1]

    assert [runs(seed) for seed in (0, 1, 3, 6)] == [True, False, False, True]
    assert runs(1, "--all") and runs(1, "-R", "other")


def test_test_without_a_target_fails_the_run(tmp_path):
    status, output = suite(tmp_path, "true", "new", targets="test label unit")
    assert status == 1 and "belong to no make target: other" in output


def test_program_that_is_not_built_must_belong_to_another_target(tmp_path):
    def status(rows):
        unbuilt = "add_test(x_tests_NOT_BUILT x_tests_NOT_BUILT)"
        return suite(tmp_path, "true", "unit", "--target", "test", targets=f"{rows}\ntest label unit", more=unbuilt)[0]

    assert status("test-rest program x_tests") == 0
    assert status("") == status("test program x_tests") == status("test name X.InIt\ntest-rest program x_tests") == 1


def test_lost_tests_and_files_are_found(tmp_path):
    (tmp_path / "Makefile").write_text("test:\n\tpython3 tests/made_test.py\n")
    (tmp_path / "tests").mkdir()
    for name in ("made_test.py", "test_run.py", "compiled_test.cc", "manual_test.py", "lost_test.cc", "test_lost.py", "other.py"):
        (tmp_path / "tests" / name).touch()
    tests = [schedule.Test("run", ["pytest", "/x/tests/test_run.py"], set(), "test"), schedule.Test("alone", ["true"], set())]
    targets = [["test", "name", "run"], ["gone", "name", "x"], ["by-hand", "file", "tests/manual_test.py"]]
    assert list(lost_tests.lost(tmp_path, tests, ["/x/tests/compiled_test.cc"], targets)) == [
        "the Makefile has no target gone",
        "the test alone belongs to no target",
        "nothing compiles or runs tests/lost_test.cc",
        "nothing compiles or runs tests/test_lost.py",
    ]


def test_failed_phase_ends_the_phases():
    words = ["one", "echo $((40 + 2))", "two", "exit 3", "three", "true"]
    done = subprocess.run([HERE / "phases.sh", *words], capture_output=True, text=True)
    assert done.returncode == 3 and "42" in done.stdout and "three" not in done.stdout
    assert re.search(r"\d:\d\d  one\n +\d:\d\d  two: FAILED\n +\d:\d\d  in all\n", done.stdout)


def isolated(source, *options):
    # The program checks where it is before it sends anything.
    head = f"import os, socket\nassert socket.gethostname() == {isolate.HOST!r}\n"
    return run("isolate.py", *options, "--", "env", "-u", "RES_OPTIONS", sys.executable, "-c", head + source)


@needs_namespaces
@pytest.mark.parametrize(
    ("source", "words"),
    [
        ("s = socket.socket(); s.setblocking(False); s.connect_ex(('198.51.100.9', 80))", "TCP to 198.51.100.9 port 80"),
        ("try: socket.gethostbyname('a.invalid')\nexcept OSError: pass", "DNS query for a.invalid"),
    ],
)
def test_packet_that_leaves_fails_the_run(source, words):
    status, output = isolated(source)
    assert status == 1 and words in output, output


@needs_namespaces
def test_loopback_is_not_counted():
    status, output = isolated("s = socket.create_server(('127.0.0.1', 0)); socket.create_connection(s.getsockname()); exit(3)")
    assert status == 3 and "0 packets tried to leave" in output, output


@needs_namespaces
def test_bare_machine_has_loopback_only():
    status, output = isolated("print([name for _, name in socket.if_nameindex() if name in ('lo', 'out0', 'eth0')])", "--bare")
    assert (status, output) == (0, "['lo']\n")


@needs_namespaces
def test_ordinary_user_has_no_privileges():
    script = "id -u; test -w /etc || echo no etc; test -w ~ && echo home; unshare -n true 2>/dev/null || echo no namespace"
    assert run("isolate.py", "--bare", "--ordinary-user", "--", "sh", "-c", script) == (0, "1000\nno etc\nhome\nno namespace\n")
