"""The masters that this process starts for process groups of torch.distributed. Does not import PyTorch.

Each is a process of its own, so that a group outlives the rank that formed it. It ends when this process and its last peer are gone.
"""

from __future__ import annotations

import os
import pathlib
import subprocess

from ._messages import word_variable

_PROGRAM = pathlib.Path(__file__).parent / "bin/pccl-masters"
_started: list[tuple[int, subprocess.Popen[bytes], str]] = []
"""With the id of the process that started it, because a fork starts its own, and with its join string."""


def own_masters() -> list[str]:
    """The join strings of those that still run."""
    return [master for owner, process, master in _started if owner == os.getpid() and process.poll() is None]


def host_master() -> str:
    """Starts a master, and returns its join string, or its address if it has no TLS."""
    # The ranks report the same events, with ranks in place of peers.
    environment = {**os.environ, "PCCL_LOG_LEVEL": word_variable("PCCL_LOG_LEVEL") or "error"}
    # The process has its own session, because Ctrl-C is for the ranks alone.
    process = subprocess.Popen([_PROGRAM], bufsize=0, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=environment, start_new_session=True)
    assert process.stdin and process.stdout
    # The master takes the end of its input for the end of this process, so a fork must not keep that pipe open.
    os.register_at_fork(after_in_child=process.stdin.close)
    # The answer begins with a zero byte, which sets it apart from any output of a preloaded library.
    port, _, master = next((line.rpartition(b"\0")[2] for line in process.stdout if b"\0" in line), b"").decode().strip().partition(" ")
    if not port:
        raise RuntimeError("cannot start the master of the process groups: its errors are on standard error")
    _started.append((os.getpid(), process, master or f"127.0.0.1:{port}"))
    return _started[-1][2]
