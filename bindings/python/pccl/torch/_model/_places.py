"""Checks quickly that the C++ trainer still works on the model's own memory, for a method that uses the parameters in most
steps."""

from __future__ import annotations

import operator
from collections.abc import Callable
from typing import Any

import torch

from .._base._torch_private import buffers_of, parameters_of
from ._model import Mirror, Model, _await_devices

_QUICK_CALLS = 15
"""The number of calls that get only the quick check between two full searches of the model. Only a full search finds a module
that was added or replaced."""


_FACTS: tuple[Callable[[torch.Tensor], Any], ...] = (
    torch.Tensor.data_ptr,
    torch.Tensor.stride,
    *map(operator.attrgetter, ("shape", "dtype", "requires_grad")),
)
"""These functions describe the place of a tensor. Each is mapped over all tensors, which runs no Python code for a tensor."""


def _holder_of(mirror: Mirror) -> dict[str, Any]:
    if mirror.holder is None:
        return {mirror.attribute: mirror.tensor}
    return (buffers_of if mirror.kind == "buffer" else parameters_of)(mirror.holder)


class Places:
    """Remembers the address and layout of each tensor of the model, to notice cheaply when one has moved or was replaced."""

    def __init__(self, model: Model) -> None:
        self._model = model
        self._calls_left = 0
        self._tensors: list[torch.Tensor] = []
        self._facts: list[list[Any]] = []
        self._holders: list[dict[str, Any]] = []
        """Entry i is the dictionary in which a module holds tensor i."""
        self._attributes: list[str] = []
        self._one_per_device: list[torch.Tensor] = []

    def forget(self) -> None:
        self._calls_left = 0

    def remember(self) -> None:
        """Records the address and layout of each tensor, unless one of them needs a copy or other special handling.

        Call it after a trainer call for which the model's tensors were looked up and fetched."""
        mirrors = self._model.trained + self._model.given
        plain = (torch.Tensor, torch.nn.Parameter)
        if self._model.thawing or any(one.staged or one.detached or type(one.tensor) not in plain for one in mirrors):
            return
        self._tensors = [one.tensor for one in mirrors]
        self._facts = [list(map(fact, self._tensors)) for fact in _FACTS]
        self._holders = list(map(_holder_of, mirrors))
        self._attributes = [one.attribute for one in mirrors]
        self._one_per_device = list({one.memory.device: one.memory for one in mirrors}.values())
        self._calls_left = _QUICK_CALLS

    def are_ready(self) -> bool:
        """Returns whether no tensor has moved, so that the next trainer call needs no search of the model and no copy.

        Before it returns True, it waits until the devices have written the tensors, unless the call is queued on their stream."""
        self._calls_left -= 1
        if self._calls_left < 0:
            return False
        try:
            if not all(map(operator.is_, map(operator.getitem, self._holders, self._attributes), self._tensors)):
                return False
        except KeyError:
            return False
        if any(list(map(fact, self._tensors)) != known for fact, known in zip(_FACTS, self._facts, strict=True)):
            return False
        if not self._model.is_queued:
            _await_devices(self._one_per_device)
        return True
