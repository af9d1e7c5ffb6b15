"""The callback for the Trainer of Lightning. A newcomer's counters are set as a checkpoint at the run's step would set them."""

from __future__ import annotations

import functools
import importlib
import importlib.util
import math
import sys
import warnings
from typing import Any

from . import _entry, _schedule, _state_bytes, _versions
from ._callbacks import Callback
from ._data_order import DataOrder, restores_place
from ._participant import UNFREEZES

# Imported by name, because a type checker needs minutes to read Lightning.
# A Trainer before 2.6 refuses the callbacks of the other package, so the class derives from those that the program has imported.
_NAMES = [name for name in ("lightning.pytorch", "pytorch_lightning") if name in sys.modules]
_NAMES = _NAMES or ["lightning.pytorch" if importlib.util.find_spec("lightning") else "pytorch_lightning"]
_PACKAGES: list[Any] = [importlib.import_module(name) for name in _NAMES]
_Base: Any = type("Callback", tuple(package.Callback for package in _PACKAGES), {})
_HOOK = "_load_combined_loader_states"
"""Lightning calls this method of its loop when it has new loaders, and before it makes their iterators."""


def _set(tracker: Any, value: int) -> None:
    for field in vars(tracker):
        setattr(tracker, field, value)


def _optimizer_steps(trainer: Any) -> int:
    """The number that one training step adds to `global_step`."""
    return 1 if trainer.lightning_module.automatic_optimization else max(1, len(trainer.optimizers))


def _has_restart_stages(loop: Any) -> bool:
    """From Lightning 2.5 on, the loop knows at which point of an epoch its checkpoint was written."""
    return hasattr(loop, "reset_restart_stage")


def _counters(trainer: Any) -> dict[str, int]:
    progress = trainer.fit_loop.epoch_loop.batch_progress
    epoch, batch = (trainer.current_epoch + 1, 0) if progress.is_last_batch else (trainer.current_epoch, progress.current.ready)
    return {"global_step": trainer.global_step, "epoch": epoch, "batch": batch}


def _unfreezers(trainer: Any) -> list[Any]:
    kinds = tuple(package.callbacks.BaseFinetuning for package in _PACKAGES)
    return [callback for callback in trainer.callbacks if isinstance(callback, kinds)]


def _advance(trainer: Any, scheduler: Any, steps: int) -> None:
    _schedule.advance(scheduler, steps, lambda: trainer.lightning_module.lr_scheduler_step(scheduler, None))


def _is_last_epoch(trainer: Any) -> bool:
    """StochasticWeightAveraging adds an epoch in which the model has its average, which must get no outer step."""
    added = any(getattr(callback, "_model_contains_batch_norm", False) for callback in trainer.callbacks)
    return bool(trainer.current_epoch + 1 + added == trainer.max_epochs)


