"""`autosave=True` for Transformers, whose `train` loads a checkpoint before it calls any callback."""

from __future__ import annotations

import contextlib
import functools
import importlib
import inspect
import os
import pathlib
from collections.abc import Callable, Collection
from typing import Any

from torch.utils.data import DataLoader

from .._base import _launcher
from .._callbacks import Callback
from .._loop._data_check import describe_data
from .._loop._data_order import length_of
from . import _transformers_private as private
from ._replace import replaced
from ._shelf import Shelf, checkpoint_of_command, digest, shapes_of

_SETTINGS = "learning_rate num_train_epochs max_steps lr_scheduler_type warmup_steps weight_decay optim max_grad_norm".split()
_ORIGIN = "origin.txt"
"""Beside a local checkpoint: the `name_or_path` of the model with which its training began."""
_shown: dict[str, str] = {}
"""The results of `last_checkpoint`, with their origins. Only the shelf decides whether one of them fits."""


def last_checkpoint(root: str) -> str | None:
    """For `get_last_checkpoint`. Many scripts refuse a directory with files in which that function finds nothing."""
    if found := checkpoint_of_command(root):
        origin = pathlib.Path(found).with_name(_ORIGIN)
        _shown[os.path.realpath(found)] = os.fsdecode(origin.read_bytes()) if origin.exists() else found
    return found


def _is_among(path: Any, checkpoints: Collection[str]) -> bool:
    return isinstance(path, str | os.PathLike) and os.path.realpath(path) in checkpoints


def _shown_in(root: str) -> list[str]:
    return [one for one in _shown if pathlib.Path(one).is_relative_to(os.path.realpath(root))]


def _origin(model: Any) -> str:
    """A script can load its model from the last checkpoint."""
    name = str(getattr(model, "name_or_path", ""))
    return _shown.get(os.path.realpath(name), name)


def _own_checkpoint(root: str, asked: Any) -> Any:
    """The script's argument without the autosaves. `True` asks for the last checkpoint, and fails if there is none."""
    if asked is True and _shown_in(root):
        return inspect.unwrap(importlib.import_module("transformers.trainer_utils").get_last_checkpoint)(root)
    return None if _is_among(asked, _shown) else asked


def _refuse_trained_start(model: Any, root: str) -> None:
    """Without a checkpoint that fits, the whole schedule would train those weights again. A next stage has another directory."""
    if _is_among(path := getattr(model, "name_or_path", None), _shown_in(root)):
        text = (
            f"this training cannot begin: the program has loaded its model from {path}, a checkpoint with other settings or "
            "data. Restore those, or choose another output_dir"
        )
        _launcher.write("refused", text)
        raise FileExistsError(text)


@functools.cache
def install(kind: Any) -> None:
    """A Trainer without such a callback behaves as before."""
    train = kind.train
    kind.train = functools.wraps(train)(lambda self, *arguments, **named: resume(train, self, *arguments, **named))


def _shelf(trainer: Any, name: str | None) -> Shelf:
    settings = [str(getattr(trainer.args, one, None)) for one in _SETTINGS]
    model = _origin(trainer.model), shapes_of(trainer.model)
    rows = DataLoader(trainer.train_dataset, num_workers=min(1, trainer.args.dataloader_num_workers))
    known = digest(data) if any((data := describe_data(rows))["samples"]) else ""
    return Shelf(trainer.args.output_dir, digest(name, settings, model, length_of(rows.dataset)), known)


def resume(train: Callable[..., Any], trainer: Any, /, resume_from_checkpoint: Any = None, *rest: Any, **named: Any) -> Any:
    resume_from_checkpoint = _own_checkpoint(trainer.args.output_dir, resume_from_checkpoint)
    handler = trainer.callback_handler
    with contextlib.ExitStack() as stack:
        for callback in [one for one in handler.callbacks if isinstance(one, Callback) and one._autosaves]:
            callback._shelf = shelf = _shelf(trainer, callback.settings.get("name"))
            if not (resume_from_checkpoint := shelf.checkpoint or resume_from_checkpoint):
                _refuse_trained_start(trainer.model, trainer.args.output_dir)
            if shelf.newest and shelf.newest.is_final and hasattr(trainer, private.RUN_EPOCH):
                stack.enter_context(replaced(handler, "callbacks", [one for one in handler.callbacks if one is not callback]))
                stack.enter_context(replaced(trainer, private.RUN_EPOCH, lambda *_, **__: None))
        return train(trainer, resume_from_checkpoint, *rest, **named)


def write(trainer: Any, folder: str) -> str:
    """The Trainer's own save, which neither rotates nor uploads checkpoints, and whose path it does not remember."""
    args, state = trainer.args, vars(trainer.state)
    paths = {name: path for name, path in state.items() if name.endswith("_checkpoint")}
    changes = {"output_dir": folder, "save_only_model": False, "push_to_hub": False, "save_total_limit": 0, "save_strategy": "no"}
    with contextlib.ExitStack() as stack:
        stack.callback(state.update, paths)
        for name, value in changes.items():
            stack.enter_context(replaced(args, name, value))
        getattr(trainer, private.SAVE)(trainer.model_wrapped, None)
    if args.should_save and os.path.isdir(folder):
        pathlib.Path(folder, _ORIGIN).write_bytes(os.fsencode(_origin(trainer.model)))
    return f"checkpoint-{trainer.state.global_step}"
