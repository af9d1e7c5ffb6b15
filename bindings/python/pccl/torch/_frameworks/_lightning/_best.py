"""Gives a joining peer the run's EarlyStopping states, and the best score and weights of each ModelCheckpoint."""

from __future__ import annotations

import contextlib
import importlib
import io
import os
import pickle
from typing import Any

import torch

from ..._loop._data_check import describe_validation, validate_alike
from ..._model._program_state import MOST_ATTACHED, Attached
from . import _private as private

_OWN = ("optimizer_states", "lr_schedulers", "callbacks", "loops", "hparams", "hyper_parameters", "datamodule_")
"""The prefixes of the checkpoint entries that are not sent to a joining peer."""


def _watchers(trainer: Any, kind: str) -> dict[str, Any]:
    return {one.state_key: one for one in trainer.callbacks if kind in private.kinds_of(one) and one.monitor}


def _weights_in(path: str, room: int) -> bytes:
    """Returns the checkpoint at `path` without its training state, serialized for another peer.

    The result is empty if it exceeds `room` bytes, or if the checkpoint is sharded. This program has written the file itself, so
    pickled objects in it are trusted."""
    files, place = importlib.import_module("fsspec.core").url_to_fs(path)
    if not files.isfile(place) or files.size(place) > 8 * room:
        return b""
    with files.open(place, "rb") as file:
        checkpoint = torch.load(file, "cpu", weights_only=False)
    torch.save({name: one for name, one in checkpoint.items() if not str(name).startswith(_OWN)}, sent := io.BytesIO())
    return sent.getvalue() if sent.tell() <= room else b""


class Best:
    """Exchanges Lightning's best models and early-stopping states: a member calls `offer`, and a joining peer `take`."""

    def __init__(self, trainer: Any, is_sharded: bool) -> None:
        self._trainer = trainer
        self._stoppers = _watchers(trainer, "EarlyStopping")
        self._savers = {key: one for key, one in _watchers(trainer, "ModelCheckpoint").items() if one.save_top_k}
        self._can_save = not is_sharded and not trainer.strategy.handles_gradient_accumulation
        self.lacking: dict[str, float] = {}
        """For each ModelCheckpoint, the run's best score if it was better than this peer's at the join.

        This peer lacks those weights as long as its own best score is still worse."""

    def __bool__(self) -> bool:
        return bool(self._stoppers or self._savers)

    def _data(self) -> list[Any]:
        return describe_validation([getattr(one, "dataset", one) for one in private.validation_loaders_of(self._trainer)])

    def offer(self) -> Attached:
        private.await_writes(self._trainer)
        savers = {key: one for key, one in self._savers.items() if one.best_model_score is not None}
        value = {
            "data": self._data(),
            "stoppers": {key: (one.wait_count, float(one.best_score)) for key, one in self._stoppers.items()},
            "scores": {key: float(one.best_model_score) for key, one in savers.items()} | (lacking := self._still_lacking()),
        }
        room = MOST_ATTACHED // max(1, len(savers))
        return Attached(value, {key: _weights_in(one.best_model_path, room) for key, one in savers.items() if key not in lacking})

    def _is_better(self, key: str, score: float) -> bool:
        saver = self._savers[key]
        own = saver.best_model_score
        return own is None or bool(score < float(own) if saver.mode == "min" else score > float(own))

    def _still_lacking(self) -> dict[str, float]:
        return {key: score for key, score in self.lacking.items() if self._is_better(key, score)}

    def take(self, offered: Attached) -> None:
        if not validate_alike(self._data(), offered.value.get("data", [])):
            return
        for key, (waited, score) in offered.value.get("stoppers", {}).items():
            if stopper := self._stoppers.get(key):
                stopper.best_score = torch.tensor(score)
                stopper.wait_count = waited
        for key, score in offered.value.get("scores", {}).items():
            if key in self._savers and self._is_better(key, score):
                self.lacking[key] = score
                if self._can_save and offered.files.get(key):
                    # The bytes come from another peer, so only plain weights are loaded. A pickle that could run code is ignored.
                    with contextlib.suppress(pickle.UnpicklingError):
                        self._save(key, score, torch.load(io.BytesIO(offered.files[key]), "cpu", weights_only=True))

    def _save(self, key: str, score: float, received: dict[str, Any]) -> None:
        trainer = self._trainer
        saver = self._savers[key]
        name = f"best-of-run-{list(self._savers).index(key)}-step={int(received['global_step'])}{saver.FILE_EXTENSION}"
        path = os.path.join(saver.dirpath, name)
        trainer.strategy.save_checkpoint(private.without_training_state(trainer) | received, path)
        scores = saver.best_k_models | {path: torch.tensor(score, device=trainer.strategy.root_device)}
        kept = sorted(scores, key=lambda one: float(scores[one]), reverse=saver.mode == "max")
        kept = kept[: saver.save_top_k] if saver.save_top_k > 0 else kept
        saver.best_k_models = {one: scores[one] for one in kept}
        saver.kth_best_model_path = kept[-1]
        saver.best_model_path = path
        saver.best_model_score = scores[path]
        saver.kth_value = scores[kept[-1]]

    def lack(self) -> str:
        """Describes the run's best model if it is better than the best one that this peer has. Otherwise the result is empty."""
        why = "it is too large, in shards, or has other objects than tensors"
        lacks = (f"whose {self._savers[key].monitor} is {score:.4g}: {why}" for key, score in self._still_lacking().items())
        return next(lacks, "")
