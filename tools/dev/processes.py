"""Child processes and masters for the scripts of tests, benchmarks and examples. Needs only the standard library.

    with Master(build, "--http", "127.0.0.1:0") as master, Child([build / "bin/hello", master.join]):
        master.find("1 members")

On Linux a child is killed when the script ends, even by SIGKILL. Any thread can start a child. Every wait has a limit.
"""

from __future__ import annotations

import concurrent.futures
import contextlib
import os
import pathlib
import random
import re
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
import weakref
from collections.abc import Callable, Iterable
from typing import IO, Any, Protocol, TypeVar

_Self = TypeVar("_Self", bound="Child")

_TAIL_LINES = 20
# Runs in the child, and is then replaced by the program. A preexec_fn could wait for a lock that another thread held at the fork.
_END_WITH_PARENT = """
import ctypes, os, signal, sys
parent, restore_signals, locale, program, *words = sys.argv[1:]
PR_SET_PDEATHSIG = 1
ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)
if os.getppid() != int(parent):
    sys.exit(1)
if restore_signals == "True":
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)
    signal.signal(signal.SIGXFSZ, signal.SIG_DFL)
if locale:  # Python sets this variable if the environment has no locale
    os.environ["LC_CTYPE"] = locale
else:
    os.environ.pop("LC_CTYPE", None)
os.execv(program, words)
"""
_reservations: list[socket.socket] = []


class Failure(AssertionError):
    """A wait has reached its limit, or a process has ended too early."""


class DidNotStart(Failure):
    """A program does not exist, or a master does not serve."""


class Lab(Protocol):
    """Emulated hosts, as in tests/netlab/lab.py. A lab ends its programs when the script ends."""

    def start(self, host: int, command: list[str], **popen: Any) -> subprocess.Popen[str]: ...


def until[V](condition: Callable[[], V | None], limit_s: float = 30, what: str = "", every_s: float = 0.005) -> V:
    """Waits until a condition holds, and returns its value. `what` names the condition in the Failure."""
    end = time.monotonic() + limit_s
    while not (value := condition()):
        if time.monotonic() >= end:
            raise Failure(f"not within {limit_s:g} s: {what or 'the condition holds'}")
        time.sleep(every_s)
    return value


def free_port() -> int:
    """A free TCP port. No other script or test gets it until this process ends."""
    # From 32768 on, Linux gives ports to sockets that ask for any port. One of them could take the port before the caller does.
    for port in random.SystemRandom().sample(range(20000, 32000), 12000):
        reservation = socket.socket(socket.AF_UNIX)
        try:
            reservation.bind(f"\0pccl-test-port-{port}")  # as tests/integration/harness/world.cc does
            socket.create_server(("", port)).close()
        except OSError:
            reservation.close()
            continue
        _reservations.append(reservation)
        return port
    raise Failure("no port from 20000 to 32000 is free")


def _start_here(words: list[str], **popen: Any) -> subprocess.Popen[str]:
    program = shutil.which(words[0], path=os.pathsep.join(os.get_exec_path(popen.get("env"))))
    if program is None:
        raise DidNotStart(f"{words[0]}: no such program; build or install it first")
    if sys.platform == "linux":
        locale = (os.environ if popen.get("env") is None else popen["env"]).get("LC_CTYPE", "")
        settings = [str(os.getpid()), str(popen.get("restore_signals", True)), locale, os.path.abspath(program)]
        words = [sys.executable, "-I", "-S", "-c", _END_WITH_PARENT, *settings, *words]
    return subprocess.Popen(words, **popen)


def _in_lasting_thread(start: Callable[[], subprocess.Popen[str]]) -> subprocess.Popen[str]:
    """Linux sends PR_SET_PDEATHSIG when the thread that started the child ends, so that thread must outlive the child."""
    if threading.current_thread() is threading.main_thread():
        return start()
    started: concurrent.futures.Future[subprocess.Popen[str]] = concurrent.futures.Future()

    def keep() -> None:
        try:
            started.set_result(start())
        except Exception as error:
            started.set_exception(error)
        else:
            started.result().wait()

    threading.Thread(target=keep, daemon=True).start()
    return started.result()


def _read(file: IO[bytes], offset: int = 0) -> str:
    """Leaves the position of the file alone, because the child shares it."""
    return os.pread(file.fileno(), max(0, os.fstat(file.fileno()).st_size - offset), offset).decode(errors="replace")


