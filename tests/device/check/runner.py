"""Runs checks side by side, each in a process group and a folder of its own, and stops them all at one deadline."""

import contextlib
import dataclasses
import enum
import os
import pathlib
import re
import signal
import subprocess
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor

SKIPPED_STATUS = 77
GRACE_S = 3
"""The time in which a check that is stopped can print the stacks of its threads."""
POLL_S = 0.05


@dataclasses.dataclass(frozen=True)
class Check:
    name: str
    command: list[str]
    environment: dict[str, str] = dataclasses.field(default_factory=dict)
    expected: str = ""
    """A regular expression that the output must contain."""


class Verdict(enum.StrEnum):
    PASSED = "passed"
    SKIPPED = "skipped"
    FAILED = "FAILED"
    STOPPED = "STOPPED at the limit"
    NOT_STARTED = "NOT STARTED before the limit"


@dataclasses.dataclass(frozen=True)
class Outcome:
    name: str
    verdict: Verdict
    seconds: float
    log: pathlib.Path

    @property
    def is_failure(self) -> bool:
        return self.verdict not in (Verdict.PASSED, Verdict.SKIPPED)

    def output(self) -> str:
        return self.log.read_text(errors="replace")


class Runner:
    """Runs the checks of one part. `limit_s` counts from the construction, and can be infinite."""

    def __init__(self, environment: dict[str, str], logs: pathlib.Path, limit_s: float) -> None:
        self._environment = environment
        self._logs = logs
        self._deadline = time.monotonic() + limit_s
        self._interrupted = threading.Event()

    def run(self, checks: list[Check], jobs: int) -> list[Outcome]:
        self._logs.mkdir(parents=True, exist_ok=True)
        with ThreadPoolExecutor(jobs) as pool:
            try:
                return list(pool.map(self._run_one, checks))
            finally:
                self._interrupted.set()

    def _must_stop(self) -> bool:
        return self._interrupted.is_set() or time.monotonic() >= self._deadline

    def _run_one(self, check: Check) -> Outcome:
        log = self._logs / f"{check.name}.log"
        log.write_text("")
        begin = time.monotonic()
        verdict = Verdict.NOT_STARTED if self._must_stop() else self._execute(check, log)
        outcome = Outcome(check.name, verdict, time.monotonic() - begin, log)
        print(f"{check.name}: {verdict}, {outcome.seconds:.0f} s", flush=True)
        return outcome

    def _execute(self, check: Check, log: pathlib.Path) -> Verdict:
        with tempfile.TemporaryDirectory(prefix="pccl-gpu-", ignore_cleanup_errors=True) as folder, log.open("a") as output:
            # PCCL remembers a GPU's fault in the state folder. In a shared one, later checks would pass on the host.
            environment = self._environment | check.environment | {"STATE_DIRECTORY": f"{folder}/state"}
            try:
                process = subprocess.Popen(
                    check.command,
                    cwd=folder,
                    env=environment,
                    stdin=subprocess.DEVNULL,
                    stdout=output,
                    stderr=output,
                    process_group=0,
                )
            except OSError as error:
                print(f"the check cannot be started: {error}", file=output)
                return Verdict.FAILED
            status = self._wait(process)
        if status is None:
            return Verdict.STOPPED
        if status == SKIPPED_STATUS:
            return Verdict.SKIPPED
        is_right = status == 0 and re.search(check.expected, log.read_text(errors="replace"))
        return Verdict.PASSED if is_right else Verdict.FAILED

    def _wait(self, process: subprocess.Popen[bytes]) -> int | None:
        """Returns the exit status, or None if the check had to be stopped. No process of its group remains."""
        while process.poll() is None and not self._must_stop():
            self._interrupted.wait(POLL_S)
        status = process.returncode
        if status is None:
            _signal_group(process, signal.SIGABRT)  # Python's fault handler prints the stacks.
            with contextlib.suppress(subprocess.TimeoutExpired):
                process.wait(GRACE_S)
        _signal_group(process, signal.SIGKILL)
        process.wait()
        return status


def _signal_group(process: subprocess.Popen[bytes], number: signal.Signals) -> None:
    with contextlib.suppress(ProcessLookupError):
        os.killpg(process.pid, number)
