"""Lists all functions of Transformers and Accelerate that the callback replaces.

A subclass of the Trainer with its own loop can lack most of them."""

from __future__ import annotations

import importlib
from typing import Any

from .._patches import Patch, Table

RUN_EPOCH = "_run_epoch"
AFTER_STEP = "_maybe_log_save_evaluate"
SAVE = "_save_checkpoint"


def _signal_managers(trainer: Any) -> list[Any]:
    return [one.jit_manager for one in trainer.callback_handler.callbacks if getattr(one, "jit_manager", None)]


PATCHES = Table(
    "Transformers",
    lambda: importlib.import_module("transformers").__version__,
    [
        Patch("logs and checkpoints", "", "log", "_log"),
        Patch("logs and checkpoints", "", "evaluate", "_evaluate"),
        Patch("logs and checkpoints", "", "save_model", "_save_model"),
        Patch("logs and checkpoints", "", SAVE, "_save_checkpoint"),
        Patch("logs and checkpoints", "", "_load_best_model", "_load_best"),
        Patch("logs and checkpoints", "CheckpointManager", "execute_jit_checkpoint", "_on_signal", find=_signal_managers),
        Patch("hooks of steps", "callback_handler", "on_step_begin", "begin_step"),
        Patch("hooks of steps", "callback_handler", "on_step_end", "end_step"),
        Patch("share_epochs", "", RUN_EPOCH, "run_epoch"),
        Patch("share_epochs", "", "training_step", "training_step"),
        Patch("share_epochs", "accelerator", "clip_grad_norm_", "clip_norm"),
        Patch("share_epochs", "accelerator", "clip_grad_value_", "clip_value"),
        Patch("autosave", "", AFTER_STEP, "_save_after"),
        Patch("facts of a training", "", "create_optimizer", "note_optimizer"),
        Patch("resumption", "", "train", "resume"),
        Patch("resumption of a finished run", "", RUN_EPOCH, "skip_epoch"),
    ],
)
