"""Turns a program's values into trees that JSON can hold, and back. Reading a tree runs no code of its sender.

A tree is a number, a text, None, or a dictionary with a "kind". Containers have "items", whose keys are trees as JSON.
"""

from __future__ import annotations

import copy
import ctypes
import importlib
import json
import math
import numbers
from collections.abc import Callable, Iterable, Iterator
from typing import Any

import torch

from ._placements import layout_of

OWN = {"kind": "own"}
"""The marker in an encoded tree for a value that is not sent, because the receiver keeps its own."""
_MOST_DEPTH = 16
_SEQUENCES: dict[str, type[Any]] = {"list": list, "tuple": tuple, "set": set}


class Aside(dict[str, torch.Tensor]):
    """The tensors that `encode` keeps out of a JSON tree, by their paths. It refuses two tensors with the same path."""

    def __setitem__(self, name: str, tensor: torch.Tensor) -> None:
        if name in self:
            raise ValueError(f"a state cannot have two tensors with the name {name}. Give one of them another key")
        super().__setitem__(name, tensor)


def bytes_of(tensor: torch.Tensor) -> torch.Tensor:
    """Returns a copy of the tensor's bytes in host memory, as a flat uint8 tensor."""
    return torch.empty(tensor.shape, dtype=tensor.dtype, device="cpu").copy_(tensor.detach()).reshape(-1).view(torch.uint8)


def encode(
    value: Any, aside: dict[str, torch.Tensor] | None = None, path: tuple[str, ...] = (), most_elements: float = math.inf
) -> Any:
    """Returns `value` as a tree that JSON can hold. A value that cannot be encoded becomes a node of the kind "unsent".

    If `aside` is given, it receives the tensors with at least one dimension under their paths, and the tree has only their shapes
    and types. Other tensors and arrays are part of the tree, unless they have more than `most_elements`."""
    if value is None or type(value) in (bool, str, int, float):
        return value
    if isinstance(value, torch.Tensor):
        tree = {"kind": "tensor", "type": str(value.dtype), "shape": list(value.shape)}
        if aside is not None and value.ndim:
            aside[name := ".".join(path)] = value
            return tree | {"path": name} | ({"layout": layout_of(value)} if hasattr(value, "to_local") else {})
        if value.numel() <= most_elements and not hasattr(value, "to_local"):
            raw = bytes_of(value)
            return tree | {"bytes": ctypes.string_at(raw.data_ptr(), len(raw)).hex()}
    elif type(value).__module__ == "numpy" and hasattr(value, "tolist"):
        if value.ndim == 0:
            return encode(value.item())
        if value.size <= most_elements and value.dtype.kind in "biuf":
            return {"kind": "array", "type": str(value.dtype), "values": value.tolist()}
    elif isinstance(value, torch.dtype | torch.device | complex):
        return {"kind": type(value).__name__, "text": str(value)}
    elif isinstance(value, bytes | bytearray):
        return {"kind": "bytes", "bytes": value.hex()}
    # Optimizers and functions are not sent, because each program has its own.
    elif hasattr(value, "param_groups") or callable(value):
        return OWN
    elif len(path) < _MOST_DEPTH and (content := _content(value)) is not None:
        kind, entries = content
        items = {json.dumps(encode(key)): encode(one, aside, (*path, str(key)), most_elements) for key, one in entries.items()}
        return {"kind": kind, "items": items}
    return {"kind": "unsent", "type": f"{type(value).__module__}.{type(value).__qualname__}"}


def _content(value: Any) -> tuple[str, dict[Any, Any]] | None:
    if isinstance(value, dict):
        return ("dict", value) if all(key is None or isinstance(key, str | numbers.Real | tuple) for key in value) else None
    # An example of such an object is a scheduler within another scheduler.
    if hasattr(value, "state_dict") and hasattr(value, "load_state_dict"):
        return "object", value.state_dict()
    return next(((name, dict(enumerate(value))) for name, kind in _SEQUENCES.items() if isinstance(value, kind)), None)


def items_of(tree: Any) -> dict[str, Any]:
    return tree.get("items", {}) if isinstance(tree, dict) else {}


def unsent(tree: Any, path: str) -> Iterator[str]:
    """Yields the path and the type of each value in the tree that could not be encoded."""
    if isinstance(tree, dict) and tree["kind"] == "unsent":
        yield f"{path} ({tree['type']})"
    for key, one in items_of(tree).items():
        yield from unsent(one, f"{path}.{decode(json.loads(key))}")


