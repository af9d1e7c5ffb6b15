"""tools/dev/processes.py keeps its promises, and no script has a copy of it. Shell scripts stand in for masters."""

import pathlib
import re
import signal
import socket
import subprocess
import sys
import threading

import pytest

ROOT = pathlib.Path(__file__).resolve().parents[2]
sys.path.insert(0, str(ROOT / "tools/dev"))
from processes import Child, DidNotStart, Failure, Master, free_port, until  # noqa: E402

PARENT = """
import threading, time
from processes import Child
def start():
    print(Child(["sh", "-c", "echo $$; exec sleep 100"]).find(r"(\\d+)\\n")[1], flush=True)
start()
thread = threading.Thread(target=start)
thread.start()
thread.join()
print("started", flush=True)
time.sleep(100)
"""
SERVES = """cat <<END
pccl-master: listening on 127.0.0.1:7
  PCCL_MASTER=pccl://127.0.0.1:7/K1.a.b
pccl-master: the run is shown at http://127.0.0.1:8/
END
echo "$@" >&2
exec sleep 100
"""


def runs(pid):
    try:
        return pathlib.Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    except OSError:
        return False


@pytest.mark.parametrize("ending", ["wait", "exit"])
def test_grandchild_ends_with_the_block(ending):
    with Child(["sh", "-c", f"sleep 100 & echo $!; {ending}"]) as child:
        grandchild = child.find(r"(\d+)\n")[1]
        until(lambda: ending == "wait" or child.process.poll() is not None)
        assert runs(grandchild)
    until(lambda: not runs(grandchild))


def test_child_gets_its_environment_and_prints_join_strings():
    child = Child(["/usr/bin/env"], env={"ONLY": "this"})
    assert (child.process.wait(60), child.text()) == (0, "PCCL_PRINT_JOIN_STRING=1\nONLY=this\n")


def build_with(folder, script):
    (folder / "bin").mkdir()
    (folder / "bin/pccl-master").write_text(f"#!/bin/sh\n{script}")
    (folder / "bin/pccl-master").chmod(0o755)
    return folder


def test_children_end_when_the_parent_is_killed():
    with Child([sys.executable, "-c", PARENT], cwd=ROOT / "tools/dev") as parent:
        children = parent.find(r"(\d+)\n(\d+)\nstarted").groups()
        assert all(map(runs, children))
        parent.process.kill()
        until(lambda: not any(map(runs, children)), 10)


def test_child_outlives_the_thread_that_started_it():
    children = []

    def start():
        children.append(Child(["cat"], stdin=subprocess.PIPE))
        print("first", file=children[0].process.stdin, flush=True)
        children[0].find("first")

    thread = threading.Thread(target=start)
    thread.start()
    thread.join()
    until(lambda: not runs(thread.native_id))
    children[0].process.communicate("second", timeout=30)
    assert (children[0].process.returncode, children[0].text()) == (0, "first\nsecond")


@pytest.mark.parametrize(("restore", "status"), [(True, -signal.SIGPIPE), (False, 0)])
def test_child_gets_signals_as_from_popen(restore, status):
    assert Child(["sh", "-c", "kill -PIPE $$"], restore_signals=restore).process.wait(30) == status


def test_child_that_ignores_sigterm_is_killed():
    child = Child(["sh", "-c", "trap '' TERM; sleep 100 & echo $!; wait"])
    grandchild = child.find(r"(\d+)\n")[1]
    with pytest.raises(Failure, match="sh did not end within 0.1 s"):
        child.stop(0.1)
    until(lambda: not runs(child.process.pid) and not runs(grandchild), 10)


def test_find_ignores_the_log_of_an_earlier_process(tmp_path):
    (tmp_path / "log").write_text("ready\n")
    with pytest.raises(Failure, match=r"(?s)did not write 'ready': it has ended with status 3.*no disk"):
        Child(["sh", "-c", "echo no disk; exit 3"], tmp_path / "log").find("ready")
    assert (tmp_path / "log").read_text() == "ready\nno disk\n"


def test_master_has_address_join_string_and_page(tmp_path):
    with Master(build_with(tmp_path, SERVES), "--relay", log=tmp_path / "log") as master:
        assert (master.address, master.join) == ("127.0.0.1:7", "pccl://127.0.0.1:7/K1.a.b")
        assert (master.url, master.http_port) == ("http://127.0.0.1:8/", 8)
        master.find("--relay\n")
    assert (tmp_path / "log").read_text() == "--listen 127.0.0.1:0 --no-journal --relay\n"


@pytest.mark.parametrize("streams", [{}, {"stderr": subprocess.PIPE}])
def test_master_that_fails_shows_its_log(tmp_path, streams):
    with pytest.raises(DidNotStart, match=r"(?s)did not start: it has ended with status 1.*the port is in use"):
        Master(build_with(tmp_path, "echo the port is in use >&2; exit 1"), **streams)


