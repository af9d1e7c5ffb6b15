"""Several peers in this process, which make their common calls in one thread each; and scripts in separate processes."""

import contextlib
import multiprocessing
import os
import pathlib
import subprocess
import sys
import textwrap
import threading
from concurrent.futures import FIRST_EXCEPTION, ThreadPoolExecutor, wait

import pytest

import pccl
from pccl import Attribute, Communicator

TOOLS = pathlib.Path(__file__).resolve().parents[4] / "tools/dev"
sys.path.insert(0, str(TOOLS))
from processes import Child, Master, free_port, until  # noqa: E402, F401


def program(name):
    """The path of a command-line tool of this build. Skips the test if the build has no tools (PCCL_BUILD_TOOLS=OFF)."""
    path = pathlib.Path(pccl.__file__).parents[2] / "bin" / name
    if not path.exists():
        pytest.skip(f"this build has no {name}")
    return path


def all_at_once(*calls):
    """Makes all calls at the same time, and returns their results when all have returned."""
    with ThreadPoolExecutor(len(calls)) as pool:
        futures = [pool.submit(call) for call in calls]
        # The first failure is the cause: later ones can be timeouts of peers that waited for the failed one.
        done, _ = wait(futures, return_when=FIRST_EXCEPTION)
        for future in done:
            if future.exception() is not None:
                future.result()
        return [future.result() for future in futures]


def admit(members, newcomer, **connect):
    """Lets all members vote until the newcomer is in."""
    joined = threading.Thread(target=lambda: newcomer.connect(**connect))
    joined.start()
    size = len(members)
    while members[0].get_attribute(Attribute.GLOBAL_WORLD_SIZE) <= size:
        all_at_once(*[member.update_topology for member in members])
    joined.join()


def await_newcomer(master, members=1, limit_s=50):
    """Waits until the members can admit a newcomer, or until there are more than `members` of them.

    The status lists a newcomer before its links are up, and a member that trained on from then could finish without it."""

    def has_come():
        status = pccl.read_status(master)
        return len(status["members"]) > members or any("admit it" in peer["waits"] for peer in status["newcomers"])

    until(has_come, limit_s, "a newcomer is ready")


@contextlib.contextmanager
def world(master, count, **options):
    """Yields `count` members of one run, and closes them at the end."""
    members = [Communicator(master, **options) for _ in range(count)]
    try:
        members[0].connect()
        for i in range(1, count):
            admit(members[:i], members[i])
        yield members
    finally:
        for member in members:
            member.close()


def script(source, *arguments, **options):
    """Starts a Python process that runs `source`. Its output can be read from pipes."""
    return subprocess.Popen(
        [sys.executable, "-u", "-X", "faulthandler", "-c", textwrap.dedent(source), *map(str, arguments)],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        env={**os.environ, **options.pop("env", {})},
        **options,
    )


FRAMEWORKS = "torch._dynamo", "torch.distributed.fsdp", "transformers.trainer", "lightning"
"""The modules for `torch_processes` if the processes use Transformers or Lightning."""


def torch_processes(*modules):
    """Processes that have imported PyTorch already. They are forks of a process without threads: a fork of this one could inherit a lock that
    another thread held, and hang. They have also imported the `modules` of the first call, which must be installed ones: the fork
    server of Python 3.11 ignores this process's `sys.path`."""
    context = multiprocessing.get_context("forkserver")
    context.set_forkserver_preload(["torch", "torch.distributed", "pccl.torch", "pytest", *modules])
    return context


def finish(process, limit=60.0):
    """Waits until a process has ended with status 0, and returns its output. A failure shows both streams."""
    try:
        out, err = process.communicate(timeout=limit)
    except subprocess.TimeoutExpired:
        process.kill()
        out, err = process.communicate()
        raise AssertionError(f"the process did not end within {limit} s\n--- stdout\n{out}\n--- stderr\n{err}") from None
    assert process.returncode == 0, f"exit status {process.returncode}\n--- stdout\n{out}\n--- stderr\n{err}"
    return out, err
