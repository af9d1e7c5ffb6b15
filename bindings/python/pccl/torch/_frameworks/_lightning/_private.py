"""Wraps the private names of Lightning that the callback uses. A new release can change them, so `check` looks for them."""

from __future__ import annotations

import importlib
import operator
import os
import sys
from contextlib import AbstractContextManager
from typing import Any

from ..._base import _versions
from ..._base._torch_private import tree_unflatten
from .._patches import replaced
from ._position import Progress

_OF_LOOP = (
    "_combined_loader",
    "_data_fetcher",
    "epoch_progress.current.processed",
    "reset_restart_stage",
    "epoch_loop._restarting",
    "epoch_loop.update_restart_stage",
    "epoch_loop.update_lr_schedulers",
    "epoch_loop._batches_that_stepped",
    "epoch_loop.batch_progress.is_last_batch",
    "epoch_loop.automatic_optimization.optim_progress.optimizer.step.total",
    "epoch_loop.manual_optimization.optim_step_progress.total",
)


def version() -> str:
    """Returns the versions of the packages of Lightning that the program has imported, for messages."""
    imported = (sys.modules[name] for name in ("lightning.pytorch", "pytorch_lightning") if name in sys.modules)
    return " or ".join(dict.fromkeys(package.__version__ for package in imported))


def check(trainer: Any) -> None:
    missing = []
    for name in _OF_LOOP:
        try:
            operator.attrgetter(name)(trainer.fit_loop)
        except AttributeError:
            missing.append(f"Trainer.fit_loop.{name}")
    if missing:
        raise RuntimeError(_versions.lacks("Lightning", version(), missing, "The callback cannot follow the training loop"))


def _is_built_in(kind: type) -> bool:
    return kind.__module__.startswith(("lightning.", "pytorch_lightning."))


def overrides(owner: Any, hook: str) -> bool:
    """Returns whether a hook of a callback or module comes from the program, and not from Lightning."""
    return hook in vars(owner) or any(hook in vars(kind) and not _is_built_in(kind) for kind in type(owner).__mro__)


def allowing_logs(module: Any, hook: str) -> AbstractContextManager[None]:
    """Lets `module.log` work in the block as it does in this hook."""
    return replaced(module, "_current_fx_name", hook)


def kinds_of(callback: Any) -> set[str]:
    """Returns the names of the Lightning classes from which `callback` derives."""
    return {kind.__name__ for kind in type(callback).__mro__ if _is_built_in(kind)}


def without_training_state(trainer: Any) -> dict[str, Any]:
    """Returns a checkpoint without the training state, which is enough for `load_from_checkpoint`."""
    return dict(trainer._checkpoint_connector.dump_checkpoint(weights_only=True))


def loaders_of(trainer: Any) -> list[Any]:
    return list(trainer.fit_loop._combined_loader.flattened)


def ask_for_loaders(trainer: Any) -> Any:
    return trainer.fit_loop._data_source.dataloader()


def optimizers_in(trainer: Any, configured: Any) -> list[Any]:
    """Returns the optimizers in `configured`, a result of `configure_optimizers` in any of its forms."""
    package = type(trainer.fit_loop).__module__.partition(".loops")[0]
    return list(importlib.import_module(f"{package}.core.optimizer")._configure_optimizers(configured)[0])


def validation_loaders_of(trainer: Any) -> list[Any]:
    """Returns the validation loaders, or an empty list if Lightning has not made them yet."""
    return list(getattr(trainer.fit_loop.epoch_loop.val_loop._combined_loader, "flattened", ()))


def make_iterators(trainer: Any) -> None:
    iter(trainer.fit_loop._data_fetcher)


def progress_of(trainer: Any) -> Progress:
    loop = trainer.fit_loop
    epochs = loop.epoch_progress
    batches = loop.epoch_loop.batch_progress
    return Progress(
        epochs_completed=trainer.current_epoch,
        epochs_processed=epochs.current.processed,
        open_epochs=epochs.total.started - epochs.total.processed,
        batches_ready=batches.current.ready,
        batches_processed=batches.current.processed,
        is_last_batch=bool(batches.is_last_batch),
        restarting=bool(loop.restarting),
    )


def rewind(trainer: Any, batches: int) -> None:
    progress = trainer.fit_loop.epoch_loop.batch_progress
    _add_batches(progress, -batches)
    progress.is_last_batch = False


def _add_batches(progress: Any, batches: int) -> None:
    for tracker in (progress.total, progress.current):
        for field, value in vars(tracker).items():
            setattr(tracker, field, value + batches)


