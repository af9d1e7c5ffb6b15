"""Keeps Lightning's autosaves loadable without pickle, which would run any code that somebody has put into their folder."""

from __future__ import annotations

import argparse
import contextlib
import importlib
import io
import os
import pathlib
import pickle
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from typing import Any

import torch

from ..._base._launcher import refusal

_SETTING = "TORCH_FORCE_NO_WEIGHTS_ONLY_LOAD"
_ADVICE = f"If only trusted users can write to that folder, set {_SETTING}=1"
_OF_HYPERPARAMETERS = "hyper_parameters", "hparams_type", "datamodule_hyper_parameters", "datamodule_hparams_type"


def _is_pickle_allowed() -> bool:
    return os.environ.get(_SETTING, "").lower() in ("1", "y", "yes", "true")


def _allowing_plain_data() -> AbstractContextManager[None]:
    """Lets `weights_only` load the common classes that only hold data, such as a learning rate that NumPy has computed."""
    numpy = importlib.import_module("numpy")
    numbers = [type(numpy.dtype(code)) for code in "?bBhHiIlLefd"]
    makers = [numpy.float64(0).__reduce__()[0], numpy.zeros(0).__reduce__()[0], numpy.ndarray, numpy.dtype]
    plain: set[Any] = {argparse.Namespace, type(pathlib.Path()), *numbers, *makers}
    # PyTorch forbids each listed class at the end of the block, even one that the program has allowed itself.
    return torch.serialization.safe_globals(list(plain.difference(torch.serialization.get_safe_globals())))


def _unsafe_classes(value: Any) -> list[str]:
    torch.save(value, saved := io.BytesIO())
    saved.seek(0)
    with _allowing_plain_data():
        return sorted(torch.serialization.get_unsafe_globals_in_checkpoint(saved))


def _states(trainer: Any, own: Any) -> Iterator[tuple[Any, Any]]:
    schedulers = [config.scheduler for config in trainer.lr_scheduler_configs]
    for owner in (*trainer.callbacks, *schedulers, trainer.datamodule):
        if owner is not None and owner is not own:
            yield owner, owner.state_dict()
    for optimizer in trainer.optimizers:
        yield optimizer, [group | {"params": None} for group in optimizer.param_groups]


def check(trainer: Any, own: Any) -> None:
    """Raises if an optimizer, a scheduler, the data module or a callback other than `own` has a state that would need pickle."""
    for owner, state in () if _is_pickle_allowed() else _states(trainer, own):
        if classes := _unsafe_classes(state):
            raise refusal(
                TypeError(
                    f"the state of {type(owner).__name__} has {classes[0]}, so loading an autosave could run code from its "
                    f"folder. Use plain values, or pass that class to torch.serialization.add_safe_globals. {_ADVICE}"
                )
            )


def drop_unsafe_hyperparameters(checkpoint: dict[str, Any]) -> None:
    """Removes hyperparameters that would need pickle from an autosave. A resumed program has its own."""
    for key in () if _is_pickle_allowed() else filter(checkpoint.__contains__, _OF_HYPERPARAMETERS):
        value = checkpoint.pop(key)
        with contextlib.suppress(pickle.PicklingError, AttributeError, TypeError):
            if not _unsafe_classes(value):
                checkpoint[key] = value


def load(restore: Callable[..., None], path: str, weights_only: bool | None) -> None:
    """Loads an autosave with Lightning's function `restore`. `weights_only` is the argument that the program has given `fit`."""
    if weights_only is False or (weights_only is None and _is_pickle_allowed()):
        return restore(path, weights_only=False)
    try:
        with _allowing_plain_data():
            restore(path, weights_only=True)
    except pickle.UnpicklingError as error:
        cause = f"the autosave {path} has pickled objects, so loading it could run code from its folder. {_ADVICE}"
        raise refusal(pickle.UnpicklingError(cause)) from error
