"""Compares the extra entries in the `state_dict` of frozen layers between a newcomer and the run.

These entries are neither parameters nor buffers, such as the scales of 4-bit weights. A newcomer receives the parameters but
keeps its own extra entries, so those must equal a member's."""

from __future__ import annotations

import math
import warnings
from typing import Any

import torch

from .._base._torch_private import buffers_of, own_state_of, parameters_of
from ._model import Model, _modules, local_part
from ._program_state import ProgramState, Record, Scope

_PART = "beside frozen"


def _summary(value: Any) -> list[Any]:
    """Returns a short description of `value` that peers can compare: a tensor gives its shape and the sum of its magnitudes.

    It is no exact hash, because another device can round quantization scales differently."""
    if isinstance(value, dict):
        return [one for key in sorted(value, key=str) for one in (str(key), *_summary(value[key]))]
    if torch.is_tensor(value) and not value.is_meta:
        return [str(list(value.shape)), float(local_part(value).detach().abs().float().nan_to_num(0, 0, 0).sum())]
    return [repr(value) if isinstance(value, str | int | float | torch.dtype) else type(value).__name__]


def _are_equal(own: list[Any], other: list[Any]) -> bool:
    def is_close(one: Any, two: Any) -> bool:
        return bool(math.isclose(one, two, rel_tol=1e-2) if type(one) is type(two) is float else one == two)

    return len(own) == len(other) and all(map(is_close, own, other))


class BesideFrozen:
    """Summarizes the entries of frozen layers' `state_dict` that are neither parameters nor buffers, for a check at the join."""

    def __init__(self, model: Model, program: ProgramState) -> None:
        self._entries: dict[str, list[Any]] = {}
        for prefix, _, module in _modules(model.root) if model.root is not None and model._shares_frozen else ():
            if any(one is not None and not one.requires_grad for one in parameters_of(module).values()):
                known = parameters_of(module).keys() | buffers_of(module).keys()
                self._entries |= {prefix + name: _summary(one) for name, one in own_state_of(module).items() if name not in known}
        if self._entries:
            program.add(_PART, Scope.RUN, self._entries.copy)

    def __bool__(self) -> bool:
        return bool(self._entries)

    def compare(self, record: Record, replaced: list[str]) -> str:
        """Compares this peer's extra entries of frozen layers with the run's. Returns why the peer cannot train, or "" if it can.

        Call it after the join. `replaced` names the frozen parameters that the join has overwritten. If there are none, a
        difference only causes a warning."""
        own = self._entries
        other = record.parts.get(_PART, self._entries)
        names = sorted(own.keys() ^ other.keys()) or [name for name in own if not _are_equal(own[name], other[name])]
        words = f"this peer's frozen layers differ from the run's in '{names[0]}'" if names else ""
        remedy = "Load the base model with the same quantization at all peers"
        if words and not replaced:
            warnings.warn(f"{words}, which it keeps. {remedy}", stacklevel=2)
        return f"{words}, so the run's values of its parameters are wrong here. {remedy}" if words and replaced else ""
