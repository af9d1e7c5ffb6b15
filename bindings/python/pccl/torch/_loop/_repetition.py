"""Lets a program run the loop body of a completed epoch again, to make up for a validation that it has missed.

A script expects at least one batch in that body, and trains on it, so that step must be undone.

Guarantee: the model and the registered objects end up as they were before that step. PyTorch's optimizers get no gradient.
"""

from __future__ import annotations

import contextlib
import signal
import sys
import traceback
from collections.abc import Iterator
from types import FrameType
from typing import Any

import torch

from .._directory._snapshot import set_aside
from .._model import local_part
from .._state._schedule import hooked_layer
from .._training._role import Role
from ._life import Departure
from ._registered import Registered


def _handles_signal(frame: FrameType) -> bool:
    """Returns whether `frame` belongs to a signal handler.

    Python passes the interrupted frame to a handler, so the function looks for the calling frame among the local values. A
    handler that has deleted its arguments is usually still installed, and is recognized by its code."""
    values = [one for value in frame.f_locals.values() for one in (value[:3] if type(value) is tuple else [value])]
    handlers = (getattr(signal.getsignal(number), "__code__", None) for number in signal.valid_signals())
    return (frame.f_back is not None and any(one is frame.f_back for one in values)) or frame.f_code in handlers


def departure_by(error: BaseException | None) -> Departure:
    """Returns why the program leaves its run. `error` is the exception that ends its `with` block, or None if there is none."""
    if isinstance(error, KeyboardInterrupt):
        return Departure.CTRL_C
    walk = traceback.walk_tb(error.__traceback__) if error else traceback.walk_stack(sys._getframe(1))
    frames = [frame for frame, _ in walk]
    if any(map(_handles_signal, frames)):
        return Departure.SIGNAL
    if error is None:
        return Departure.PLANNED
    script = "__main__", *(frame.f_globals.get("__name__") for frame in frames[:1])
    is_own = not isinstance(error.code, str) if isinstance(error, SystemExit) else type(error).__module__ in script
    return Departure.PLANNED if is_own and error.__context__ is None else Departure.FAILURE


class Repetition:
    """A backup of the model and the registered objects, which undoes the training step in a repeated epoch."""

    def __init__(self, role: Role, registered: Registered, changed_frozen: list[str]) -> None:
        """Takes the backup.

        It must be taken before the epoch's body begins, because the body can reset sums in registered objects."""
        self._role = role
        self._registered = registered
        self._frozen = set(changed_frozen) | role.model.thawing.keys()
        self._values = set_aside(self._tensors())
        self._objects = registered.save()

    def _tensors(self) -> list[torch.Tensor]:
        (model := self._role.model).reshard()
        model.refresh()
        parameters = model.trained + [one for one in model.given if one.name in self._frozen]
        return [local_part(one.tensor) for one in parameters] + model.persistent_buffers() + self._role.context.iterates.copies()

    def undo(self) -> None:
        for tensor, values in zip(self._tensors(), self._values, strict=False):
            tensor.copy_(values)
        for mirror in self._role.model.trained:
            mirror.tensor.grad = None
        self._role.context.masters.tell()
        self._registered.load(self._objects)
        self._objects = {}

    @contextlib.contextmanager
    def without_gradients(self, optimizers: list[Any]) -> Iterator[None]:
        """Clears the gradients before each step of PyTorch's own optimizers within a `with` block, so that those steps do
        nothing."""
        with contextlib.ExitStack() as hooks:
            for layer in filter(None, map(hooked_layer, optimizers)):
                # Optimizers from other packages keep their gradients, because they can fail without them.
                if type(layer).__module__.startswith("torch."):
                    hooks.enter_context(layer.register_step_pre_hook(lambda optimizer, *_: optimizer.zero_grad()))
            yield
