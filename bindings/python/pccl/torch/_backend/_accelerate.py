"""Lets Accelerate and Transformers accept the name "pccl" for their process group. Imports neither of them.

On CPUs, Accelerate replaces every name of a backend by "gloo", and it has no way to register another one. The command line of
Transformers has a fixed list of names. Calls that do not name "pccl" have the same results as without this module.
"""

from __future__ import annotations

import functools
import importlib.abc
import importlib.machinery
import inspect
import sys
from collections.abc import Callable, Sequence
from types import ModuleType
from typing import Any


def _keep_name(module: ModuleType) -> None:
    """Patches Accelerate so that it keeps a requested "pccl" backend instead of replacing it by "gloo"."""
    state: Any = getattr(module, "PartialState", None)
    prepare = getattr(state, "_prepare_backend", None)
    # A release of Accelerate without this method chooses its backend elsewhere.
    if prepare is None:
        return

    @functools.wraps(prepare)
    def prepare_backend(*arguments: Any, **named: Any) -> Any:
        chosen = prepare(*arguments, **named)
        wanted = inspect.signature(prepare).bind(*arguments, **named).arguments.get("backend")
        return ("pccl", *chosen[1:]) if wanted == "pccl" and chosen[0] == "gloo" else chosen

    state._prepare_backend = prepare_backend


def _offer_name(module: ModuleType) -> None:
    """Adds "pccl" to the values that the `ddp_backend` argument of Transformers accepts."""
    field = getattr(getattr(module, "TrainingArguments", None), "__dataclass_fields__", {}).get("ddp_backend")
    if field and isinstance(choices := field.metadata.get("choices"), list) and "pccl" not in choices:
        choices.append("pccl")


_CHANGES: dict[str, Callable[[ModuleType], None]] = {"accelerate.state": _keep_name, "transformers.training_args": _offer_name}


class _Loader(importlib.abc.Loader):
    """An import loader that runs a module with its original loader, and then applies the module's patch from `_CHANGES`."""

    def __init__(self, loader: importlib.abc.Loader) -> None:
        # The type stubs require `load_module` of a loader, although Python 3.15 has removed that method.
        self._loader: Any = loader

    def __getattr__(self, name: str) -> Any:
        return getattr(self._loader, name)

    def exec_module(self, module: ModuleType) -> None:
        assert module.__spec__
        module.__spec__.loader = self._loader
        module.__loader__ = self._loader
        self._loader.exec_module(module)
        _CHANGES[module.__name__](module)


class _Finder(importlib.abc.MetaPathFinder):
    """An import hook that finds the modules of `_CHANGES` through the later finders, and has them patched once they are
    loaded."""

    def find_spec(
        self, name: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> importlib.machinery.ModuleSpec | None:
        if name not in _CHANGES:
            return None
        for finder in sys.meta_path[sys.meta_path.index(self) + 1 :]:
            spec = finder.find_spec(name, path, target) if hasattr(finder, "find_spec") else None
            if spec and spec.loader:
                spec.loader = _Loader(spec.loader)
                return spec
        return None


def accept_name() -> None:
    """Patches Accelerate and Transformers to accept the backend "pccl": now if they are imported, and otherwise on their
    import."""
    for name, change in _CHANGES.items():
        if module := sys.modules.get(name):
            change(module)
    if not all(name in sys.modules for name in _CHANGES):
        sys.meta_path.insert(0, _Finder())