def adds_epoch(callback: Any) -> bool:
    """Returns whether `callback` is a StochasticWeightAveraging that adds an epoch to update the batch norm statistics."""
    return bool(getattr(callback, "_model_contains_batch_norm", False))


def average_of(callback: Any) -> Any:
    return getattr(callback, "_average_model", None)


def set_tracker(tracker: Any, value: int) -> None:
    for field in vars(tracker):
        setattr(tracker, field, value)


def step_tracker(trainer: Any) -> Any:
    """Returns the counters of optimizer steps. Their field `completed` is the trainer's `global_step`."""
    loop = trainer.fit_loop.epoch_loop
    if trainer.lightning_module.automatic_optimization:
        return loop.automatic_optimization.optim_progress.optimizer.step.total
    return loop.manual_optimization.optim_step_progress.total


def set_global_step(trainer: Any, step: int) -> None:
    set_tracker(step_tracker(trainer), step)


def skip_logged_steps(trainer: Any, steps: int) -> None:
    trainer.fit_loop.epoch_loop._batches_that_stepped += steps


def skip_batches(trainer: Any, batches: int, ends_pass: bool = False) -> None:
    """Adds `batches` to Lightning's batch counters at the end of a batch.

    If that ends the epoch, this also steps the per-epoch schedulers, because the loop has already passed that point without
    knowing of the end."""
    loop = trainer.fit_loop.epoch_loop
    progress = loop.batch_progress
    _add_batches(progress, batches)
    if ends_pass or progress.current.ready == trainer.num_training_batches:
        progress.is_last_batch = True
        loop.update_lr_schedulers("epoch", update_plateau_schedulers=False)


def skip_epochs(trainer: Any, epoch: int, batches: int) -> None:
    """Moves Lightning's counters over whole epochs with `batches`, within an epoch that continues as number `epoch`."""
    loop = trainer.fit_loop
    for tracker in (loop.epoch_progress.total, loop.epoch_progress.current):
        vars(tracker).update(ready=epoch + 1, started=epoch + 1, processed=epoch, completed=epoch)
    total = loop.epoch_loop.batch_progress.total
    vars(total).update({field: value + batches for field, value in vars(total).items()})


def save_skipped(trainer: Any, first_step: int) -> None:
    """Writes a checkpoint for each ModelCheckpoint whose interval fell on a skipped step, from `first_step` up to the present
    one."""
    for callback in trainer.checkpoint_callbacks:
        every = getattr(callback, "_every_n_train_steps", 0)
        step = trainer.global_step
        if every and step % every and step // every > (first_step - 1) // every:
            candidates = callback._monitor_candidates(trainer)
            callback._save_topk_checkpoint(trainer, candidates)
            callback._save_last_checkpoint(trainer, candidates)


def await_writes(trainer: Any) -> None:
    """Waits for the pending writes of an AsyncCheckpointIO, and raises their error if one has failed.

    The plugin has a single thread, so an empty job ends after all earlier writes."""
    plugin = getattr(trainer.strategy, "_checkpoint_io", None)
    if executor := getattr(plugin, "_executor", None):
        executor.submit(int).result()
        if error := getattr(plugin, "_error", None):
            raise error


def save_last(trainer: Any) -> str:
    """Writes a whole checkpoint, and returns its path. `ckpt_path="last"` finds it if a ModelCheckpoint has a fixed directory."""
    savers = [one for one in trainer.checkpoint_callbacks if hasattr(one, "save_last")]
    for saver in savers:
        if saver.save_last is True and not saver.save_weights_only:
            before = {name: vars(saver)[name] for name in ("_last_global_step_saved", "_last_checkpoint_saved")}
            saver._save_last_checkpoint(trainer, saver._monitor_candidates(trainer))
            # Restore the ModelCheckpoint's record of its last save, or it would skip a checkpoint due at this step or at the end.
            vars(saver).update(before)
            return str(saver.last_model_path)
    name = "last-whole.ckpt" if any(one.save_last for one in savers) else "last.ckpt"
    trainer.save_checkpoint(path := os.path.join(savers[0].dirpath if savers else trainer.default_root_dir, name))
    return path


def move_to(trainer: Any, epoch: int, batch: int, batches_in_all: int) -> None:
    loop = trainer.fit_loop
    for tracker in (loop.epoch_progress.total, loop.epoch_progress.current):
        set_tracker(tracker, epoch)
    progress = loop.epoch_loop.batch_progress
    set_tracker(progress.total, batches_in_all)
    set_tracker(progress.current, batch)
    progress.is_last_batch = False
    # Only a loop that is marked as restarting keeps its position in the epoch.
    loop.epoch_loop._restarting = batch > 0
    loop.reset_restart_stage()
    loop.epoch_loop.update_restart_stage()


