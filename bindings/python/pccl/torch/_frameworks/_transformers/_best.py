"""Gives a joining peer the run's best metric, its early-stopping counters, and the files of its best model."""

from __future__ import annotations

import json
import pathlib
import re
import secrets
from typing import Any

from ..._loop._data_check import describe_validation, validate_alike
from ..._model._program_state import MOST_ATTACHED, Attached

_SUFFIXES = (".safetensors", ".json", ".txt", ".jinja", ".model")
"""The kinds of checkpoint files that peers send to each other. None of them is a pickle, which could run code."""


def _files_in(checkpoint: str | None) -> dict[str, bytes]:
    paths = pathlib.Path(checkpoint).rglob("*") if checkpoint else ()
    found = [one for one in paths if one.suffix in _SUFFIXES and one.name != "trainer_state.json"]
    if not any(one.suffix == ".safetensors" for one in found) or sum(one.stat().st_size for one in found) > MOST_ATTACHED:
        return {}
    return {one.relative_to(str(checkpoint)).as_posix(): one.read_bytes() for one in found}


def _write(folder: pathlib.Path, name: str, content: Any) -> None:
    """Writes a received file into `folder`, unless its name leads outside or has a forbidden suffix.

    The write is atomic, because another joining peer can write into the same folder."""
    if (path := (folder / name).resolve()).is_relative_to(folder.resolve()) and path.suffix in _SUFFIXES:
        path.parent.mkdir(parents=True, exist_ok=True)
        (unfinished := path.with_name(f"{path.name}.{secrets.token_hex(4)}")).write_bytes(content)
        unfinished.replace(path)


def _has_metric(checkpoint: pathlib.Path, metric: float) -> bool:
    """Returns whether `checkpoint` exists with this best metric. It does if a peer with the same `output_dir` has written it."""
    try:
        return bool(json.loads((checkpoint / "trainer_state.json").read_bytes())["best_metric"] == metric)
    except (OSError, ValueError, KeyError):
        return False


class Best:
    """Exchanges the Trainer's best model and early-stopping counters: a member calls `offer`, and a joining peer `take`."""

    def __init__(self, trainer: Any, is_sharded: bool) -> None:
        self._trainer = trainer
        self._args = trainer.args
        self._can_load = not is_sharded and not trainer.is_deepspeed_enabled and not trainer.is_fsdp_enabled
        datasets = trainer.eval_dataset
        self._data = describe_validation(list(datasets.values()) if isinstance(datasets, dict) else [datasets])
        self.evaluated_at: int = trainer.state.global_step
        """The step up to which the best metric and the early-stopping counters include all evaluations."""
        self.is_of_run = False
        """Whether this peer has received the best metric and the early-stopping counters from a peer of the run."""
        self.lacking: dict[str, float] = {}
        """Holds the run's best metric under the key "metric" if this peer could not get the weights that belong to it."""

    def _is_better(self, metric: float | None) -> bool:
        if metric is None or (own := self._trainer.state.best_metric) is None:
            return metric is not None
        return bool(metric > own if self._args.greater_is_better else metric < own)

    @property
    def lacked_metric(self) -> float | None:
        return metric if self._is_better(metric := self.lacking.get("metric")) else None

    def note_evaluations(self) -> None:
        self.evaluated_at = self._trainer.state.global_step

    def _stoppers(self) -> list[Any]:
        return [one for one in self._trainer.callback_handler.callbacks if hasattr(one, "early_stopping_patience_counter")]

    def restore_patience(self) -> None:
        """Restores the counters of the early-stopping callbacks after an autosave was loaded.

        The Trainer always saves them, but loads them only if one of its arguments asks for that."""
        for stopper in (stoppers := self._stoppers()):
            saved = getattr(self._trainer.state, "stateful_callbacks", {}).get(type(stopper).__name__) or []
            same = [one for one in stoppers if type(one) is type(stopper)]
            states = saved if isinstance(saved, list) else [saved]
            # Each save appends to the list of states of a callback class, so the latest states are at its end.
            if len(states) >= len(same):
                attributes = states[same.index(stopper) - len(same)].get("attributes", {})
                stopper.early_stopping_patience_counter = attributes.get("early_stopping_patience_counter", 0)

    def offer(self) -> Attached:
        state = self._trainer.state
        lacked = self.lacked_metric
        metric = state.best_metric if lacked is None else lacked
        value = {
            "of": self._args.metric_for_best_model,
            "data": self._data,
            "metric": None if metric is None else float(metric),
            "step": int(found[0]) if (found := re.search(r"\d+$", str(state.best_model_checkpoint))) else 0,
            "patience": [one.early_stopping_patience_counter for one in self._stoppers()],
            "evaluated_at": self.evaluated_at,
        }
        sends = self._args.load_best_model_at_end and lacked is None
        return Attached(value, _files_in(state.best_model_checkpoint) if sends else {})

    def take(self, offered: Attached) -> None:
        """Adopts the run's best metric and early-stopping counters from another peer's offer.

        If this peer needs the run's best weights and cannot get them, it keeps its own best model and counters."""
        value = offered.value
        if value.get("of") != self._args.metric_for_best_model or not validate_alike(self._data, value["data"]):
            return
        self.evaluated_at = value["evaluated_at"]
        self.is_of_run = True
        if self._is_better(value["metric"]):
            if self._args.load_best_model_at_end and not self._take_weights(offered):
                self.lacking["metric"] = value["metric"]
                return
            self._trainer.state.best_metric = value["metric"]
        for stopper, patience in zip(self._stoppers(), value["patience"], strict=False):
            stopper.early_stopping_patience_counter = patience

    def _take_weights(self, offered: Attached) -> bool:
        """Makes the offered weights the Trainer's best checkpoint, and returns whether that was possible.

        Only a machine's first process is sure to see `output_dir`, so with several processes the result must not depend on the
        files there."""
        root = pathlib.Path(self._args.output_dir)
        value, files = offered
        folder = root / (f"_best-of-run-{int(value['step'])}" if files else f"checkpoint-{int(value['step'])}")
        if not self._can_load or not (files or (self._args.world_size == 1 and _has_metric(folder, value["metric"]))):
            return False
        for name, content in files.items() if self._args.should_save else ():
            _write(folder, name, content)
        self._trainer.state.best_model_checkpoint = str(folder)
        self._trainer.state.best_global_step = None
        return True
