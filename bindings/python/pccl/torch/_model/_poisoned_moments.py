"""Repairs the state of an optimizer after a gradient that was not finite."""

from __future__ import annotations

from collections import Counter
from typing import Any

import torch

from ._masters import layers_of
from ._model import local_part


def _floats_in(state: dict[Any, Any]) -> list[torch.Tensor]:
    """Returns the dense floating-point tensors in an optimizer's state. Quantized and sparse tensors lack most operations."""
    found = [local_part(one).detach() for one in state.values() if torch.is_tensor(one)]
    plain = [one for one in found if type(one) is torch.Tensor and one.layout == torch.strided and one.element_size() > 1]
    return [one for one in plain if one.is_floating_point() or one.is_complex()]


def _reset(tensor: torch.Tensor, parameter: Any) -> None:
    """Sets a damaged tensor of an optimizer's state to zero, unless it is a copy of the parameter.

    Some optimizers keep master weights or an iterate in their state, which must stay near the parameter. Such a copy only gets
    the parameter's values where it is not finite."""
    own = local_part(parameter).detach().to(tensor) if torch.is_tensor(parameter) else None
    is_finite = tensor.isfinite()
    if own is not None and own.shape == tensor.shape and (tensor - own)[is_finite].norm() < own[is_finite].norm() / 2:
        tensor.copy_(torch.where(is_finite, tensor, own))
    else:
        tensor.zero_()


def reset_poisoned_moments(optimizers: list[Any]) -> bool:
    """Resets the optimizer state of each parameter that has a NaN or an infinity in it, and returns whether there was one.

    One gradient that is not finite stays in that state, and spoils each later step. The tensors that have the shape of a spoiled
    one become zero in place, because not every optimizer can create its state again."""
    tables = [getattr(list(layers_of(one))[-1], "state", None) for one in optimizers]
    states = [pair for table in tables if isinstance(table, dict) for pair in table.items() if isinstance(pair[1], dict)]
    # Count the users of each tensor, because the states of several parameters can share one table of quantization codes.
    users = Counter(one.data_ptr() for _, state in states for one in _floats_in(state))
    is_poisoned = False
    for parameter, state in states:
        if shapes := {one.shape for one in _floats_in(state) if not one.isfinite().all()}:
            is_poisoned = True
            for one in _floats_in(state):
                if one.shape in shapes and (users[one.data_ptr()] == 1 or not one.isfinite().all()):
                    _reset(one, parameter)
            if "step" in state:
                state["step"] = state["step"].zero_() if torch.is_tensor(state["step"]) else 0
    return is_poisoned
