"""The programs that run the suite report what they exist for: failures, skips, and packets that leave."""

import pathlib
import subprocess
import sys

import isolate
import pytest

HERE = pathlib.Path(__file__).parent
FAILS_ONCE = "test -e tried || { touch tried; exit 1; }"
needs_namespaces = pytest.mark.skipif(not isolate.permitted(), reason="network namespaces are not permitted here")


def run(program, *arguments):
    done = subprocess.run([sys.executable, HERE / program, *arguments], capture_output=True, text=True, timeout=60)
    # The suite that runs this test must not take these lines for skips of its own.
    return done.returncode, (done.stdout + done.stderr).replace("SKIPPED", "skipped")


def suite(folder, script, label="unit"):
    """Runs a suite of one test that passes and one that is this shell script."""
    (folder / "CTestTestfile.cmake").write_text(
        f"add_test(good true)\nadd_test(other sh -c [[{script}]])\n"
        f"set_tests_properties(other PROPERTIES LABELS {label} SKIP_RETURN_CODE 77)\n"
    )
    return run("run.py", "--build", folder)


def test_failed_test_gets_no_second_try(tmp_path):
    status, output = suite(tmp_path, FAILS_ONCE)
    assert status == 1 and "1 passed, 1 failed, 0 skipped" in output


def test_timed_test_gets_a_second_try(tmp_path):
    status, output = suite(tmp_path, FAILS_ONCE, "timed")
    assert status == 0 and "2 passed, 0 failed, 0 skipped" in output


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
    assert status == 1 and "other was skipped, which allowed_skips.txt does not permit: PyTorch is not installed" in output
    assert suite(tmp_path, script.format("mounting needs root"))[0] == 0


def test_empty_suite_fails(tmp_path):
    (tmp_path / "CTestTestfile.cmake").touch()
    assert run("run.py", "--build", tmp_path)[0] == 1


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
