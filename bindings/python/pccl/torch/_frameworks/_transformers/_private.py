"""Wraps the private names of Transformers that the callback uses. A new release can change them, so `check` looks for them."""

from __future__ import annotations

import importlib
import warnings
from collections.abc import Callable
from typing import Any

from ..._base import _versions
from ..._base._introspection import RunningMethod
from ..._base._launcher import of_sharing, refusal
from ._patches import AFTER_STEP, PATCHES

_transformers: Any = importlib.import_module("transformers")
_CHECKPOINT = "resume_from_checkpoint"
"""The name of the local variable in the Trainer's training loop that holds the checkpoint to resume from."""
_EPOCH = "epoch"
"""The name of the local variable in the Trainer's training loop that holds the present epoch."""
_LAST_LOGGED = "_globalstep_last_logged"
"""The name of the Trainer's attribute for the step of its last log entry."""
_FIRST_STEP = "_initial_global_step"
"""The name of the Trainer's attribute for the step at which this training began. Transformers 5.17 lacks it."""
_LOSS = "_tr_loss"
"""The name of the Trainer's attribute for the sum of the losses since its last log entry. A subclass can lack it."""


def training_frame() -> RunningMethod | None:
    """Returns the call of the training loop of the innermost Trainer on this thread, or None.

    That is not always the Trainer's innermost call, because SetFit calls callbacks through a further method."""
    return RunningMethod.find(_transformers.Trainer, _CHECKPOINT)


def check_release() -> None:
    """Raises RuntimeError if the installed `Trainer` lacks methods that the callback cannot work without, and names them all."""
    needed = (row for row in PATCHES.rows if not row.owner)
    if missing := list(dict.fromkeys(str(row) for row in needed if not hasattr(_transformers.Trainer, row.name))):
        effect = "The callback cannot follow the training loop"
        raise RuntimeError(_versions.lacks("Transformers", _transformers.__version__, missing, effect))


def check(frame: RunningMethod | None, resumes: bool) -> None:
    """Warns if the Trainer lacks a private name that the callback uses.

    This is no error, because a subclass with a loop of its own can train without those names."""
    if frame is None:
        missing = ["a Trainer that calls the callback"]
    else:
        missing = [f"the variable '{name}' of {frame.name}" for name in (_CHECKPOINT, _EPOCH) if name not in frame.variables]
        missing += [f"Trainer.{name}" for name in [_LAST_LOGGED] if not hasattr(frame.owner, name)]
    if missing:
        if resumes and (frame is None or not checkpoint_of(frame)):
            effect = "The callback cannot find the checkpoint of this resumed run"
            raise refusal(RuntimeError(_versions.lacks("Transformers", _transformers.__version__, missing, effect)))
        effect = "The callback follows only the steps of this loop, and not its checkpoints, logs and best model"
        warnings.warn(_versions.lacks("Transformers", _transformers.__version__, missing, effect), RuntimeWarning, stacklevel=3)


def checkpoint_of(frame: RunningMethod) -> Any:
    return frame.value_of(_CHECKPOINT)


def present_epoch() -> int | None:
    return None if (frame := training_frame()) is None else frame.value_of(_EPOCH)


def loss_of(trainer: Any) -> Callable[[], Any] | None:
    """Returns a function that computes the mean loss since the Trainer's last log entry, or None if the Trainer lacks that
    sum."""
    if not hasattr(trainer, _LOSS) or not hasattr(trainer, _LAST_LOGGED):
        return None
    return lambda: getattr(trainer, _LOSS) / max(1, trainer.state.global_step - getattr(trainer, _LAST_LOGGED))


def skip_steps(trainer: Any, steps: int) -> None:
    """Keeps skipped steps out of the Trainer's mean losses.

    The Trainer divides its sums of losses by the steps since its last log entry and since its start, so both marks move forward
    by `steps`."""
    for mark in (_LAST_LOGGED, _FIRST_STEP):
        if steps and hasattr(trainer, mark):
            setattr(trainer, mark, getattr(trainer, mark) + steps)


def divides_by_all_steps(trainer: Any) -> bool:
    """Returns whether the Trainer divides its final loss by `global_step`, skipped steps included, as Transformers 5.17 does."""
    return not hasattr(trainer, _FIRST_STEP)


def check_sharing(trainer: Any) -> None:
    if missing := PATCHES.missing("share_epochs", trainer):
        effect = "The callback needs that for share_epochs; without it, set max_steps"
        raise of_sharing(RuntimeError(_versions.lacks("Transformers", _transformers.__version__, [str(missing[0])], effect)))


def generates_for_steps(trainer: Any) -> bool:
    """Returns whether the trainer generates completions for several batches at once, as TRL's GRPO and distillation trainers do.

    Their samplers repeat each prompt for a fixed number of batches."""
    return hasattr(trainer.args, "steps_per_generation") or hasattr(trainer, "_buffered_inputs")


def end_empty_epoch(trainer: Any, named: dict[str, Any]) -> None:
    """Runs the Trainer's end of an epoch (callbacks, log, evaluation, save) when this peer has no batch left in it.

    The Trainer's own `_run_epoch` would take an epoch without a batch for the end of the data."""
    trainer.control = trainer.callback_handler.on_epoch_end(trainer.args, trainer.state, trainer.control)
    _follow_control(trainer, named)


def evaluate_now(trainer: Any, named: dict[str, Any]) -> None:
    """Makes the Trainer evaluate now, as it would after a step. `named` has the arguments of the Trainer's `_run_epoch`."""
    trainer.control.should_evaluate = True
    trainer.control.should_save = trainer.args.load_best_model_at_end
    _follow_control(trainer, named)


def _follow_control(trainer: Any, named: dict[str, Any]) -> None:
    arguments = (named[name] for name in ("model", "trial", "epoch", "ignore_keys_for_eval", "start_time"))
    getattr(trainer, AFTER_STEP)(getattr(trainer, _LOSS), None, *arguments)
