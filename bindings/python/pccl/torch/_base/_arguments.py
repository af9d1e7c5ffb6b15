"""Checks the arguments of pccl.torch: tensors with names, and the settings of training methods."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Union

import torch

from ..._arguments import flag, integer, number, parse_enum, path, shown, text
from ..._enums import (
    DeviceType,
    Fragments,
    Graph,
    Mean,
    Merge,
    Newcomers,
    NonFinite,
    OuterOptimizer,
    Partners,
    Penalty,
    Variance,
    _Enum,
)
from ..._tensors import check_plain
from ._settings import SETTINGS

Parameters = Union[torch.nn.Module, Iterable[torch.Tensor], Iterable[tuple[str, torch.Tensor]]]

_ENUMERATIONS: dict[str, type[_Enum]] = {
    "outer_optimizer": OuterOptimizer, "newcomers": Newcomers, "fragment_pattern": Fragments, "penalty_mode": Penalty, "graph": Graph,
    "non_finite": NonFinite, "partners": Partners, "merge": Merge, "variance": Variance,
    "outer_state_device": DeviceType, "mean": Mean,
}
_FLOATS = ("outer_lr", "outer_momentum", "mixing", "penalty", "clip_momentum", "own_weight", "error_decay", "communication_share", "max_gb_per_hour")
_COUNTS = ("sync_every", "fragments", "overlap_steps", "min_peers", "quorum", "verify_every", "graph_degree", "keep", "value_bits")
_FLAGS = ("weighted", "optimize_topology", "sharded", "weigh_by_age")
_SECONDS = ("round_s", "rejoin_s", "grace_s", "exchange_wait_s")


def named_tensors(parameters: Any, what: str = "parameters", label: str = "parameter {}") -> list[tuple[str, torch.Tensor]]:
    """Converts tensors or (name, tensor) pairs to (name, tensor) pairs. A tensor without a name is named by `label` and its index."""
    hint = "Pass tensors, or (name, tensor) pairs, as model.parameters() and model.named_parameters() do"
    if isinstance(parameters, (torch.Tensor, str, bytes, dict)) or not isinstance(parameters, Iterable):
        items = "; for a dict, pass its .items()" if isinstance(parameters, dict) else ""
        raise TypeError(f"invalid argument: {what} is {shown(parameters)}. {hint}{items}")
    named = []
    for i, item in enumerate(parameters):
        name, tensor = label.format(i), item
        if isinstance(item, tuple) and len(item) == 2:
            name, tensor = text(item[0], f"the name of {what}[{i}]"), item[1]
        if isinstance(tensor, dict):
            raise TypeError(f"invalid argument: {what}[{i}] is a dict, as in an optimizer's param_groups. {hint}")
        if not isinstance(tensor, torch.Tensor):
            raise TypeError(f"invalid argument: {what}[{i}] is {shown(tensor)}. {hint}")
        named.append((name, tensor))
    return named


def check_writable(tensor: torch.Tensor, name: str) -> None:
    """Raises ValueError if elements share memory."""
    if any(stride == 0 and size > 1 for stride, size in zip(tensor.stride(), tensor.shape)):
        raise ValueError(f"invalid argument: {name} is expanded, so several of its elements share memory and no values can be written to it. Pass a .contiguous() copy")


def check_dense(tensor: torch.Tensor, name: str) -> None:
    """Raises TypeError or ValueError unless the tensor is dense and has memory, on any device."""
    check_plain(tensor, name)
    if tensor.is_quantized:
        raise TypeError(f"invalid argument: {name} is quantized ({tensor.dtype}). Pass its .dequantize() or its .int_repr()")
    if tensor.is_meta:
        raise ValueError(f"invalid argument: {name} is on device meta, where tensors have no elements. Allocate its memory first (.to_empty(device=...))")


def library_settings(settings: dict[str, Any]) -> dict[str, Any]:
    """Converts a method's settings to the names and units of pcclTrainerConfig_t. Leaves out those without a field, and those that are None, so that the library uses its defaults."""
    return {SETTINGS[name].c_name: _setting(name, value) for name, value in settings.items() if SETTINGS[name].c_name and value is not None}


def _setting(name: str, value: Any) -> Any:
    if name in _ENUMERATIONS:
        return parse_enum(_ENUMERATIONS[name], value, name)
    if name in _FLOATS:
        return number(value, name)
    if name in _COUNTS:
        return integer(value, name, 0, (1 << 32) - 1)
    if name in _SECONDS:
        return integer(round(min(1000 * number(value, name), 1e12)), f"{name} in milliseconds", 0, (1 << 32) - 1)
    if name in _FLAGS:
        return flag(value, name)
    if name == "graph_seed":
        return integer(value, name)
    if name in ("uncorrected", "name"):
        return text(value, name)
    assert name == "state_file"
    return path(value, name)
