"""Reads and loads the state that an optimizer holds in this process, with exactly its types.

A tensor of a subclass, such as an 8-bit moment of torchao, becomes a dictionary of its plain parts. Loading it imports nothing,
and calls only the `__tensor_unflatten__` of a subclass of Tensor."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable
from typing import Any

import torch

from ._masters import layers_of
from ._model import local_part
from ._placements import layout_of, placements_on

SUBCLASS = "pccl.subclass"
"""The key that marks the dictionary of a tensor subclass. Its value has the names of the module and the class."""


def holder_of(optimizer: Any) -> Any:
    """Returns the optimizer that has this process's state: the given one, or the local one of a ZeroRedundancyOptimizer."""
    inner = list(layers_of(optimizer))[-1]
    zero = getattr(sys.modules.get("torch.distributed.optim"), "ZeroRedundancyOptimizer", None)
    if zero is None or not isinstance(inner, zero):
        return optimizer
    if not hasattr(inner, "optim"):
        raise TypeError("the state of a ZeroRedundancyOptimizer with overlap_with_ddp cannot be read. Leave that option out")
    return inner.optim


def parameters_in(optimizers: Iterable[Any]) -> list[torch.Tensor]:
    return [one for optimizer in optimizers for group in getattr(optimizer, "param_groups", ()) for one in group["params"]]


def _mapped(value: Any, change: Callable[[Any], Any]) -> Any:
    """Returns a copy of nested dictionaries, lists and tuples, in which `change` has replaced each tensor and each packed one."""
    if torch.is_tensor(value) or (isinstance(value, dict) and SUBCLASS in value):
        return change(value)
    if type(value) is dict:
        return {key: _mapped(one, change) for key, one in value.items()}
    return type(value)(_mapped(one, change) for one in value) if type(value) in (list, tuple) else value


def _unpack(tensor: Any) -> Any:
    local: Any = local_part(tensor)
    if not hasattr(local, "__tensor_flatten__"):
        return tensor
    names, context = local.__tensor_flatten__()
    return {
        SUBCLASS: [type(local).__module__, type(local).__qualname__],
        "parts": {name: _unpack(getattr(local, name)) for name in names},
        "context": context,
        "form": [list(local.shape), list(local.stride())],
        "whole": [list(tensor.shape), list(tensor.stride()), layout_of(tensor)] if hasattr(tensor, "to_local") else None,
    }


def unpacked(state: dict[Any, Any]) -> dict[Any, Any]:
    """Returns the `state` of an optimizer's `state_dict` without tensor subclasses."""
    return {key: _mapped(one, _unpack) for key, one in state.items()}


def _pack(value: Any, parameter: Any) -> Any:
    if torch.is_tensor(value):
        return value
    module, name = value[SUBCLASS]
    kind: Any = getattr(sys.modules.get(module), name, None)
    if not isinstance(kind, type) or not issubclass(kind, torch.Tensor):
        raise ValueError(f"the optimizer's state cannot be loaded: it has a {module}.{name}. Use the same optimizer as before")
    parts = {key: _pack(one, parameter).to(parameter.device) for key, one in value["parts"].items()}
    shape, strides = value["form"]
    local = kind.__tensor_unflatten__(parts, value["context"], torch.Size(shape), tuple(strides))  # type: ignore[attr-defined]
    if value["whole"] is None:
        return local
    shape, strides, layout = value["whole"]
    placements = placements_on(parameter, layout)
    whole = type(parameter.data).from_local(
        local, parameter.device_mesh, placements, shape=torch.Size(shape), stride=tuple(strides)
    )
    return whole.to(parameter.device)


def _with_types_of(saved: Any, loaded: Any) -> Any:
    """Returns `loaded`, with the tensors of `saved` in place of those that have lost their type."""
    if torch.is_tensor(saved) and torch.is_tensor(loaded):
        return loaded if loaded.dtype == saved.dtype else saved.to(loaded.device)
    if type(saved) is dict and isinstance(loaded, dict):
        loaded.update({key: _with_types_of(one, loaded[key]) for key, one in saved.items() if key in loaded})
    elif type(saved) in (list, tuple) and type(loaded) is type(saved) and len(loaded) == len(saved):
        return type(saved)(map(_with_types_of, saved, loaded))
    return saved if isinstance(saved, str) else loaded


def load_state(holder: Any, saved: dict[str, Any], keeps_types: bool = True) -> None:
    """Loads a `state_dict` whose state comes from `unpacked`, and whose parameter groups have the holder's own numbers.

    PyTorch casts each tensor to the type of its parameter. With `keeps_types`, that is undone, because an optimizer can keep
    float32 moments for 16-bit parameters."""
    numbers = [number for group in saved["param_groups"] for number in group["params"]]
    parameters = dict(zip(numbers, parameters_in([holder]), strict=True))

    def packed(number: Any, entry: Any) -> Any:
        return _mapped(entry, lambda one: _pack(one, parameters[number])) if number in parameters else entry

    state = {number: packed(number, entry) for number, entry in saved["state"].items()}
    holder.load_state_dict(saved | {"state": state})
    for number in state.keys() & parameters.keys() if keeps_types else ():
        _with_types_of(state[number], holder.state.get(parameters[number]))
