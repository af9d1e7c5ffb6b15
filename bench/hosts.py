"""Network namespaces on one bridge, which the contestants take for different hosts. The links have no limit. Needs root."""

from __future__ import annotations

import contextlib
import ctypes
import os
import pathlib
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from typing import Any

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1] / "tools/dev"))
from processes import Child  # noqa: E402

COUNT, SUBNET, SWITCH = 8, "10.78.0", 253
VARIABLE = "BENCH_HOSTS"
"""Has the beginning of the namespaces' names while they exist. Host i has the address SUBNET.(i + 1) on eth0."""


def exist() -> bool:
    return VARIABLE in os.environ


def on(host: int | str) -> list[str]:
    """The beginning of a command."""
    return ["ip", "netns", "exec", f"{os.environ[VARIABLE]}{host}"]


class Lab:
    """Starts a Child of processes.py on a host."""

    def start(self, host: int, command: list[str], **popen: Any) -> subprocess.Popen[str]:
        return subprocess.Popen([*on(host), *command], **popen)


def enter(host: int) -> None:
    with open(f"/run/netns/{os.environ[VARIABLE]}{host}") as space:
        if ctypes.CDLL(None).setns(space.fileno(), 0) != 0:
            raise OSError(f"cannot enter the network namespace of host {host}")


@contextlib.contextmanager
def made() -> Iterator[None]:
    name = os.environ[VARIABLE] = f"pccl-bench-{os.getpid()}-"
    try:
        for host in (SWITCH, *range(COUNT)):
            own, switch = f"-n {name}{host}", f"-n {name}{SWITCH}"
            plug = f"v{host} master eth0 up type veth peer name eth0 netns {name}{host}"
            for words in (
                f"netns add {name}{host}",
                f"{switch} link add {'eth0 type bridge' if host == SWITCH else plug}",
                f"{own} address add {SUBNET}.{host + 1}/24 dev eth0",
                f"{own} link set eth0 up",
                f"{own} link set lo up",
            ):
                subprocess.run(["ip", *words.split()], check=True)
        no_filter = ["sysctl", "--quiet", "--ignore", "net.bridge.bridge-nf-call-iptables=0"]
        subprocess.run([*on(SWITCH), *no_filter], check=True)
        yield
    finally:
        del os.environ[VARIABLE]
        for space in pathlib.Path("/run/netns").glob(f"{name}*"):
            subprocess.run(["ip", "netns", "delete", space.name], check=False)


def run_peers(command: list[Any], ranks: int, environment: dict[str, str], limit_s: float) -> bool:
    """Runs pccl-perf on each host, with a master on the switch. True: all have succeeded."""
    with contextlib.ExitStack() as stack:

        def start(host: int, words: list[Any], output: int) -> Child:
            child = Child([*on(host), *words], env=environment, stdout=output, stderr=None)
            stack.enter_context(child.process)
            stack.callback(child.kill)
            return child

        address, is_plain = f"{SUBNET}.{SWITCH + 1}:48148", environment.get("PCCL_INSECURE") == "1"
        environment = (
            {"PCCL_LOG_LEVEL": "error"} | environment | {"XDG_STATE_HOME": stack.enter_context(tempfile.TemporaryDirectory())}
        )
        options = ["--listen", address, "--log-level", "ERROR", *(["--insecure"] if is_plain else [])]
        lines = start(SWITCH, [command[0].with_name("pccl-master"), *options], subprocess.PIPE).process.stdout
        assert lines and lines.readline()
        environment["PCCL_MASTER"] = address if is_plain else lines.readline().strip().partition("=")[2]
        peers = [start(rank, [*command, "--peers", ranks], subprocess.DEVNULL) for rank in range(ranks)]
        return all(peer.process.wait(limit_s) == 0 for peer in peers)
