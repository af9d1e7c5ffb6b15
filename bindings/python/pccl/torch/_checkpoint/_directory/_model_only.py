"""Reduces a snapshot to the outer (averaged) model, for a preemption notice that is too short to save everything.

A run resumes from such a checkpoint as from any other one."""

from __future__ import annotations

from typing import Any

from ._moved_state import with_states
from ._snapshot import Snapshot

_OUTER = "outer.parameters."


def _without_state(tree: Any) -> Any:
    """Returns an optimizer's encoded `state_dict` with an empty `state`, so only its changed settings remain. Returns None if the
    optimizer has no `state` entry, or has tensors outside it."""
    rest = with_states(tree, {})
    return rest if '"state"' in tree["items"] and "'path'" not in repr(rest) else None


def model_only(whole: Snapshot) -> Snapshot:
    """Returns a snapshot without the optimizers' states, the outer momentum, and the local steps since the last average. It
    copies no tensor."""
    manifest: dict[str, Any] = whole.manifest | {"is_brief": True, "is_ordered": False}
    trees = {name: _without_state(tree) if name.startswith("optimizer") else tree for name, tree in manifest["trees"].items()}
    manifest["trees"] = {name: tree for name, tree in trees.items() if tree is not None}

    def is_kept(name: str) -> bool:
        return name.startswith(_OUTER) or not name.startswith(("optimizer", "outer.", "method."))

    tensors = {name: one for name, one in whole.tensors.items() if is_kept(name)}
    aliases = {name: first for name, first in whole.aliases.items() if is_kept(name)}
    tensors |= {first: whole.tensors[first] for first in aliases.values() if first in whole.tensors}
    if outer := manifest.get("outer"):
        # The C++ trainer loads its record of used samples only together with "own", the program's parameters.
        has_account = "samples" in outer["opaque"]
        opaque = [name for name in outer["opaque"] if name == "counters" or (has_account and name in ("samples", "settings"))]
        dense = ["parameters", *["own"] * has_account] if "parameters" in outer["dense"] else outer["dense"]
        manifest["outer"] = outer | {"dense": dense, "opaque": opaque}
        tensors |= {f"method.{name}": whole.tensors[f"method.{name}"] for name in opaque}
        aliases |= {f"outer.own.{name.removeprefix(_OUTER)}": name for name in tensors if has_account and name.startswith(_OUTER)}
    for key, parameter in manifest["export"].items():
        own = tensors.get(name := f"model.{key}")
        common = tensors.get(_OUTER + parameter)
        if own and common and own.values.dtype == common.values.dtype:
            del tensors[name]
            aliases = {one: _OUTER + parameter if first == name else first for one, first in (aliases | {name: name}).items()}
    return Snapshot(manifest, tensors, whole.frozen, aliases, [name for name in whole.finite if name in tensors])