def _type_of(name: str) -> torch.dtype:
    if not isinstance(dtype := vars(torch).get(name.removeprefix("torch.")), torch.dtype):
        raise ValueError(f"this PyTorch does not have the type {name}")
    return dtype


def decode(tree: Any, own: Any = None, make: Callable[[str, torch.Size, torch.dtype, Any], torch.Tensor] | None = None) -> Any:
    """Returns the value that `encode` has turned into `tree`.

    `own` is the receiver's present value. It supplies the values that were not sent and the classes of containers, and the
    objects in it load their new state. `make` returns the tensor for each one that `encode` has kept out of the tree,
    from its path, shape, type and, for a DTensor, its layout."""
    if not isinstance(tree, dict):
        return own.detach().clone().fill_(tree) if torch.is_tensor(own) and isinstance(tree, int | float) else tree
    kind = tree["kind"]
    if "items" in tree:
        return _decode_items(kind, tree["items"], own, make)
    if kind == "tensor" and "path" in tree:
        return own if make is None else make(tree["path"], torch.Size(tree["shape"]), _type_of(tree["type"]), tree.get("layout"))
    if kind == "tensor":
        content = bytes.fromhex(tree["bytes"])
        raw = torch.empty(len(content), dtype=torch.uint8, device="cpu")
        ctypes.memmove(raw.data_ptr(), content, len(content))
        tensor = raw.view(_type_of(tree["type"])).reshape(tree["shape"])
        return tensor.to(own.device) if torch.is_tensor(own) else tensor.item() if isinstance(own, float) else tensor
    if kind == "array":
        return importlib.import_module("numpy").array(tree["values"], dtype=tree["type"])
    if kind == "bytes":
        return bytes.fromhex(tree["bytes"])
    readers: dict[str, Callable[[str], Any]] = {"dtype": _type_of, "device": torch.device, "complex": complex}
    return readers[kind](tree["text"]) if kind in readers else own


def _decode_items(kind: str, items: dict[str, Any], own: Any, make: Any) -> Any:
    own_kind, entries = _content(own) or ("", {})
    trees = {decode(json.loads(key)): one for key, one in items.items()}
    if kind in _SEQUENCES:
        if own_kind in _SEQUENCES and all(one == OWN for one in trees.values()) and trees:
            return own
        values = [decode(one, entries.get(key), make) for key, one in trees.items()]
        return type(own)(*values) if hasattr(own, "_fields") else _SEQUENCES[kind](values)
    # Copying the receiver's dictionary keeps its class. MultiStepLR needs its Counter.
    merged = copy.copy(entries) if own_kind == kind else {}
    for key in [key for key in merged if key not in trees and not isinstance(key, str) and OWN not in trees.values()]:
        del merged[key]
    for key, one in trees.items():
        if one != OWN:
            merged[key] = decode(one, entries.get(key), make)
    if kind == "dict":
        return merged
    if own_kind == kind:
        own.load_state_dict(merged)
    return own


def _entries(value: Any) -> Iterable[tuple[Any, Any]]:
    return value.items() if isinstance(value, dict) else enumerate(value) if isinstance(value, list | tuple) else ()


def _modules_in(state: Any, path: str) -> Iterator[str]:
    """Yields a description of each torch.nn.Module in `state`.

    `encode` would silently leave a module out: it takes it for a function, of which each program has its own."""
    if isinstance(state, torch.nn.Module):
        yield f"the module {path}"
    for key, one in _entries(state):
        yield from _modules_in(one, f"{path}.{key}")


def refuse_unsent(state: Any, tree: Any, name: str, failure: str) -> None:
    for what in (*_modules_in(state, name), *unsent(tree, name)):
        raise TypeError(
            f"{failure} {what} without pickle. "
            "Let `state_dict` return only dense tensors, arrays, numbers, texts, lists, tuples, sets and dictionaries"
        )


def drop_unsaved(state: Any, tree: Any) -> Any:
    """Removes the dictionary keys that the encoded `tree` lacks from `state`, in place, and returns `state`.

    It is needed because `decode` keeps the keys that only the receiver's present state has."""
    trees = {decode(json.loads(key)): one for key, one in items_of(tree).items()}
    for key, one in list(_entries(state)):
        if key in trees:
            drop_unsaved(one, trees[key])
        elif isinstance(state, dict):
            del state[key]
    return state