class Child:
    """A process in a session of its own, so that Ctrl-C reaches only the script. The end of a `with` block stops it.

    Both streams are appended to the file `log`, or to a file without a name. With a `lab`, the process runs on its `host`.
    `popen` has further arguments of subprocess.Popen, such as `env` or `stdout`. Pipes carry text.
    """

    def __init__(
        self,
        command: Iterable[object],
        log: str | pathlib.Path | None = None,
        lab: Lab | None = None,
        host: int = 0,
        **popen: Any,
    ) -> None:
        words = [str(word) for word in command]
        self.name, self.log = pathlib.Path(words[0]).name, log
        self._log: IO[bytes] = open(log, "a+b") if log else tempfile.TemporaryFile()
        self._log_begin = self._log.tell()
        weakref.finalize(self, self._log.close)
        popen = dict(stdin=subprocess.DEVNULL, stdout=self._log, stderr=self._log, text=True, start_new_session=True) | popen
        if not lab:
            # The scripts read the join strings of their masters from the output.
            variables: Any = os.environ if popen.get("env") is None else popen["env"]
            popen["env"] = {"PCCL_PRINT_JOIN_STRING": "1", **variables}
        self.process = _in_lasting_thread(lambda: lab.start(host, words, **popen) if lab else _start_here(words, **popen))

    def __enter__(self: _Self) -> _Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def log_text(self) -> str:
        """The log since the start of this process."""
        return _read(self._log, self._log_begin)

    def text(self) -> str:
        """Everything that the process has written, except to pipes."""
        return self.log_text()

    def tail(self) -> str:
        """The last lines of the log, below a heading."""
        lines = self.log_text().splitlines()[-_TAIL_LINES:] or ["(empty)"]
        return "\n    ".join([f"the end of {self.log or 'its log'}:", *lines])

    def find(self, pattern: str, limit_s: float = 60) -> re.Match[str]:
        """Waits until `text` has a match. Fails at once if the process ends without one."""
        with contextlib.suppress(Failure):
            until(lambda: re.search(pattern, self.text()) or self.process.poll() is not None, limit_s)
        if match := re.search(pattern, self.text()):
            return match
        raise Failure(f"{self.name} did not write {pattern!r}: {self._reason(limit_s)}; {self.tail()}")

    def signal(self, number: int) -> None:
        """Sends a signal to the process and its children, which can outlive it. Does nothing if another process has its id."""
        if self.process.returncode is None or not os.path.exists(f"/proc/{self.process.pid}"):
            with contextlib.suppress(ProcessLookupError):
                os.killpg(self.process.pid, number)

    def kill(self) -> None:
        """Sends SIGKILL to the process and its children, and waits for its end."""
        self.signal(signal.SIGKILL)
        self.process.wait(60)

    def stop(self, limit_s: float = 10) -> int:
        """Sends SIGTERM, and returns the exit status. Children that remain are killed. It is a Failure if the process remains."""
        self.process.terminate()
        try:
            return self.process.wait(limit_s)
        except subprocess.TimeoutExpired:
            raise Failure(f"{self.name} did not end within {limit_s:g} s of SIGTERM; {self.tail()}") from None
        finally:
            self.kill()

    def _reason(self, limit_s: float) -> str:
        status = self.process.poll()
        return f"{limit_s:g} s have passed" if status is None else f"it has ended with status {status}"


class Master(Child):
    """A pccl-master that serves when the constructor returns. Otherwise the constructor raises DidNotStart with the log.

    `build` is a folder with bin/pccl-master, or the program. Unless `options` say otherwise, the master keeps no journal, and
    listens on a free port of loopback, or in a lab on its default port. Its standard output has the join string, which is a
    secret, and is not written to the file `log`. With `wait=False` the constructor returns at once, as a standby master needs.
    """

    def __init__(self, build: str | pathlib.Path, *options: object, wait: bool = True, limit_s: float = 60, **child: Any) -> None:
        program = pathlib.Path(build, "bin/pccl-master") if os.path.isdir(build) else build
        listen = [] if "--listen" in options or child.get("lab") else ["--listen", "127.0.0.1:0"]
        journal = [] if "--journal" in options else ["--no-journal"]
        self._output = tempfile.TemporaryFile()
        weakref.finalize(self, self._output.close)
        super().__init__([program, *listen, *journal, *options], stdout=self._output, **child)
        if wait:
            self._await_start(limit_s, "stderr" in child)

    def _await_start(self, limit_s: float, has_own_stderr: bool) -> None:
        with contextlib.suppress(Failure):
            until(lambda: self.address or self.process.poll() is not None, limit_s)
        if self.address:
            return
        reason = self._reason(limit_s)
        self.kill()
        log = "its log is on standard error" if has_own_stderr else self.tail()
        if self.process.stderr:
            log = f"its log:\n{self.process.stderr.read()}"
        raise DidNotStart(f"{self.name} did not start: {reason}; {log}")

    def _announced(self, pattern: str) -> str:
        match = re.search(pattern, _read(self._output))
        return match[1] if match else ""

    def text(self) -> str:
        """The standard output, and then the log."""
        return _read(self._output) + self.log_text()

    @property
    def address(self) -> str:
        """HOST:PORT, on which it listens. Empty until it serves."""
        return self._announced(r"listening on (\S+)\s")

    @property
    def join(self) -> str:
        """The join string. Empty with --insecure."""
        file = self._announced(r"PCCL_MASTER_FILE=(.+)\n")
        return pathlib.Path(file).read_text().strip() if file else self._announced(r"(pccl://\S+)\s")

    @property
    def url(self) -> str:
        """The address of the status page, with a slash at its end. Empty without a page."""
        return self._announced(r"shown at (\S+)\s")

    @property
    def http_port(self) -> int:
        return int(self.url.rpartition(":")[2].partition("/")[0])
