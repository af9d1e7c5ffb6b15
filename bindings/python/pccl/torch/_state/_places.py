"""Checks quickly that the C++ trainer still works on the model's own memory, for a method that uses the parameters in most
steps."""

from __future__ import annotations

from typing import Any

import torch

from .._model import Model, _await_devices

_QUICK_CALLS = 15
"""The number of calls that get only the quick check between two full searches of the model. Only a full search finds a module
that was added or replaced."""


def _place_of(tensor: torch.Tensor) -> tuple[Any, ...]:
    return tensor.data_ptr(), tensor.shape, tensor.stride(), tensor.dtype, tensor.requires_grad


class Places:
    """Remembers the address and layout of each tensor of the model, to notice cheaply when one has moved or was replaced."""

    def __init__(self, model: Model) -> None:
        self._model = model
        self._calls_left = 0
        self._places: list[tuple[Any, str, torch.Tensor, tuple[Any, ...]]] = []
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
        self._places = [(one.holder, one.attribute, one.tensor, _place_of(one.tensor)) for one in mirrors]
        self._one_per_device = list({one.memory.device: one.memory for one in mirrors}.values())
        self._calls_left = _QUICK_CALLS

    def are_ready(self) -> bool:
        """Returns whether no tensor has moved, so that the next trainer call needs no search of the model and no copy.

        Before it returns True, it waits until the devices have written the tensors, unless the call is queued on their stream."""
        self._calls_left -= 1
        if self._calls_left < 0:
            return False
        for holder, attribute, tensor, place in self._places:
            if (holder is not None and getattr(holder, attribute, None) is not tensor) or _place_of(tensor) != place:
                return False
        if not self._model.is_queued:
            _await_devices(self._one_per_device)
        return True
