"""Collects an optimizer's saved state for a machine whose processes are not those that have saved it."""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any

from ..._model._encoding import items_of
from ..._model._optimizer_state import SUBCLASS
from ._checkpoint import Checkpoint

_STATE = '"state"'


def stored_in(tree: Any) -> Iterator[dict[str, Any]]:
    """Yields the nodes of an encoded state that refer to tensors in the checkpoint's tensor file."""
    if isinstance(tree, dict) and "path" in tree:
        yield tree
    for one in items_of(tree).values():
        yield from stored_in(one)


def states_in(tree: Any) -> dict[str, Any]:
    """Returns the encoded state of each parameter in an optimizer's tree, by its encoded name."""
    return items_of(items_of(tree).get(_STATE))


def with_states(tree: Any, states: dict[str, Any]) -> Any:
    return tree | {"items": tree["items"] | {_STATE: {"kind": "dict", "items": states}}} if _STATE in items_of(tree) else tree


def moved_states(checkpoint: Checkpoint, optimizer: str, is_sharded: bool) -> dict[str, Any] | None:
    """Returns the states of all parameters that any process has saved, or None if one of them is tied to its process.

    A shard of a DTensor fits any layout, and so does a tensor that only one process has or that all have alike. `is_sharded` says
    whether this machine shards its parameters."""
    states: dict[str, Any] = {}
    contents: dict[str, Any] = {}
    for rank in range(checkpoint.processes if checkpoint.head.get("replicas_differ") else checkpoint.parts):
        manifest = checkpoint.manifest(rank)
        for key, tree in states_in(manifest["trees"].get(optimizer)).items():
            if SUBCLASS in repr(tree) and (is_sharded or checkpoint.parts > 1):
                return None
            # A process that does not own a parameter can have an empty state for it.
            if not items_of(states.get(key)):
                states[key] = tree
            for path in (one["path"] for one in stored_in(tree)):
                entry = manifest["tensors"][path]
                place = json.dumps([path, entry["offset"], entry["offset"] and entry["shape"]])
                if contents.setdefault(place, entry["crc32"]) != entry["crc32"]:
                    return None
    return states
