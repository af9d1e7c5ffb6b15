"""Lists all functions of Lightning that the callback replaces."""

from __future__ import annotations

import functools
from typing import Any

from .._patches import Patch, Table
from . import _private as private

_EPOCH = "fit_loop.epoch_loop"
_STEP = "fit_loop.epoch_loop.automatic_optimization"
_CHECK_STOP = "_run_early_stopping_check"
_SAVE_BEST = "_save_topk_checkpoint"
_SAVE_LAST = "_save_last_checkpoint"


def _callbacks(kind: str, name: str, trainer: Any) -> list[Any]:
    return [one for one in trainer.callbacks if kind in private.kinds_of(one) or hasattr(one, name)]


def _of_callbacks(kind: str, name: str, wrapper: str) -> Patch:
    return Patch("checkpoints and stops", kind, name, wrapper, find=functools.partial(_callbacks, kind, name))


PATCHES = Table(
    "Lightning",
    private.version,
    [
        # Lightning calls this method when it has new data loaders, before it makes their iterators.
        Patch("the training loop", "fit_loop", "_load_combined_loader_states", "_on_new_loaders"),
        # `on_run_end` calls `on_train_end` of all callbacks, which can replace the model, so the peer finishes its run first.
        Patch("the training loop", "fit_loop", "on_run_end", "_before_end"),
        Patch("checkpoints and stops", "", "save_checkpoint", "_save_checkpoint"),
        Patch("checkpoints and stops", f"{_EPOCH}.val_loop", "run", "_validate"),
        _of_callbacks("EarlyStopping", _CHECK_STOP, "_watch_stop"),
        # These two methods write a checkpoint and remove older ones, which a peer with an outdated model must not do.
        _of_callbacks("ModelCheckpoint", _SAVE_BEST, "_save_unless_behind"),
        _of_callbacks("ModelCheckpoint", _SAVE_LAST, "_save_unless_behind"),
        _of_callbacks("ModelCheckpoint", "_remove_checkpoint", "_remove_if_present"),
        Patch("hooks of steps", _EPOCH, "advance", "run_batch"),
        Patch("hooks of steps", _STEP, "run", "optimize"),
        Patch("hooks of steps", f"{_EPOCH}.manual_optimization", "run", "optimize"),
        Patch("share_epochs", _EPOCH, "run", "run_epoch"),
        Patch("share_epochs", _EPOCH, "update_lr_schedulers", "update_schedulers"),
        Patch("share_epochs", _EPOCH, "_should_check_val_fx", "should_validate"),
        Patch("share_epochs", _EPOCH, "_build_kwargs", "with_own_index"),
        Patch("divided accumulation", _STEP, "_optimizer_step", "optimizer_step"),
        Patch("divided accumulation", _STEP, "_on_before_zero_grad", "before_zero_grad"),
        Patch("divided accumulation", "precision_plugin", "clip_grad_by_norm", "clip_norm"),
        Patch("divided accumulation", "precision_plugin", "clip_grad_by_value", "clip_value"),
        Patch("autosave", "_checkpoint_connector", "_restore_modules_and_callbacks", "_restore"),
        Patch("autosave", "_checkpoint_connector", "restore_training_state", "_restore_training"),
        Patch("autosave", "fit_loop", "run", "_run_unless_final"),
        Patch("autosave", "fit_loop", "on_advance_end", "_end_epoch"),
        # Lightning's SIGTERM handler would end the program without a save. The connector still calls the program's own handler.
        Patch("save after SIGTERM", "_signal_connector", "_sigterm_notifier_fn", "_on_sigterm"),
    ],
)
