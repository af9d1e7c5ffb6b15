"""Lets a program run the loop body of a completed epoch again, to make up for a validation that it has missed.

A script expects at least one batch in that body, and trains on it, so that step must be undone.

Guarantee: the model and the registered objects end up as they were before that step. PyTorch's optimizers get no gradient.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from typing import Any

import torch

from .._base._introspection import catching_module, comes_from_signal
from .._checkpoint._directory._snapshot import set_aside
from .._model._masters import Masters
from .._model._model import Model, local_part
from .._model._schedules._schedule import hooked_layer
from .._model._trained import Iterates
from ._life import Departure
from ._registered import Registered


def departure_by(error: BaseException | None) -> Departure:
    """Returns why the program leaves its run. `error` is the exception that ends its `with` block, or None if there is none."""
    if isinstance(error, KeyboardInterrupt):
        return Departure.CTRL_C
    if comes_from_signal(error):
        return Departure.SIGNAL
    if error is None:
        return Departure.PLANNED
    script = "__main__", catching_module(error)
    is_own = not isinstance(error.code, str) if isinstance(error, SystemExit) else type(error).__module__ in script
    return Departure.PLANNED if is_own and error.__context__ is None else Departure.FAILURE


class Repetition:
    """A backup of the model and the registered objects, which undoes the training step in a repeated epoch."""

    def __init__(
        self, model: Model, iterates: Iterates, masters: Masters, registered: Registered, changed_frozen: list[str]
    ) -> None:
        """Takes the backup.

        It must be taken before the epoch's body begins, because the body can reset sums in registered objects."""
        self._model = model
        self._iterates = iterates
        self._masters = masters
        self._registered = registered
        self._frozen = set(changed_frozen) | model.thawing.keys()
        self._values = set_aside(self._tensors())
        self._objects = registered.save()

    def _tensors(self) -> list[torch.Tensor]:
        (model := self._model).reshard()
        model.refresh()
        parameters = model.trained + [one for one in model.given if one.name in self._frozen]
        return [local_part(one.tensor) for one in parameters] + model.persistent_buffers() + self._iterates.copies()

    def undo(self) -> None:
        for tensor, values in zip(self._tensors(), self._values, strict=False):
            tensor.copy_(values)
        for mirror in self._model.trained:
            mirror.tensor.grad = None
        self._masters.tell()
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
