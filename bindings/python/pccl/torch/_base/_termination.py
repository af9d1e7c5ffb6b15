"""Lets a job make its last save when all its processes get SIGTERM at once, as they do from Slurm or systemd."""

from __future__ import annotations

import contextlib
import ctypes
import functools
import importlib
import multiprocessing
import os
import signal
import sys
import threading
from collections.abc import Callable, Iterator

from ... import _pccl
from ._torch_private import call_in_forked_workers

_PR_SET_PDEATHSIG = 1


def is_under_runner() -> bool:
    """Returns whether `pccl-run` has started this program on a POSIX system. libpccl then treats SIGTERM as a request to
    leave."""
    return bool(os.environ.get("PCCL_LEAVE_FILE")) and os.name == "posix"


def _shield() -> None:
    """Makes this DataLoader worker ignore SIGTERM unless its parent sends it, because the parent needs batches until it has left
    the run."""
    if (parent := multiprocessing.parent_process()) and parent.pid:
        _pccl.accept_termination_only_from(parent.pid)


def shield_fork_server() -> None:
    """Makes the fork server of `multiprocessing` ignore SIGTERM, unless it is running already. Without `pccl-run`, it does
    nothing."""
    if is_under_runner():
        # `set_forkserver_preload` would replace the program's own modules, and its policy for their errors.
        server = importlib.import_module("multiprocessing.forkserver")._forkserver
        if (ours := f"{__package__}._fork_server") not in server._preload_modules:
            server._preload_modules = [*server._preload_modules, ours]


@functools.cache
def shield_forked_workers() -> None:
    """Makes all DataLoader workers that are forked from now on ignore SIGTERM unless their parent sends it. Without `pccl-run`,
    it does nothing."""
    if is_under_runner():
        call_in_forked_workers(_shield)
        shield_fork_server()


def shield_process() -> None:
    """Keeps this process alive after SIGTERM, so that it can leave the run cleanly. Without `pccl-run`, it does nothing.

    A DDP process other than the first has no communicator that would handle the signal, but the first needs it until they have
    left.

    SIGTERM also ends the launcher of `torch.multiprocessing`, whose workers have asked Linux for SIGINT when their parent dies.
    This function cancels that request. `pccl-run` ends orphaned processes itself."""
    if is_under_runner():
        _pccl.watch_leave_signal(os.environ["PCCL_LEAVE_FILE"])
        if sys.platform == "linux" and multiprocessing.parent_process():
            ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, ctypes.c_ulong(0))


def begin_worker(own: Callable[[int], None] | None, number: int) -> None:
    """Protects a DataLoader worker from SIGTERM, and then calls the program's `own` initializer. It serves as `worker_init_fn`,
    so it also runs in workers that are spawned instead of forked."""
    _shield()
    if own is not None:
        own(number)


def leave_on_signal(*_: object) -> None:
    """Asks the peer to leave the run. It replaces the signal handler of a framework such as Lightning."""
    _pccl.note_leave_signal()


@contextlib.contextmanager
def ignoring_dead_workers() -> Iterator[None]:
    """Disables PyTorch's SIGCHLD handler within the `with` block. That handler raises an error for each dead DataLoader worker,
    at any point of the main thread."""
    with contextlib.ExitStack() as stack:
        is_main = threading.current_thread() is threading.main_thread()
        if is_main and hasattr(signal, "SIGCHLD") and callable(handler := signal.getsignal(signal.SIGCHLD)):
            stack.callback(signal.signal, signal.SIGCHLD, handler)
            while signal.getsignal(signal.SIGCHLD) is handler:
                # signal.signal first runs the handlers of pending signals, which can raise. The loop then tries again.
                with contextlib.suppress(RuntimeError):
                    signal.signal(signal.SIGCHLD, lambda *_: None)
        yield
