"""Handles the extra objects that a program registers, such as a moving average of its weights.

Checkpoints store all of them, and newcomers receive the shared ones. The tensors of a module or of a large object are sent
together with the frozen parameters. Everything else is sent in a member's record, which describes its program's state.
"""

from __future__ import annotations

import functools
import json
import warnings
import weakref
from collections.abc import Callable
from typing import Any

import torch

from ..._arguments import shown
from .._base._launcher import refusal
from .._base._torch_private import offset_of_shard
from .._model._encoding import Aside, decode, drop_unsaved, encode, refuse_unsent
from .._model._model import Model, local_part
from .._model._program_state import ProgramState, Scope
from .._trainer._calls import TensorCalls
from .._trainer._record import Phase

_MOST_IN_RECORD = 1 << 18
"""The most tensor elements that a shared object can have and still be sent inside the JSON record that a newcomer receives."""
_RECORD_BYTES = 24 << 20
Packed = tuple[str, dict[str, torch.Tensor]]
"""An object's saved state: its structure as JSON, and this process's shards of its tensors. It is a tuple, because
torch.distributed.checkpoint stores a tuple as one opaque value."""


def _state_of(thing: Any) -> Any:
    return thing.state_dict() if hasattr(thing, "state_dict") else dict(thing)


def _updated(own: Any, new: Any, taken: set[int]) -> Any:
    """Writes `new` into `own` in place where that is possible, and returns the updated value.

    The update is in place because the program can hold other references to the values. `taken` has the addresses that must not be
    written, and is extended."""
    if (place := local_part(own).data_ptr() if torch.is_tensor(own) else id(own)) in taken:
        return new
    taken.add(place)
    if isinstance(own, dict) and isinstance(new, dict):
        values = {key: _updated(own.get(key), one, taken) for key, one in new.items()}
        own.clear()
        own.update(values)
    elif isinstance(own, list) and isinstance(new, list):
        own[:] = [_updated(*pair, taken) for pair in zip(own + [None] * len(new), new, strict=False)]
    elif not (type(own) is type(new) or isinstance(own, torch.nn.Parameter)) or not hasattr(new, "shape"):
        return new
    elif (own.shape, own.dtype) != (new.shape, new.dtype) or (torch.is_tensor(own) and 0 in own.stride()):
        return new
    else:
        with torch.inference_mode(torch.is_tensor(own) and own.is_inference()), torch.no_grad():
            own.copy_(new) if torch.is_tensor(own) else own.__setitem__(..., new)
    return own


def _load_into(model: Model, thing: Any, state: Any) -> None:
    if hasattr(thing, "load_state_dict"):
        thing.load_state_dict(state)
    else:
        of_model = (one for one in model.trained + model.given if one.name not in model.carried)
        _updated(thing, state, {local_part(one.tensor).data_ptr() for one in of_model})


def _split(name: str, thing: Any) -> tuple[Any, dict[str, torch.Tensor]]:
    """Returns the state of `thing` as a tree that JSON can hold, and separately its tensors by their paths."""
    return encode(_state_of(thing), tensors := Aside(), (f"shared {name}",)), dict(tensors)


def _local_tensors(name: str, thing: Any) -> list[torch.Tensor]:
    return list(map(local_part, _split(name, thing)[1].values()))


def _offset(tensor: torch.Tensor) -> list[int] | None:
    """Returns the offset of this process's shard within a distributed tensor, or None if the process has the whole tensor."""
    return offset_of_shard(tensor) if local_part(tensor).shape != tensor.shape else None


def _own_part(values: torch.Tensor, offset: list[int] | None, own: torch.Tensor | None) -> Any:
    """Returns the part of a member's tensor `values` that this process needs for `own`, or None if the member has sent another
    shard.

    `offset` is the offset of the member's shard, or None if it has sent the whole tensor."""
    if own is None or (wanted := _offset(own)) is None:
        return values if offset is None else None
    shape = local_part(own).shape
    if offset is None:
        return values[tuple(slice(first, first + count) for first, count in zip(wanted, shape, strict=True))]
    return values if (offset, values.shape) == (wanted, shape) else None