class LightningCallback(Callback, _Base):  # type: ignore[misc]
    """Makes a `lightning.Trainer` a peer of a run. docs/training/frameworks.md describes what it does.

    Args:
        method: The class of a training method, such as `DiLoCo`. Default: DiLoCo with `outer_optimizer="auto"`.
        settings: Those of `Participant` and of the method, such as `master` and `sync_every`.

    Example:
        trainer = lightning.Trainer(..., callbacks=[pccl.torch.LightningCallback(sync_every=100)])
    """

    def __init__(self, method: Any = None, **settings: Any) -> None:
        _versions.require("Lightning", max((package.__version__ for package in _PACKAGES), key=_versions.numbers_of))
        super().__init__(method, **settings)
        self._loaded: list[dict[str, Any]] = []
        self._global_step = 0
        self._has_skipped = False
        self._least: tuple[Any, Any] | None = None
        self._early_orders: list[DataOrder] = []

    @property
    def state_key(self) -> str:
        return "pccl"

    def state_dict(self) -> dict[str, Any]:
        """Lightning calls this in every process, and saves the result of the first one."""
        if self.participant is None:
            return {}
        own = self.participant.state_dict()
        return {"processes": [own] if _entry.processes() == 1 else _state_bytes.gather(own)}

    def load_state_dict(self, state_dict: dict[str, Any]) -> None:
        self._loaded = state_dict["processes"]

    def setup(self, trainer: Any, pl_module: Any, stage: str) -> None:
        loop = trainer.fit_loop
        if stage == "fit" and self.settings.get("vary_data", True) and hasattr(loop, _HOOK):
            self._remove_hook(trainer)
            setattr(loop, _HOOK, functools.partial(self._on_new_loaders, loop))

    def _on_new_loaders(self, loop: Any) -> None:
        loaders = list(loop._combined_loader.flattened)
        if self.participant is not None and self.participant.in_run:
            self.participant._arrange_data(loaders, self.participant.steps)
            orders = self.participant._orders
        else:  # these only note what is drawn, so that a first peer keeps the iterators that Lightning makes now
            orders = [DataOrder(loader, 0) for loader in loaders]
            self._early_orders += orders
        for order in orders:
            order.note_epoch(loop.epoch_progress.current.processed)
        getattr(type(loop), _HOOK)(loop)

    def _remove_hook(self, trainer: Any) -> None:
        vars(trainer.fit_loop).pop(_HOOK, None)
        while self._early_orders:
            self._early_orders.pop().close()

    def on_train_epoch_start(self, trainer: Any, pl_module: Any) -> None:
        for order in self.participant._orders if self.participant else []:
            order.note_epoch(trainer.fit_loop.epoch_progress.current.processed)

    def on_train_start(self, trainer: Any, pl_module: Any) -> None:
        loop, per_step = trainer.fit_loop, _optimizer_steps(trainer)
        total = trainer.estimated_stepping_batches
        if total == trainer.max_steps:
            total = math.ceil(total / per_step)
        token = UNFREEZES.set(bool(_unfreezers(trainer)))
        loaders = list(loop._combined_loader.flattened)
        try:
            self.participant = peer = self.make_participant(
                pl_module, optimizer=trainer.optimizers, loader=loaders, total_steps=total if 0 <= total < math.inf else None
            )
        finally:
            UNFREEZES.reset(token)
        peer._record.schedulers = lambda: [config.scheduler for config in trainer.lr_scheduler_configs]
        peer._record.counters = lambda: _counters(trainer)
        loaded, self._loaded = self._loaded, []
        if loaded:
            peer.load_state_dict(loaded[trainer.global_rank % len(loaded)])
        step = loaded[0]["steps"] if loaded else trainer.global_step // per_step
        peer.join(step, batches_per_step=trainer.accumulate_grad_batches)
        self._has_skipped = False
        batch = loop.epoch_loop.batch_progress.current.ready if loop.restarting else 0
        # At max_steps, Lightning counts the epoch as ended although it will continue after its last batch.
        has_ended = loop.epoch_progress.total.processed == loop.epoch_progress.total.started
        is_cut = loaded and has_ended and 0 < batch < trainer.num_training_batches
        repeats_batch = loaded and batch == trainer.num_training_batches and not _has_restart_stages(loop)
        if peer.steps != step or is_cut or repeats_batch:
            batch = self._move_to(trainer, step)
        self._global_step = trainer.global_step
        # Lightning has made its iterator already, and would repeat the first batches of an epoch that it resumes.
        epoch, batch = loop.epoch_progress.current.processed, batch if batch < trainer.num_training_batches else 0
        has_own_place = peer.steps == step and (loaded or not peer.stream) and all(map(restores_place, loaders))
        if peer._varies and (peer.stream or peer.steps) and not has_own_place:
            warnings.filterwarnings("ignore", "You're resuming from a checkpoint that ended before the epoch ended")
            peer.begin_epoch(epoch, batch, lambda: iter(loop._data_fetcher))
        elif loaded:
            peer.begin_epoch(epoch, batch, lambda: None)
        if self._is_over(trainer) and peer.steps != step:  # the run has ended as this peer joined
            self._stop(trainer)

    def on_before_optimizer_step(self, trainer: Any, pl_module: Any, optimizer: Any) -> None:
        if self.participant is not None and not self.participant.in_run:  # a later step must not change the run's final model
            optimizer.zero_grad()

    def on_train_batch_end(self, trainer: Any, pl_module: Any, outputs: Any, *_: Any) -> None:
        peer = self.participant
        if peer is None or not peer.in_run or trainer.global_step == self._global_step:  # gradients can be accumulated
            return
        loss = outputs.get("loss") if isinstance(outputs, dict) else outputs
        expected = peer.steps + 1
        peer.step(None if loss is None else lambda: loss * trainer.accumulate_grad_batches)
        if peer.steps != expected:
            self._skip_steps(trainer, expected, peer.steps)
            self._has_skipped = True
        self._global_step = trainer.global_step
        # The last validation and the last checkpoint follow, and must have the final model.
        if 0 <= trainer.max_steps <= trainer.global_step or _is_last_epoch(trainer) and trainer.is_last_batch:
            peer.finish(keep_state=bool(trainer.checkpoint_callbacks))
        elif not peer.in_run or self._is_over(trainer) and self._has_skipped:
            self._stop(trainer)
        metrics = {name: float(value) for name, value in peer.metrics().items()}
        pl_module.log_dict(metrics, on_step=True, on_epoch=False, logger=bool(trainer.loggers), batch_size=1)

    def on_train_end(self, trainer: Any, pl_module: Any) -> None:
        if self.participant is not None:
            self.participant.finish()

    def on_exception(self, trainer: Any, pl_module: Any, exception: BaseException) -> None:
        if self.participant is not None:
            self.participant.leave()
        self._remove_hook(trainer)

    def teardown(self, trainer: Any, pl_module: Any, stage: str) -> None:
        self._loaded = []  # `validate` and `test` load checkpoints too
        self._remove_hook(trainer)
        if self._least is not None:
            (trainer.fit_loop.min_epochs, trainer.fit_loop.epoch_loop.min_steps), self._least = self._least, None

    def _is_over(self, trainer: Any) -> bool:
        """With several optimizers, only Lightning's own count shows whether `max_steps` is reached."""
        assert self.participant is not None
        if _optimizer_steps(trainer) > 1 and trainer.estimated_stepping_batches == trainer.max_steps:
            return bool(0 <= trainer.max_steps <= trainer.global_step)
        return self.participant.done

    def _stop(self, trainer: Any) -> None:
        assert self.participant is not None
        self.participant.finish(keep_state=bool(trainer.checkpoint_callbacks))
        loop = trainer.fit_loop
        self._least = loop.min_epochs, loop.epoch_loop.min_steps
        loop.min_epochs = loop.epoch_loop.min_steps = None
        trainer.should_stop = True

    def _move_to(self, trainer: Any, own_step: int) -> int:
        """Moves the Trainer to the run's step. Returns the number of batches that the epoch has had there."""
        assert self.participant is not None
        loop, per_batch = trainer.fit_loop, trainer.accumulate_grad_batches
        step, scheduled_at, run = self.participant.steps, self.participant._scheduled_at, self.participant._record.run
        counters = run.get("counters") or {}
        batches = trainer.num_training_batches
        if batches == math.inf:
            epoch, in_epoch = (counters["epoch"], counters["batch"] // per_batch) if counters else (0, step)
            scheduled_epoch = trainer.current_epoch if scheduled_at == own_step else epoch
        else:
            epoch, in_epoch = divmod(step, per_epoch := math.ceil(batches / per_batch))
            scheduled_epoch = scheduled_at // per_epoch
        if step > own_step and _unfreezers(trainer):
            self._unfreeze_until(trainer, epoch)
        self._skip_steps(trainer, scheduled_at, step, counted_at=own_step)
        if counters and step != own_step:
            self._set_global_step(trainer, counters["global_step"] + (step - run["step"]) * _optimizer_steps(trainer))
        for config in trainer.lr_scheduler_configs:
            if config.interval == "epoch" and trainer.lightning_module.automatic_optimization:
                _advance(trainer, config.scheduler, epoch // config.frequency - scheduled_epoch // config.frequency)
        for tracker in (loop.epoch_progress.total, loop.epoch_progress.current):
            _set(tracker, epoch)
        progress = loop.epoch_loop.batch_progress
        _set(progress.total, step * per_batch if batches == math.inf else epoch * batches + in_epoch * per_batch)
        _set(progress.current, in_epoch * per_batch)
        progress.is_last_batch = False
        # Only a loop that restarts keeps its place in the epoch, and in Lightning 2.4 its iterators.
        loop.epoch_loop._restarting = in_epoch > 0 or not _has_restart_stages(loop)
        if _has_restart_stages(loop):
            loop.reset_restart_stage()
            loop.epoch_loop.update_restart_stage()
        return int(in_epoch * per_batch)

    def _unfreeze_until(self, trainer: Any, epoch: int) -> None:
        """Unfreezes what the epochs before `epoch` have unfrozen in the run. The new groups of parameters get the run's rates."""
        assert self.participant is not None
        progress = trainer.fit_loop.epoch_progress.current
        for missed in range(progress.started, epoch):
            _set(progress, missed)
            for callback in _unfreezers(trainer):
                callback.on_train_epoch_start(trainer, trainer.lightning_module)
        self.participant._record.adopt()

    def _skip_steps(self, trainer: Any, first: int, last: int, counted_at: int | None = None) -> None:
        """Moves the schedulers from step `first` to `last`, and the counters from `counted_at`, which is `first` by default."""
        assert self.participant is not None
        total, configs = self.participant.total_steps, trainer.lr_scheduler_configs
        end = last if total is None else min(last, max(total, first))  # a schedule can end there
        if trainer.lightning_module.automatic_optimization:
            for config in configs:
                if config.interval == "step":
                    _advance(trainer, config.scheduler, end // config.frequency - first // config.frequency)
        elif configs and end != first:
            warnings.warn(
                f"the schedulers are at step {first}, and the run is at step {last}: with manual optimization, only the module "
                "knows when they step. Compute the rate from global_step, or do not use quorum and round_s",
                stacklevel=2,
            )
        steps = last - (first if counted_at is None else counted_at)
        self._set_global_step(trainer, trainer.global_step + steps * _optimizer_steps(trainer))
        trainer.fit_loop.epoch_loop._batches_that_stepped += steps

    @staticmethod
    def _set_global_step(trainer: Any, step: int) -> None:
        loop = trainer.fit_loop.epoch_loop
        if trainer.lightning_module.automatic_optimization:
            _set(loop.automatic_optimization.optim_progress.optimizer.step.total, step)
        else:
            _set(loop.manual_optimization.optim_step_progress.total, step)