def test_silent_master_is_killed_at_the_limit(tmp_path):
    with pytest.raises(DidNotStart, match="did not start: 1 s have passed"):
        Master(build_with(tmp_path, "echo $$ >&2; exec sleep 100"), limit_s=1, log=tmp_path / "log")
    assert not any(map(runs, (tmp_path / "log").read_text().split()))


def test_missing_program_is_named(tmp_path):
    with pytest.raises(DidNotStart, match="bin/pccl-master: no such program"):
        Master(tmp_path)


def test_until_returns_the_value_or_fails_at_its_limit():
    assert until(iter([None, 0, 7]).__next__) == 7
    with pytest.raises(Failure, match="not within 0.05 s: a peer joins"):
        until(lambda: False, 0.05, "a peer joins")


def test_free_port_is_reserved():
    port = free_port()
    socket.create_server(("127.0.0.1", port)).close()
    with socket.socket(socket.AF_UNIX) as other, pytest.raises(OSError):
        other.bind(f"\0pccl-test-port-{port}")


# The rest checks the scripts of the tree.

FOLDERS = ("tests", "bench", "examples", "bindings/python/tests")
USES_MASTER = re.compile(r"\bMaster\(|\.master\(")
OWN_HELPER = re.compile(r"\bdef _?(until|free_port)\(")
OWN_START = re.compile(r"\bdef _?start_master\(")
# The name of the program as a word of a command. Its commands `token` and `--help` start no master.
PROGRAM = re.compile(r"""["'/]pccl-master(["'](?!\)?, "(token|--help)")| --\w)""")
# Files in which the patterns find something else than a copy, each with the reason.
ALLOWED = {
    "bench/against_release.py": "it names the master among the targets of a build",
    "bench/hosts.py": "it starts the master of any build in a network namespace that is no lab",
    "tests/device/check/kit.py": "it names the master among the programs that it packs",
    "tests/ports/wine.py": "it starts the master for Windows under Wine",
    "tests/readme/machines.py": "it runs a command line of the manual",
    "tests/stress/chaos/directories.py": "it runs the command `token`, whose arguments are in a variable",
    "bindings/python/tests/command_line/test_orders.py": "it runs the command `token`, whose arguments are in a variable",
    "bindings/python/tests/command_line/test_share.py": "it tests a master that prints no join string, which Master needs",
    "bindings/python/tests/core/test_desktops.py": "it names the program once, for Master",
    "bindings/python/tests/torch_loop/test_epochs.py": "its master is a MasterNode in the test's own process",
    "tests/netlab/paths_test.py": "it chooses between the names of two programs",
    "bindings/python/tests/torch_layouts/test_islands.py": "its `until` reads lines from a pipe",
    "bindings/python/tests/command_line/test_master_guards.py": "it tests a command line that is refused",
    "bindings/python/tests/command_line/test_operator_text.py": "it tests command lines that are refused",
    "tests/netlab/lab.py": "it tells every master of a lab where to write the join string",
    "tests/readme/commands.py": "it runs the command lines of the manual",
    "tests/tools/test_processes.py": "it has the samples of this check",
}


def copies_in(text):
    """The lines that do what the module does. A `start_master` may pass options to a Master, and PROGRAMS only lists names."""
    return [
        line.strip()
        for line in text.splitlines()
        if OWN_HELPER.search(line)
        or (OWN_START.search(line) and not USES_MASTER.search(text))
        or (PROGRAM.search(line) and not USES_MASTER.search(line) and "PROGRAMS" not in line)
    ]


def scripts():
    """Programs of earlier releases never change, and are left out."""
    for path in (path for folder in FOLDERS for path in (ROOT / folder).rglob("*") if path.is_file()):
        name = path.relative_to(ROOT).as_posix()
        is_python = path.suffix == ".py" or (not path.suffix and re.match(rb"#!.*python", path.read_bytes()))
        if is_python and not re.match(r"tests/released/[0-9a-f]{7,40}/", name):
            yield name, path.read_text()


def test_no_script_starts_a_master_in_its_own_way():
    found = {name: lines for name, text in scripts() if (lines := copies_in(text))}
    copies = {name: lines for name, lines in found.items() if name not in ALLOWED}
    assert not copies, "use Master, until and free_port of tools/dev/processes.py"
    assert set(found) == set(ALLOWED), "remove the files without a finding from ALLOWED"


@pytest.mark.parametrize(
    "line",
    [
        "def until(condition):",
        "    def start_master(self):",
        "def free_port() -> int:",
        'subprocess.Popen([build / "bin/pccl-master", "--no-journal"])',
        'lab.start(0, [program("pccl-master")])',
        'os.system("pccl-master --no-journal &")',
    ],
)
def test_planted_copy_is_found(line):
    assert copies_in(line)
