"""Lets our states pass through torch.distributed.checkpoint (DCP), which makes two assumptions that these states do not meet.

DCP stores a key once for all processes. Each of several processes therefore repeats its content under keys with its own name.
The tensors are shared, so `torch.save` writes them once.

DCP loads into a dictionary that has the stored keys and sizes already. A trainer cannot know them before it has loaded, so its
state is a `Template` until it joins.
"""

from __future__ import annotations

import collections
from collections.abc import Callable, Iterable, Mapping
from typing import Any

import torch
import torch.distributed as dist

from .._base._introspection import planned_load

_Path = tuple[str | int, ...]
Selection = Callable[[set[str]], Iterable[str] | None]
"""A function that gets the keys that a checkpoint has for a dictionary, and returns the keys to load. If it returns None, the
dictionary stays as it is."""
_ANY_LAYOUT = "Use the layout that has saved it. A Participant with checkpoint_dir resumes with any layout"


def process_name() -> str | None:
    """Returns a name such as "process 1 of 4" for this process's keys in a checkpoint, or None if it is the only process."""
    count = dist.get_world_size() if dist.is_available() and dist.is_initialized() else 1
    return f"process {dist.get_rank()} of {count}" if count > 1 else None


def other_layout(stored: Iterable[str], own: str | None) -> ValueError:
    owner = own or "the whole model"
    return ValueError(f"the checkpoint cannot be loaded: it has states for {sorted(stored)}, and none for {owner}. {_ANY_LAYOUT}")


class Template(dict[str, Any]):
    """A dictionary that takes the keys and sizes of a checkpoint when torch.distributed.checkpoint plans to load into it.

    Its copies are ordinary dictionaries."""

    select: Selection | None = None
    source: Any = None
    """The metadata of the checkpoint whose keys and sizes this dictionary has taken, or None."""

    @classmethod
    def of(cls, content: Mapping[str, Any], select: Selection) -> Template:
        template = cls(content)
        template.select = select
        return template

    def __reduce__(self) -> tuple[Any, ...]:
        # It is pickled as an OrderedDict, because torch.load(weights_only=True) refuses a call of `dict`.
        return collections.OrderedDict, (), None, None, iter(super().items())

    def items(self) -> Any:
        """Returns the items. While a load is being planned, it first takes the checkpoint's keys and sizes."""
        if planned := planned_load():
            self._fit(*planned)
        return super().items()

    def _fit(self, root: Any, metadata: Any) -> None:
        paths = getattr(metadata, "planner_data", None)
        if self.select is None or metadata is self.source or not isinstance(paths, dict) or (at := _find(self, root)) is None:
            return
        inside = {name: path[len(at) :] for name, path in paths.items() if path[: len(at)] == at and path != at}
        stored = _by_first_key({path: metadata.state_dict_metadata[name] for name, path in inside.items()})
        if (keys := self.select(set(stored))) is not None:
            fitted = {key: self[key] if isinstance(self.get(key), Template) else _empty(stored[key]) for key in keys}
            self.clear()
            self.update(fitted)
            self.source = metadata


def _find(wanted: Template, tree: Any) -> _Path | None:
    if tree is wanted:
        return ()
    if isinstance(tree, Mapping | list):
        for key, value in enumerate(tree) if isinstance(tree, list) else ((str(key), tree[key]) for key in tree):
            if (rest := _find(wanted, value)) is not None:
                return (key, *rest)
    return None


def _by_first_key(entries: dict[_Path, Any]) -> dict[Any, dict[_Path, Any]]:
    groups: dict[Any, dict[_Path, Any]] = {}
    for path, entry in entries.items():
        groups.setdefault(path[0], {})[path[1:]] = entry
    return groups


def _empty(entries: dict[_Path, Any]) -> Any:
    """Returns a tree of placeholders with the structure of the stored `entries`, for torch.distributed.checkpoint to load into.

    The load fills a tensor, and replaces any other value. An empty dictionary is not stored, so a gap in a list becomes one."""
    if (leaf := entries.get(())) is not None:
        return torch.empty(leaf.size, dtype=leaf.properties.dtype, device="cpu") if hasattr(leaf, "size") else None
    tree = {key: _empty(group) for key, group in _by_first_key(entries).items()}
    return [tree.get(index, {}) for index in range(max(tree) + 1)] if isinstance(next(iter(tree)), int) else tree


# ---- A trainer's state, whose values must all be tensors


def with_owner(state: dict[str, Any], owner: str | None, can_load: bool) -> dict[str, Any]:
    """Returns the state with each entry repeated under "key/owner", so that a distributed checkpoint keeps each owner's content.

    `owner` names the processes that have this content, and is None if all of them have it. With `can_load`, the result also
    adapts to a checkpoint that is loaded into it."""
    common = set(state)
    own = [f"{key}/{owner}" for key in state] if owner else []

    def select(stored: set[str]) -> Iterable[str] | None:
        if own and stored.issuperset(own):
            return own
        if len(owners := {key.partition("/")[2] for key in stored if "/" in key}) > 1:
            raise other_layout(owners, owner)
        if owner and "part" in common and stored and "part" not in stored:
            raise other_layout(["the whole model"], owner)
        return stored & {"part", "steps" if "steps" in common & stored else "pccl"} or None

    state = state | dict(zip(own, state.values(), strict=False))
    return Template.of(state, select) if can_load else state


def of_owner(state: Mapping[str, Any], owner: str | None) -> dict[str, Any]:
    """Undoes `with_owner`: returns the entries of `owner` under their plain keys, or the common entries if it has none."""
    own = {key.partition("/")[0]: state[key] for key in state if key.partition("/")[2] == owner}
    return own or {key: state[key] for key in state if "/" not in key}
