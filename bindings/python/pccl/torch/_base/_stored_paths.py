"""Keeps the paths importable by which stored pickles and configuration files name the classes and functions of pccl.torch."""

from __future__ import annotations

import functools
import importlib
import sys
import types
from typing import Any

_HOMES = {
    "_frameworks._lightning": "_frameworks._lightning._callback",
    "_frameworks._transformers": "_frameworks._transformers._callback",
    "_gossip": "_trainer._methods",
    "_hooks": "_hooks._hooks",
    "_lightning": "_frameworks._lightning._callback",
    "_methods": "_trainer._methods",
    "_old_names": "_model._wrapped_names",
    "_state": "_model",
    "_state._wrapped_names": "_model._wrapped_names",
    "_status": "_trainer._status",
    "_transformers": "_frameworks._transformers._callback",
}
"""Maps each stored path to the module that has its names now. Both are relative to pccl.torch."""
_RENAMED = {"_restore_wrapped_names": "restore_wrapped_names"}


def _find(home: str, name: str) -> Any:
    # Other code probes each module for names such as `__file__`, which must not import a framework.
    if (name := _RENAMED.get(name, name)).startswith("_") or ("_frameworks" in home and not name.endswith("Callback")):
        raise AttributeError(name)
    return getattr(importlib.import_module(f"pccl.torch.{home}"), name)


def register() -> None:
    for stored, home in _HOMES.items():
        path = f"pccl.torch.{stored}"
        is_folder = home.startswith(f"{stored}.")
        module = importlib.import_module(path) if is_folder else sys.modules.setdefault(path, types.ModuleType(path))
        vars(module)["__getattr__"] = functools.partial(_find, home)
