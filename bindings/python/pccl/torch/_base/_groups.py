"""Creates the Gloo groups in which the processes of one island communicate on the host, and reports long waits."""

from __future__ import annotations

import contextlib
import datetime
import threading
from collections.abc import Iterator
from typing import Any

import torch.distributed as dist

from ..._communicator import Communicator
from ..._errors import PCCLError
from ..._serving import _tell
from ._torch_private import default_group

LONG_WAIT_S = 60.0
"""A wait is logged after this many seconds. src/base/open_waits.h has the same value."""
OTHER_PROCESSES = "the other processes of its island, which must all make the same calls"
# The timeout is very long, because a process can wait for another one that is itself waiting for other machines.
_FOR_EVER = datetime.timedelta(days=30)


def host_group(ranks: list[int] | None = None, timeout: datetime.timedelta | None = _FOR_EVER) -> Any:
    """Returns a new Gloo group of `ranks`. All processes must call it, including those outside the group.

    It hides the default group's bound device meanwhile. With such a device, PyTorch makes the processes outside a new group call
    ncclCommSplit. That collective needs all processes, and the members of a Gloo group never call it."""
    default: Any = default_group()
    device = default.bound_device_id
    default.bound_device_id = None
    try:
        with waiting_for(OTHER_PROCESSES):
            return dist.new_group(ranks, backend="gloo", timeout=timeout)
    finally:
        default.bound_device_id = device


@contextlib.contextmanager
def waiting_for(what: str, communicator: Communicator | None = None) -> Iterator[None]:
    """Logs a message if the `with` block waits long for `what`. With an open communicator, the run's status shows the wait
    too."""
    ended = threading.Event()
    wait = None

    def watch() -> None:
        waited_s = 0.0
        while not ended.wait(pause_s := waited_s or LONG_WAIT_S):
            waited_s += pause_s
            _tell(f"this process has waited for {waited_s:.0f} s for {what}")

    with contextlib.suppress(PCCLError):
        wait = communicator._communicator.open_wait(what) if communicator is not None else None
    if wait is None:
        threading.Thread(target=watch, name="pccl-wait", daemon=True).start()
    try:
        yield
    finally:
        del wait
        ended.set()
