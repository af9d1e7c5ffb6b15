"""The programs that run the suite report what they exist for: failures, skips, and packets that leave."""

import pathlib
import re
import shlex
import subprocess
import sys

import isolate
import lost_tests
import pytest
import schedule

HERE = pathlib.Path(__file__).parent
FAILS_ONCE = "test -e tried || { touch tried; exit 1; }"
WITH_SOAK = "soak name other\ntest label unit"
needs_namespaces = pytest.mark.skipif(not isolate.permitted(), reason="network namespaces are not permitted here")


def run(program, *arguments):
    done = subprocess.run([sys.executable, HERE / program, *arguments], capture_output=True, text=True, timeout=60)
    # The suite that runs this test must not take these lines for skips of its own.
    return done.returncode, (done.stdout + done.stderr).replace("SKIPPED", "skipped")


def suite(folder, script, label="unit", *options, targets="test label .*", more="", program="run.py"):
    """Runs a suite of one test that passes and one that is this shell script."""
    (folder / "schedule.txt").write_text("")
    (folder / "targets.txt").write_text(targets)
    (folder / "CTestTestfile.cmake").write_text(
        f"add_test(good true)\nadd_test(other sh -c [[{script}]])\n{more}\nset_tests_properties(good PROPERTIES LABELS unit)\n"
        f"set_tests_properties(other PROPERTIES LABELS {label} SKIP_RETURN_CODE 77)\ninclude(tests/suite/scheduled.cmake)\n"
    )
    return run(program, "--build", folder, "--tables", folder, *options)


@pytest.mark.parametrize("options", [[], ["--timed"]])
@pytest.mark.parametrize("label", ["unit", "timed", "alone"])
def test_failed_test_gets_no_second_try(tmp_path, label, options):
    status, output = suite(tmp_path, FAILS_ONCE, label, *options)
    assert status == 1 and "1 passed, 1 failed, 0 skipped" in output


def test_only_a_timed_pass_lets_a_test_compare_times(tmp_path, monkeypatch):
    monkeypatch.setenv("PCCL_TEST_TIMED", "1")
    is_untimed = 'test -z "$PCCL_TEST_TIMED"'
    assert suite(tmp_path, is_untimed, "timed")[0] == suite(tmp_path, is_untimed, "unit", "--timed")[0] == 0
    assert suite(tmp_path, is_untimed, "timed", "--timed")[0] == 1


def test_seeds_are_fixed_unless_an_argument_changes_them(tmp_path, monkeypatch):
    monkeypatch.setenv("PCCL_FIRST_SEED", "5")
    monkeypatch.setenv("PCCL_TEST_BRIEF", "5")
    has_seeds = 'test "$PCCL_FIRST_SEED $PCCL_TEST_BRIEF" = "{0} {0}"'.format
    assert suite(tmp_path, has_seeds(1))[0] == suite(tmp_path, has_seeds(9), "unit", "--seed", "9")[0] == 0


def test_report_keeps_the_time_of_each_test(tmp_path):
    suite(tmp_path, "true", "unit", "--target", "test")
    assert re.search(r'name="other".* time="[\d.]+"', (tmp_path / "test-reports/test-together.xml").read_text())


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


def test_ci_leaves_out_the_tests_of_soak(tmp_path):
    assert suite(tmp_path, "false", targets=WITH_SOAK)[0] == 0
    assert suite(tmp_path, "false", "unit", "--all", targets=WITH_SOAK)[0] == 1


@pytest.mark.parametrize("label", ["unit", "timed"])
def test_soak_prints_a_command_that_repeats_a_failure(tmp_path, label):
    needs_seed = f'test "$PCCL_FIRST_SEED $PCCL_TEST_TIMED" != "77 {"1" * (label == "timed")}"'
    options = "--minutes", "0", "--seed"
    assert suite(tmp_path, needs_seed, label, *options, "78", targets=WITH_SOAK, program="soak.py")[0] == 0
    status, output = suite(tmp_path, needs_seed, label, *options, "77", targets=WITH_SOAK, program="soak.py")
    assert status == 1 and "0 passed, 1 failed" in output
    _, script, *arguments = shlex.split(re.search(r"\n    (python3 .*)", output)[1])
    status, output = run(HERE.parents[1] / script, *arguments, "--tables", tmp_path)
    assert status == 1 and "0 passed, 1 failed" in output


def test_soak_takes_a_fresh_seed_and_reports_the_sanitizer(tmp_path):
    options = "--minutes", "0", "--sanitized", "false"
    first, second = (suite(tmp_path, "true", "unit", *options, targets=WITH_SOAK, program="soak.py") for _ in range(2))
    assert first[0] == second[0] == 1
    assert len({re.search(r"\n    false SEED=(\d+)\n", output)[1] for _, output in (first, second)}) == 2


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
