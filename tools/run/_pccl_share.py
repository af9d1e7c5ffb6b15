"""Only the children of `pccl-run --share` have this module. It imports PCCL when a Trainer is made or begins to train."""

from __future__ import annotations

import contextlib
import functools
import importlib
import importlib.util
import os
import sys
from typing import Any

_HERE = os.path.dirname(__file__)


@functools.lru_cache(None)
def _attach(kind: Any, name: str) -> None:
    original = getattr(kind, name)

    @functools.wraps(original)
    def shared(self: Any, *arguments: Any, **named: Any) -> Any:
        try:
            launched = importlib.import_module("pccl.torch._frameworks._launched")
        except ImportError as error:
            with open(os.path.join(_HERE, "refused"), "w", encoding="utf-8") as file:
                file.write(f"{sys.executable} lacks this release of the package pccl ({error}). Install it there")
            raise
        return getattr(launched, name)(original, self, *arguments, **named)

    setattr(kind, name, shared)


def lightning_callbacks() -> list[Any]:
    """Lightning's entry point. Only `fit` can see whether the program has a callback of its own, so that call adds ours."""
    for package in {"lightning.pytorch", "pytorch_lightning"} & sys.modules.keys():
        _attach(sys.modules[package].Trainer, "fit")
    return []


def _show_checkpoints(module: Any) -> None:
    original = module.get_last_checkpoint

    @functools.wraps(original)
    def with_autosaves(folder: Any) -> Any:
        if (own := original(folder)) or not os.path.isdir(os.path.join(folder, "_pccl")):
            return own
        return importlib.import_module("pccl.torch._frameworks._transformers_autosave").last_checkpoint(folder)

    module.get_last_checkpoint = with_autosaves


def _note_seed_before(kind: Any) -> None:
    """The Trainer sets a seed, which hides whether the program has made its data with one."""
    original = kind.__init__

    @functools.wraps(original)
    def noting(self: Any, *arguments: Any, **named: Any) -> None:
        with contextlib.suppress(ImportError, AttributeError):  # `train` reports a missing or older package
            importlib.import_module("pccl.torch._frameworks._facts").first_seed()
        original(self, *arguments, **named)

    kind.__init__ = noting


def _share_training(module: Any) -> None:
    _note_seed_before(module.Trainer)
    _attach(module.Trainer, "train")
    if hasattr(module, "get_last_checkpoint"):  # the Trainer would load an autosave that does not fit
        module.get_last_checkpoint = getattr(module.get_last_checkpoint, "__wrapped__", module.get_last_checkpoint)


_AFTER_IMPORT = {"transformers.trainer": _share_training, "transformers.trainer_utils": _show_checkpoints}


class _Finder:
    is_asking = False

    def find_spec(self, name: str, path: Any = None, target: Any = None) -> Any:
        if name not in _AFTER_IMPORT or self.is_asking:
            return None
        self.is_asking = True  # the other finders, which can ask this one in turn
        try:
            spec: Any = importlib.util.find_spec(name)
        finally:
            self.is_asking = False

        def run(module: Any) -> None:
            execute(module)
            if module.__name__ == name:
                _AFTER_IMPORT[name](module)

        if spec and spec.loader:
            execute, spec.loader.exec_module = spec.loader.exec_module, run
        return spec


def install() -> None:
    sys.meta_path.insert(0, _Finder())