def _skips_log(trainer: Any, steps: int) -> bool:
    every = trainer.log_every_n_steps
    return bool(every and trainer.fit_loop.epoch_loop._batches_that_stepped % every < steps)


def writes_log(trainer: Any, skipped_steps: int) -> bool:
    """Returns whether the loggers get a row for the present step, or for one of the steps that it has skipped."""
    return bool(trainer.loggers and (trainer._logger_connector.should_update_logs or _skips_log(trainer, skipped_steps)))


def log_skipped(trainer: Any, steps: int) -> None:
    """Writes the last row of the log that was due in the last `steps` steps, with the metrics of the present batch."""
    every = trainer.log_every_n_steps
    step = trainer.fit_loop.epoch_loop._batches_that_stepped
    if _skips_log(trainer, steps):
        connector = trainer._logger_connector
        metrics = {"epoch": trainer.current_epoch, **connector.metrics["log"]}
        connector.log_metrics(metrics, step=None if "step" in metrics else step - step % every - 1)


def _counted_batches(trainer: Any) -> int:
    progress = trainer.fit_loop.epoch_loop.batch_progress
    return int((progress.total if trainer.check_val_every_n_epoch is None else progress.current).ready)


def skips_validation(trainer: Any, batches: int, passed: int) -> bool:
    """Returns whether a validation falls on the present batch or on a batch that the count jumps over.

    The count jumps over the next `batches`, and has jumped over `passed` batches before the present one."""
    loop = trainer.fit_loop.epoch_loop
    every = trainer.val_check_batch
    ready = _counted_batches(trainer)
    span = batches + passed
    return isinstance(every, int) and span > 0 and (ready + batches) % every <= span and loop._should_check_val_epoch()


def validations_by_count(trainer: Any) -> int | None:
    """Returns how many validation intervals the batch count has completed.

    Returns None if a time interval or a stop decides when Lightning validates."""
    if trainer.should_stop or getattr(trainer, "_val_check_time_interval", None) is not None:
        return None
    return int(_counted_batches(trainer) // trainer.val_check_batch)


def pass_to_last_batch(trainer: Any) -> int:
    """Advances Lightning's batch count so that the next batch is the last one of its gradient accumulation.

    Returns the number of batches that the count has jumped over."""
    progress = trainer.fit_loop.epoch_loop.batch_progress
    size = trainer.accumulate_grad_batches
    ready = progress.current.ready
    _add_batches(progress, batches := max(0, int(min(size - ready % size, trainer.num_training_batches - ready)) - 1))
    return batches


def clips_as_pytorch(plugin: Any) -> bool:
    """Returns whether a precision plugin uses the `clip_grad_by_norm` of Lightning's base class."""
    owner = next(kind for kind in type(plugin).__mro__ if "clip_grad_by_norm" in vars(kind))
    return owner.__name__ == "Precision" and _is_built_in(owner)


def announce_epoch(trainer: Any) -> None:
    """Calls `on_train_epoch_start` of the module and of the program's own callbacks.

    Lightning's built-in callbacks are left out, because they expect exactly one start for each end of an epoch."""
    call = sys.modules[type(trainer._logger_connector).__module__.partition(".connectors.")[0] + ".call"]
    own = [one for one in trainer.callbacks if kinds_of(one) <= {"Callback", "LambdaCallback"}]
    with replaced(trainer, "callbacks", own):
        call._call_callback_hooks(trainer, "on_train_epoch_start")
    call._call_lightning_module_hook(trainer, "on_train_epoch_start")


def passes_iterator(trainer: Any) -> bool:
    return type(trainer.fit_loop._data_fetcher).__name__ == "_DataLoaderIterDataFetcher"


def drop_iterators(trainer: Any) -> None:
    """Discards the iterators of the training loaders, which ends their worker processes."""
    trainer.fit_loop._combined_loader._iterator.reset()


def as_combined(trainer: Any, batch: Any) -> Any:
    """Wraps `batch` in the structure in which the program has passed its only loader, such as a list or a dictionary."""
    return tree_unflatten([batch], trainer.fit_loop._combined_loader._spec)


def end_empty_epoch(trainer: Any, fetcher: Any) -> None:
    """Runs Lightning's end-of-batch logic, including a due validation, for an epoch that ends without a further batch."""
    skip_logged_steps(trainer, -1)
    trainer.fit_loop.epoch_loop.on_advance_end(fetcher)
