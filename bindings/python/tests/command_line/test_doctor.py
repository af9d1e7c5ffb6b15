"""Each test causes a fault on this machine that pccl-doctor must name. tests/netlab/doctor_test.py has the faults between machines."""

import os
import pathlib
import re
import subprocess

import pytest
from lab import REASON, permitted
from world import program

import pccl


def doctor(*arguments, prepare="", environment=None):
    """{what it is about: (grade, text)} and the exit status, after shell commands in separate namespaces."""
    shell = f'set -e\nip link set lo up\n{prepare}\nexec "$@"'
    command = ["unshare", "-n", "-m", "sh", "-c", shell, "sh"] if prepare else []
    done = subprocess.run([*command, program("pccl-doctor"), *arguments], env={**os.environ, **(environment or {})}, capture_output=True, text=True, timeout=60)
    assert not done.stderr, done.stderr
    found = re.findall(r"^(good|warning|PROBLEM) +(.{11}) (.*(?:\n +-> .*)?)", done.stdout, re.MULTILINE)
    return {about.strip(): (grade, text) for grade, about, text in found}, done.returncode


def file_with(text, path):
    return f'fake=$(mktemp); printf "%s\\n" "{text}" > $fake; mount --bind $fake {path}; rm -f $fake'


FAULTS = {
    "host name": (file_with("127.0.0.1 localhost", "/etc/hosts"), "has no address|cannot reach"),
    "port": ("(python3 -c 'import socket, time; s = socket.create_server((\"\", 48149)); print(1, flush=True); time.sleep(20)' 2> /dev/null &) | read -r _", "48149 is taken"),
    "congestion": (file_with("reno cubic", "/proc/sys/net/ipv4/tcp_available_congestion_control"), "modprobe tcp_bbr"),
    "buffers": ("echo '4096 65536 262144' > /proc/sys/net/ipv4/tcp_wmem", "at most 20 Mbit/s over a path of 100 ms"),
    "file limit": ("ulimit -n 1024", r"ulimit -n 4096"),
    "/dev/shm": ("mount -t tmpfs -o size=64m none /dev/shm", "only 64 MiB are free"),
}


@pytest.mark.parametrize("about", FAULTS)
def test_fault_of_this_machine_is_named(about):
    if not permitted():
        pytest.skip(REASON)
    prepare, words = FAULTS[about]
    found, _ = doctor(prepare=prepare)
    grade, text = found[about]
    assert grade == "warning" and re.search(words, text) and "-> " in text, found


def test_missing_libsodium_is_named_with_its_cost() -> None:
    grade, text = doctor()[0]["records"]
    assert grade == "good" or "AES instructions" in text
    if not permitted():
        pytest.skip(REASON)
    library = pathlib.Path(pccl.__file__).with_name("libpccl_sodium.so").resolve()
    grade, text = doctor(prepare=f"mount --bind /dev/null {library}")[0]["records"]
    assert grade == "warning" and "half as fast" in text and "-> libsodium cannot be loaded" in text


def test_master_is_reached_and_compared():
    with pccl.MasterNode("127.0.0.1:0") as master:
        master.run()
        found, status = doctor("--master", master.join_string)
    assert status == 0 and [found[about][0] for about in ("master", "release", "clock")] == ["good"] * 3


@pytest.mark.parametrize(("address", "words"), [("nowhere..invalid:1", "cannot resolve"), ("127.0.0.1:1", "Connection refused")])
def test_unreachable_master_is_a_problem(address, words):
    found, status = doctor("--master", address)
    assert status == 1 and found["master"][0] == "PROBLEM" and words in found["master"][1]
