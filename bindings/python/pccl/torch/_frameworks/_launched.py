"""`pccl-run --share` routes `train` of Transformers and `fit` of Lightning through this module (tools/run/_pccl_share.py)."""

from __future__ import annotations

import contextlib
import itertools
import json
import sys
import warnings
from collections.abc import Callable, Iterator
from typing import Any

from ..._serving import _tell
from .._base import _launcher
from .._base._unfinished import end_without_export
from .._trainer._methods import AutoDiLoCo
from ._callback import Callback

_trainings = itertools.count(1)


def _settings() -> dict[str, Any]:
    given: dict[str, Any] = {}
    for name, _, text in (one.partition("=") for one in json.loads(_launcher.read("settings"))):
        try:
            given[name] = text if name in ("name", "state_file") else json.loads(text.lower())
        except ValueError:
            given[name] = text
    if (number := next(_trainings)) > 1:
        given["name"] = f"{given.get('name', 'training')} {number}"
    shares = given.get("share_epochs", not given.get("different_data"))
    return {"share_epochs": shares, "scale_lr": shares, "autosave": True} | given


def _has_own(callbacks: list[Any]) -> bool:
    """Returns whether the program has its own PCCL callback or `Participant`, and tells the launcher if so."""
    if has_own := _launcher.has_participant or any(isinstance(one, Callback) for one in callbacks):
        _launcher.write("attached")
        if _launcher.read("settings") != "[]":
            _tell("--set has no effect, because this program has its own callback or Participant")
    return has_own


@contextlib.contextmanager
def _attached(kind: str, owner: Any, at: int) -> Iterator[Any]:
    """Adds the PCCL callback of class `kind` to `owner.callbacks` at index `at` for the duration of the block.

    An error in the arguments before the join is reported to the launcher as a refusal, because it would recur at each restart."""
    callback = None
    settings = _settings()
    try:
        callback = getattr(sys.modules["pccl.torch"], kind)(AutoDiLoCo, **settings)
        callback._is_launched = True
        owner.callbacks.insert(at, callback)
        _launcher.write("attached")
        yield callback
    except Exception as error:
        is_of_setup = type(error).__module__ == "builtins" and not isinstance(error, OSError | MemoryError)
        if not callback or (callback._join_stage == "checking" and is_of_setup):
            advice = ". With --set share_epochs=false, each machine reads all data" if "is_of_sharing" in vars(error) else ""
            _launcher.note_refusal(f"{error}{advice}")
        raise
    finally:
        owner.callbacks[:] = [one for one in owner.callbacks if one is not callback]
    # Lightning can train in child processes, which leave this note.
    if note := _launcher.read("left"):
        end_without_export(can_continue=json.loads(note))


def train(original: Callable[..., Any], trainer: Any, /, *arguments: Any, **named: Any) -> Any:
    if _has_own((handler := trainer.callback_handler).callbacks):
        return original(trainer, *arguments, **named)
    with _attached("TransformersCallback", handler, len(handler.callbacks)):
        from ._transformers._autosave import resume

        return resume(trainer, original, *arguments, **named)


def fit(original: Callable[..., Any], trainer: Any, /, *arguments: Any, **named: Any) -> Any:
    is_tuner = any(getattr(one, "_early_exit", False) for one in trainer.callbacks)
    if is_tuner or _has_own(trainer.callbacks):
        return original(trainer, *arguments, **named)
    # A later `trainer.test` would warn that the checkpoint has the state of a callback that the Trainer no longer has.
    warnings.filterwarnings("ignore", r".*Please add the following callbacks: \['pccl'\]")
    with _attached("LightningCallback", trainer, 0):
        return original(trainer, *arguments, **named)
