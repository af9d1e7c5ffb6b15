"""The program's further objects, such as a moving average. Checkpoints have all of them, and newcomers get the shared ones.

The tensors of a module or of a large object travel with the frozen parameters. Everything else is part of a member's record.
"""

from __future__ import annotations

import functools
import json
import warnings
import weakref
from collections import Counter
from collections.abc import Callable
from typing import Any

import torch

from ..._arguments import shown
from ..._serving import _tell
from .._model import local_part
from .._state._encoding import decode, drop_unsaved, encode, refuse_unsent
from .._state._program_state import Scope
from .._training._role import Phase, Role

_MOST_IN_RECORD = 1 << 18
"""Elements of an object."""
Packed = tuple[str, dict[str, torch.Tensor]]
"""A tree as JSON, and this process's part of its tensors. DCP stores a tuple as one value."""


def _state_of(thing: Any) -> Any:
    return thing.state_dict() if hasattr(thing, "state_dict") else dict(thing)


def _load_into(thing: Any, state: Any) -> None:
    if hasattr(thing, "load_state_dict"):
        thing.load_state_dict(state)
    else:
        thing.clear()
        thing.update(state)


def _split(name: str, thing: Any) -> tuple[Any, dict[str, torch.Tensor]]:
    tensors: dict[str, torch.Tensor] = {}
    return encode(_state_of(thing), tensors, (f"shared {name}",)), tensors


class Registered:
    def __init__(self, role: Role) -> None:
        self._role, me = role, weakref.proxy(self)
        self.things: dict[str, Any] = {}
        self.shared: set[str] = set()
        self._waiting: dict[str, Packed] = {}
        """States that the program has loaded before it has registered their objects."""
        role.program.add("objects", Scope.RUN, lambda: {name: me._offer(name) for name in me.shared})

    def add(self, name: str, thing: Any, is_shared: bool) -> None:
        if self._role.phase is not Phase.MADE:
            raise RuntimeError("this participant cannot register objects: it has joined already. Register them before the block")
        if not isinstance(thing, dict) and not (hasattr(thing, "state_dict") and hasattr(thing, "load_state_dict")):
            raise TypeError(
                f"invalid argument: {name} is {shown(thing)}. Pass an object with state_dict and load_state_dict, or a dictionary"
            )
        if name in self.shared:
            raise ValueError(f"invalid argument: {name} is shared already. Pass each name once; `share` also registers it")
        if is_shared:
            tree, tensors = _split(name, thing)
            refuse_unsent(_state_of(thing), tree, name, "a newcomer cannot receive")
            is_large = sum(one.numel() for one in tensors.values()) > _MOST_IN_RECORD
            if is_large or isinstance(thing, torch.nn.Module):
                self._role.carry(lambda: _split(name, thing)[1])
            self.shared.add(name)
        self.things[name] = thing
        self._role.program.add(
            f"registered.{name}", Scope.OBJECT, *(functools.partial(one, thing) for one in (_state_of, _load_into))
        )
        self.load(self._waiting)

    def _decode(self, name: str, tree: Any, values_of: Callable[[str], torch.Tensor]) -> None:
        thing = self.things[name]
        _, present = _split(name, thing)

        def make(path: str, *_: Any) -> torch.Tensor:
            values, own = values_of(path), present.get(path)
            if own is not None and hasattr(own, "to_local"):
                local_part(whole := own.detach().clone()).copy_(values)
                return whole
            return values if own is None else values.to(own.device)

        _load_into(thing, drop_unsaved(decode(tree, _state_of(thing), make), tree))

    # ---- In `state_dict`

    def save(self) -> dict[str, Packed]:
        saved = {}
        for name, thing in self.things.items():
            tree, tensors = _split(name, thing)
            saved[name] = json.dumps(tree), {path: local_part(one).to("cpu", copy=True) for path, one in tensors.items()}
        return saved

    def load(self, saved: dict[str, Packed]) -> None:
        self._waiting = {name: packed for name, packed in saved.items() if name not in self.things}
        for name in filter(saved.__contains__, self.things):
            tree, tensors = saved[name]
            self._decode(name, json.loads(tree), {path: one.clone() for path, one in tensors.items()}.__getitem__)

    # ---- For newcomers

    def _offer(self, name: str) -> list[Any]:
        tree, tensors = _split(name, self.things[name])
        carried = {path for path, one in self._role.model.carried.items() if path in tensors and one.shape == tensors[path].shape}
        return [tree, {path: encode(local_part(one)) for path, one in tensors.items() if path not in carried}]

    def take(self, offered: dict[str, Any], is_needed: bool) -> None:
        for name in sorted(self.shared & offered.keys()):
            tree, small = offered[name]
            carried = {path: local_part(one.tensor) for path, one in self._role.model.carried.items()}
            self._decode(name, tree, (carried | {path: decode(one) for path, one in small.items()}).__getitem__)
        if is_needed and (missing := self.shared - offered.keys()):
            warnings.warn(f"this peer keeps its own {min(missing)}: no member has sent it. Share it at all peers", stacklevel=5)

    def warn_of_risks(self, shares_epochs: bool) -> None:
        """Once the run has several members. A GradScaler finds its scale again."""
        trained = Counter(one.shape for one in self._role.model.trained if len(one.shape))
        for name, thing in self.things.items():
            if name not in self.shared and not hasattr(thing, "get_scale"):
                warnings.warn(
                    f"newcomers do not receive the registered {name}, so the run can lose its only copy with a machine. "
                    f"Call peer.share({name}=...) instead, unless it belongs to this site",
                    stacklevel=4,
                )
            if shares_epochs and trained and trained <= Counter(one.shape for one in _split(name, thing)[1].values()):
                _tell(
                    f"if {name} is a moving average, it gets only this peer's steps, and lags. "
                    "Raise its decay to the power by which peer.steps has grown since its last update"
                )
