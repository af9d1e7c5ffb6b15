"""Reads the stack and the heap of the process. No other module does, which tests/layers.py checks.

Each function serves a behaviour that the manual promises, and names the reason why nobody can pass the fact instead."""

from __future__ import annotations

import contextlib
import gc
import signal
import sys
import threading
import time
import traceback
from collections.abc import Callable, Iterator
from types import FrameType
from typing import Any

_LONGEST_SEARCH_S = 10.0
_LOOK_EVERY_S = 0.1


def all_objects(is_wanted: Callable[[type], bool]) -> list[Any]:
    """Returns the objects of this process that have a wanted type.

    An optimizer lists neither its schedulers nor foreign master weights, and a module does not know its pipeline stage.

    The list of all objects contains tuples that other threads are building. Such a thread fails with SystemError if another
    reference to its tuple exists. Therefore no other thread may run while the list exists."""
    interval = sys.getswitchinterval()
    sys.setswitchinterval(_LONGEST_SEARCH_S)
    try:
        # The threads that already wait for the interpreter run now. Later ones wait for the new interval.
        time.sleep(0.001)
        return [thing for thing in gc.get_objects() if is_wanted(type(thing))]
    finally:
        sys.setswitchinterval(interval)


def containers_of(thing: object) -> list[Any]:
    """Returns the objects that refer to `thing`. `find_masters` tells equal tensors apart by their neighbours."""
    return gc.get_referrers(thing)


def _stack() -> Iterator[FrameType]:
    return (frame for frame, _ in traceback.walk_stack(sys._getframe(1)))


def reduced_by_fsdp() -> Any:
    """Returns the parameters whose gradients FSDP has passed to the running all-reduce hook. FSDP does not tell the hook."""
    return next((frame.f_locals["fsdp_params"] for frame in _stack() if "fsdp_params" in frame.f_code.co_varnames), [])


def planned_load() -> tuple[Any, Any] | None:
    """Returns the state and the checkpoint's metadata if torch.distributed.checkpoint is planning a load on this thread.

    It shows the metadata only to the planner, and a program's `dcp.load` uses the default planner."""
    frame = next((frame for frame in _stack() if frame.f_code.co_name == "set_up_planner"), None)
    return None if frame is None else (frame.f_locals.get("state_dict"), frame.f_locals.get("metadata"))


def _handles_signal(frame: FrameType) -> bool:
    """Returns whether `frame` belongs to a signal handler.

    Python passes the interrupted frame to a handler, so the function looks for the calling frame among the local values. A
    handler that has deleted its arguments is usually still installed, and is recognized by its code."""
    values = [one for value in frame.f_locals.values() for one in (value[:3] if type(value) is tuple else [value])]
    handlers = (getattr(signal.getsignal(number), "__code__", None) for number in signal.valid_signals())
    return (frame.f_back is not None and any(one is frame.f_back for one in values)) or frame.f_code in handlers


def comes_from_signal(error: BaseException | None) -> bool:
    """Returns whether a signal handler has raised `error`, or makes this call if that is None.

    A program installs its handlers itself, at any time, and their `sys.exit` looks like any other."""
    frames = (frame for frame, _ in traceback.walk_tb(error.__traceback__)) if error else _stack()
    return any(map(_handles_signal, frames))


def catching_module(error: BaseException) -> str | None:
    """Returns the name of the module whose `with` block `error` has ended. That module's own exceptions are planned stops."""
    return error.__traceback__.tb_frame.f_globals.get("__name__") if error.__traceback__ else None


class RunningMethod:
    """A call of a method that has not returned yet.

    Transformers gives a callback neither its Trainer nor the checkpoint that it resumes from, and has no hook for a failure."""

    def __init__(self, frame: FrameType) -> None:
        self._frame = frame
        self.owner: Any = frame.f_locals["self"]
        self.name = frame.f_code.co_name
        self.variables = frame.f_code.co_varnames + frame.f_code.co_cellvars

    @classmethod
    def find(cls, kind: type, variable: str) -> RunningMethod | None:
        """Returns a call of the innermost object of this class on this thread. It prefers one that has the local `variable`."""
        calls = [frame for frame in _stack() if isinstance(frame.f_locals.get("self"), kind)]
        own = [frame for frame in calls if frame.f_locals["self"] is calls[0].f_locals["self"]]
        return next(map(cls, [frame for frame in own if variable in frame.f_locals] + own), None)

    def value_of(self, variable: str) -> Any:
        return self._frame.f_locals.get(variable)

    def when_gone(self, action: Callable[[], None]) -> contextlib.AbstractContextManager[None]:
        """Calls `action` on another thread if the call ends during the block."""
        # Only the id is kept, because a reference to the frame would keep its tensors alive.
        return _when_gone(id(self._frame), action)


@contextlib.contextmanager
def _when_gone(frame_id: int, action: Callable[[], None]) -> Iterator[None]:
    thread = threading.get_ident()
    ended = threading.Event()

    def is_running() -> bool:
        top = sys._current_frames().get(thread)
        return top is not None and any(id(frame) == frame_id for frame, _ in traceback.walk_stack(top))

    def watch() -> None:
        while not ended.wait(_LOOK_EVERY_S):
            if not is_running() and threading.main_thread().is_alive():
                return action()

    threading.Thread(target=watch, name="pccl-callback", daemon=True).start()
    try:
        yield
    finally:
        ended.set()