class Registered:
    """The objects that the program has passed to `Participant.register` and `Participant.share`."""

    def __init__(self, calls: TensorCalls, model: Model, program: ProgramState) -> None:
        self._calls = calls
        self._model = model
        self._program = program
        me = weakref.proxy(self)
        self.things: dict[str, Any] = {}
        self.shared: set[str] = set()
        self._waiting: dict[str, Packed] = {}
        """The states that the program has loaded before it has registered their objects. `add` applies them later."""
        program.add("objects", Scope.RUN, lambda: me.offer())

    def add(self, name: str, thing: Any, is_shared: bool) -> None:
        if self._calls.phase is not Phase.MADE:
            raise RuntimeError("this participant cannot register objects: it has joined already. Do that before the `with` block")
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
                self._calls.carry(lambda: _split(name, thing)[1])
            self.shared.add(name)
        self.things[name] = thing
        save = functools.partial(_state_of, thing)
        load = functools.partial(_load_into, self._model, thing)
        self._program.add(f"registered.{name}", Scope.OBJECT, save, load)
        self.load(self._waiting)

    def _decode(self, name: str, tree: Any, values_of: Callable[[str], torch.Tensor]) -> None:
        thing = self.things[name]
        _, present = _split(name, thing)

        def make(path: str, *_: Any) -> torch.Tensor:
            values = values_of(path)
            own = present.get(path)
            if own is not None and hasattr(own, "to_local"):
                local_part(whole := own.detach().clone()).copy_(values)
                return whole
            return values if own is None else values.to(own.device)

        _load_into(self._model, thing, drop_unsaved(decode(tree, _state_of(thing), make), tree))

    # ---- In `state_dict`

    def save(self) -> dict[str, Packed]:
        saved = {}
        for name, thing in self.things.items():
            tree, tensors = _split(name, thing)
            refuse_unsent(_state_of(thing), tree, name, "state_dict cannot store")
            saved[name] = json.dumps(tree), {path: local_part(one).to("cpu", copy=True) for path, one in tensors.items()}
        return saved

    def load(self, saved: dict[str, Packed]) -> None:
        self._waiting = {name: packed for name, packed in saved.items() if name not in self.things}
        for name in filter(saved.__contains__, self.things):
            tree, tensors = saved[name]
            self._decode(name, json.loads(tree), {path: one.clone() for path, one in tensors.items()}.__getitem__)

    # ---- For newcomers

    def offer(self) -> dict[str, Any]:
        """Returns the states of the shared objects, by name, for a newcomer.

        An object that exceeds the size limit is left out."""
        return {name: offer for name in self.shared if (offer := self._offer(name))}

    def _offer(self, name: str) -> list[Any]:
        tree, tensors = _split(name, self.things[name])
        carried = {path for path, one in self._model.carried.items() if path in tensors and one.shape == tensors[path].shape}
        small = {path: local_part(one) for path, one in tensors.items() if path not in carried}
        fits = sum(one.nbytes for one in small.values()) * len(self.shared) <= _RECORD_BYTES
        return [tree, {path: [encode(one), _offset(tensors[path])] for path, one in small.items()}] if fits else []

    def take(self, offered: dict[str, Any], is_needed: bool) -> None:
        """Loads the shared objects from `offered`, a member's result of `offer`. With `is_needed`, none may be missing."""
        for name in sorted(self.shared & offered.keys()):
            tree, small = offered[name]
            _, own = _split(name, self.things[name])
            parts = {path: _own_part(decode(one), offset, own.get(path)) for path, (one, offset) in small.items()}
            if any(one is None for one in parts.values()):
                advice = "Shard it as that member does, before the call of share"
                raise refusal(ValueError(f"this peer cannot join: a member has sent only a shard of {name}. {advice}"))
            carried = {path: local_part(one.tensor) for path, one in self._model.carried.items()}
            self._decode(name, tree, (carried | parts).__getitem__)
        if is_needed and (missing := self.shared - offered.keys()):
            advice = "Share it at all peers, and create its large tensors before that call"
            raise refusal(ValueError(f"this peer cannot join: no member has sent the shared {min(missing)}. {advice}"))

    def warn_of_unshared(self) -> None:
        """Warns of registered objects that can be lost, once the run has several members.

        A GradScaler need not be shared, because it finds its scale again by itself."""
        for name, thing in self.things.items():
            if name not in self.shared and not hasattr(thing, "get_scale"):
                warnings.warn(
                    f"newcomers do not receive the registered {name}, so the run can lose its only copy with a machine. "
                    f"Call peer.share({name}=...) instead, unless it belongs to this site",
                    stacklevel=4,
                )

    def tensors(self) -> dict[str, Callable[[], list[torch.Tensor]]]:
        """Returns a function for each object, by name, that lists this process's parts of its tensors."""
        return {name: functools.partial(_local_tensors, name, thing) for name, thing in self.things.items()}
