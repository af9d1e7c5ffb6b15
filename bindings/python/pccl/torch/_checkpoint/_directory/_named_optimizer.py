"""Saves and loads an optimizer by the names of its parameters."""

from __future__ import annotations

import json
import zlib
from typing import Any

from ..._model._differences import digest
from ..._model._encoding import encode
from ..._model._masters import layers_of
from ..._model._model import local_part
from ..._model._optimizer_state import holder_of, load_state, parameters_in, unpacked
from ..._model._schedules._schedule import set_entry, steps_by_itself, unwrapped
from ..._model._schedules._schedule_part import _SCHEDULED


def _settings_of(group: dict[str, Any]) -> dict[str, Any]:
    return {key: encode(value) for key, value in group.items() if key not in ("params", "param_names")}


def _dense(tensor: Any) -> Any:
    return local_part(tensor).to_dense()


class NamedOptimizer:
    """Wraps an optimizer so that its `state_dict` identifies parameters by name instead of by index.

    Its parameter groups contain only the entries that have changed since the program began. The helper of
    torch.distributed.checkpoint does not fit: it makes a step to create the state, and knows only the module's parameters."""

    def __init__(self, optimizer: Any, schedulers: list[Any]) -> None:
        stepped = [getattr(one, "optimizer", optimizer) for one in map(unwrapped, schedulers) if steps_by_itself(one)]
        is_scheduled = any(layer in layers_of(one) for one in stepped for layer in layers_of(optimizer))
        self._optimizer = optimizer
        self._scheduled = _SCHEDULED if is_scheduled else ()
        self._first = dict(enumerate(map(_settings_of, optimizer.param_groups)))
        self._holder = holder_of(optimizer)
        """The optimizer that has this process's state."""
        self.kind = type(list(layers_of(self._holder))[-1]).__name__
        self.names: dict[int, str] = {}
        self._waiting: dict[str, Any] = {}
        self.keeps_types = True
        """Whether a loaded state keeps its types. It must not if the parameters have other types than at the save."""

    def _numbers(self, state: dict[str, Any]) -> dict[str, Any]:
        numbers = [number for group in state["param_groups"] for number in group["params"]]
        held = [self.names[id(one)] for one in parameters_in([self._holder])]
        return dict(zip(held, numbers, strict=True))

    def state_dict(self) -> dict[str, Any]:
        state: dict[str, Any] = self._holder.state_dict()
        if not {"state", "param_groups"} <= state.keys():
            return state
        names = {number: name for name, number in self._numbers(state).items()}
        groups = []
        is_divided = self._holder is not self._optimizer
        for number, group in enumerate(self._optimizer.param_groups if is_divided else state["param_groups"]):
            changed = [key for key, one in _settings_of(group).items() if one != self._first.get(number, {}).get(key)]
            groups.append({key: group[key] for key in changed if key not in self._scheduled})
        states = self._waiting | {names.get(key, key): one for key, one in unpacked(state["state"]).items()}
        return state | {"state": states, "param_groups": groups}

    def digest(self) -> int:
        """Returns a checksum of the state, which is equal in processes that have the same one."""
        tensors: dict[str, Any] = {}
        tree = json.dumps(encode(self.state_dict().get("state"), tensors), sort_keys=True)
        return hash((zlib.crc32(tree.encode()), *(digest(_dense(tensors[path])) for path in sorted(tensors))))

    def _keep_for_later(self, states: dict[str, Any]) -> None:
        """Keeps the states of parameters that the optimizer does not hold yet, and loads each once the program has added its
        parameter."""
        self._waiting = states
        if states:
            list(layers_of(self._optimizer))[-1].register_step_pre_hook(self._load_waiting)

    def _load_waiting(self, *_: Any) -> None:
        holder = self._holder
        if self._waiting and not self._waiting.keys().isdisjoint(self.names.get(id(one), "") for one in parameters_in([holder])):
            own = holder.state_dict()
            for name, number in self._numbers(own).items():
                if name in self._waiting:
                    own["state"][number] = self._waiting.pop(name)
            load_state(holder, own, self.keeps_types)

    def load_state_dict(self, saved: dict[str, Any]) -> None:
        holder = self._holder
        if not {"state", "param_groups"} <= (own := holder.state_dict()).keys():
            holder.load_state_dict(saved)
            return
        numbers = self._numbers(own)
        unheld = (saved["state"].keys() - numbers.keys()) & set(self.names.values())
        # Another process of a ZeroRedundancyOptimizer holds some of them.
        elsewhere = {self.names[id(one)] for one in parameters_in([self._optimizer])}
        self._keep_for_later({name: saved["state"][name] for name in unheld - elsewhere})
        copies = [own["param_groups"]]
        if holder is not self._optimizer:
            copies.append(self._optimizer.param_groups)
        for groups in copies:
            for group, changes in zip(groups, saved["param_groups"], strict=False):
                for key, value in changes.items():
                    set_entry(group, key, value)
        state = {numbers.get(name, name): one for name, one in saved["state"].items() if name not in unheld}
        load_state(holder, saved | {"state": state, "param_groups": own["param_groups"]}, self.keeps_types)
