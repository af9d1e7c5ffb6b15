"""Only the children of `pccl-run --share` have this module. It imports PCCL when a Trainer is made or begins to train."""

from __future__ import annotations

import contextlib
import functools
import importlib
import importlib.util
import os
import sys
import weakref
from typing import Any

_HERE = os.path.dirname(__file__)
_LEAVE_FILE = os.environ.get("PCCL_LEAVE_FILE", os.path.join(_HERE, "leave"))
_MOST_LONE_STEPS = 40
"""An optimizer can make this many steps before the program has a Trainer or a Participant, for example to warm up."""
_has_trainer = False


def _note_refusal(cause: str) -> None:
    with open(f"{_LEAVE_FILE}.refused", "w", encoding="utf-8") as file:
        file.write(cause)


def _watch_optimizers(module: Any) -> None:
    """Stops a program whose loop cannot be shared at its start, and not after a rented machine has trained the whole job."""
    steps: weakref.WeakKeyDictionary[Any, int] = weakref.WeakKeyDictionary()

    def count(optimizer: Any, *_: Any) -> None:
        if _has_trainer:
            return
        steps[optimizer] = steps.get(optimizer, 0) + 1
        is_due = steps[optimizer] == _MOST_LONE_STEPS
        if is_due and not any(map(os.path.exists, [os.path.join(_HERE, "attached"), f"{_LEAVE_FILE}.joined"])):
            cause = (
                f"{type(optimizer).__name__} has made {_MOST_LONE_STEPS} steps outside the Trainer class of Transformers or "
                "Lightning. A loop of your own, of Accelerate or of Fabric needs pccl.torch.Participant. If these steps only "
                "prepare the training, create the Trainer before them"
            )
            _note_refusal(cause)
            raise RuntimeError(f"pccl-run --share cannot share this training: {cause}")

    module.register_optimizer_step_pre_hook(count)


def _note_trainer() -> None:
    global _has_trainer
    _has_trainer = True


@functools.lru_cache(None)
def _attach(kind: Any, name: str) -> None:
    original = getattr(kind, name)

    @functools.wraps(original)
    def shared(self: Any, *arguments: Any, **named: Any) -> Any:
        try:
            launched = importlib.import_module("pccl.torch._frameworks._launched")
        except ImportError as error:
            _note_refusal(f"{sys.executable} lacks this release of the package pccl ({error}). Install it there")
            raise
        return getattr(launched, name)(original, self, *arguments, **named)

    setattr(kind, name, shared)


def lightning_callbacks() -> list[Any]:
    """Lightning's entry point. Only `fit` can see whether the program has a callback of its own, so that call adds ours."""
    _note_trainer()
    for package in {"lightning.pytorch", "pytorch_lightning"} & sys.modules.keys():
        _attach(sys.modules[package].Trainer, "fit")
    return []


def _show_checkpoints(module: Any) -> None:
    original = module.get_last_checkpoint

    @functools.wraps(original)
    def with_autosaves(folder: Any) -> Any:
        own = original(folder)
        if not os.path.isdir(os.path.join(folder, "_pccl")):
            return own
        return importlib.import_module("pccl.torch._frameworks._transformers._autosave").last_checkpoint(folder, own)

    module.get_last_checkpoint = with_autosaves


def _note_seed_before(kind: Any) -> None:
    """The Trainer sets a seed, which hides whether the program has made its data with one."""
    original = kind.__init__

    @functools.wraps(original)
    def noting(self: Any, *arguments: Any, **named: Any) -> None:
        _note_trainer()
        with contextlib.suppress(ImportError, AttributeError):  # `train` reports a missing or older package
            importlib.import_module("pccl.torch._checkpoint._autosaves._facts").first_seed()
        original(self, *arguments, **named)

    kind.__init__ = noting


def _share_training(module: Any) -> None:
    _note_seed_before(module.Trainer)
    _attach(module.Trainer, "train")
    if hasattr(module, "get_last_checkpoint"):  # the Trainer would load an autosave that does not fit
        module.get_last_checkpoint = getattr(module.get_last_checkpoint, "__wrapped__", module.get_last_checkpoint)


def _shield_fork_server(module: Any) -> None:
    """A loader can start the fork server before PCCL is imported, and its workers must outlast a SIGTERM to the whole job."""
    module._forkserver._preload_modules = [*module._forkserver._preload_modules, "pccl.torch._base._fork_server"]


_AFTER_IMPORT = {
    "multiprocessing.forkserver": _shield_fork_server,
    "torch.optim.optimizer": _watch_optimizers,
    "transformers.trainer": _share_training,
    "transformers.trainer_utils": _show_checkpoints,
}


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
