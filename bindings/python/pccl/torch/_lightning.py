"""The callback for the Trainer of Lightning. A newcomer's counters are set as a checkpoint at the run's step would set them."""

from __future__ import annotations

import importlib
import importlib.util
import math
import warnings
from typing import Any

from . import _entry, _schedule, _state_bytes
from ._callbacks import Callback

# Imported by name, because a type checker needs minutes to read Lightning.
_lightning: Any = importlib.import_module("lightning.pytorch" if importlib.util.find_spec("lightning") else "pytorch_lightning")


def _set(tracker: Any, value: int) -> None:
    for field in vars(tracker):
        setattr(tracker, field, value)


def _optimizer_steps(trainer: Any) -> int:
    """The number that one training step adds to `global_step`."""
    return 1 if trainer.lightning_module.automatic_optimization else max(1, len(trainer.optimizers))


class LightningCallback(Callback, _lightning.Callback):  # type: ignore[misc]
    """Makes a `lightning.Trainer` a peer of a run. docs/training/frameworks.md describes what it does.

    Args:
        method: The class of a training method, such as `DiLoCo`. Default: DiLoCo with `outer_optimizer="auto"`.
        settings: Those of `Participant` and of the method, such as `master` and `sync_every`.

    Example:
        trainer = lightning.Trainer(..., callbacks=[pccl.torch.LightningCallback(sync_every=100)])
    """

    def __init__(self, method: Any = None, **settings: Any) -> None:
        super().__init__(method, **settings)
        self._loaded: list[dict[str, Any]] = []
        self._global_step = 0
        self._has_skipped = False
        self._least: tuple[Any, Any] | None = None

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

    def on_train_start(self, trainer: Any, pl_module: Any) -> None:
        loop, per_step = trainer.fit_loop, _optimizer_steps(trainer)
        total = trainer.estimated_stepping_batches
        if total == trainer.max_steps:
            total = math.ceil(total / per_step)
        self.participant = peer = self.make_participant(
            pl_module,
            optimizer=trainer.optimizers,
            loader=list(loop._combined_loader.flattened),
            total_steps=total if 0 <= total < math.inf else None,
        )
        loaded, self._loaded = self._loaded, []
        if loaded:
            peer.load_state_dict(loaded[trainer.global_rank % len(loaded)])
        step = trainer.global_step // per_step
        peer.join(step, batches_per_step=trainer.accumulate_grad_batches)
        self._has_skipped = False
        batch = loop.epoch_loop.batch_progress.current.ready if loop.restarting else 0
        # At max_steps, Lightning counts the epoch as ended although it will continue after its last batch.
        has_ended = loop.restarted_on_epoch_end or loop.resumed_on_epoch_end
        is_cut = loaded and has_ended and 0 < batch < trainer.num_training_batches
        if peer.steps != step or is_cut:
            batch = self._move_to(trainer, peer.steps)
        self._global_step = trainer.global_step
        # Lightning has made its iterator already, and would repeat the first batches of an epoch that it resumes.
        warnings.filterwarnings("ignore", "You're resuming from a checkpoint that ended before the epoch ended")
        epoch, batch = loop.epoch_progress.current.processed, batch if batch < trainer.num_training_batches else 0
        peer.begin_epoch(epoch, batch, lambda: iter(loop._data_fetcher))
        if peer.done and peer.steps != step:  # the run has ended as this peer joined
            self._stop(trainer)

    def on_train_batch_end(self, trainer: Any, pl_module: Any, outputs: Any, *_: Any) -> None:
        peer = self.participant
        if peer is None or not peer.in_run or trainer.global_step == self._global_step:  # gradients can be accumulated
            return
        loss = outputs.get("loss") if isinstance(outputs, dict) else outputs
        expected = peer.steps + 1
        peer.step(None if loss is None else lambda: loss * trainer.accumulate_grad_batches)
        if peer.steps != expected:
            self._skip_steps(trainer, peer.steps - expected)
            self._has_skipped = True
        self._global_step = trainer.global_step
        # The last validation and the last checkpoint follow, and must have the final model.
        is_last_epoch = trainer.current_epoch + 1 == trainer.max_epochs
        if 0 <= trainer.max_steps <= trainer.global_step or is_last_epoch and trainer.is_last_batch:
            peer.finish(keep_state=bool(trainer.checkpoint_callbacks))
        elif not peer.in_run or peer.done and self._has_skipped:
            self._stop(trainer)
        metrics = {name: float(value) for name, value in peer.metrics().items()}
        pl_module.log_dict(metrics, on_step=True, on_epoch=False, logger=bool(trainer.loggers), batch_size=1)

    def on_train_end(self, trainer: Any, pl_module: Any) -> None:
        if self.participant is not None:
            self.participant.finish()

    def on_exception(self, trainer: Any, pl_module: Any, exception: BaseException) -> None:
        if self.participant is not None:
            self.participant.leave()

    def teardown(self, trainer: Any, pl_module: Any, stage: str) -> None:
        self._loaded = []  # `validate` and `test` load checkpoints too
        if self._least is not None:
            (trainer.fit_loop.min_epochs, trainer.fit_loop.epoch_loop.min_steps), self._least = self._least, None

    def _stop(self, trainer: Any) -> None:
        assert self.participant is not None
        self.participant.finish(keep_state=bool(trainer.checkpoint_callbacks))
        loop = trainer.fit_loop
        self._least = loop.min_epochs, loop.epoch_loop.min_steps
        loop.min_epochs = loop.epoch_loop.min_steps = None
        trainer.should_stop = True

    def _move_to(self, trainer: Any, step: int) -> int:
        """Returns the number of batches that the epoch has had at this step."""
        loop, per_batch = trainer.fit_loop, trainer.accumulate_grad_batches
        self._skip_steps(trainer, step - trainer.global_step // _optimizer_steps(trainer))
        batches = trainer.num_training_batches
        epoch, in_epoch = (0, step) if batches == math.inf else divmod(step, math.ceil(batches / per_batch))
        for config in trainer.lr_scheduler_configs:
            if config.interval == "epoch":
                _schedule.advance(config.scheduler, epoch // config.frequency - trainer.current_epoch // config.frequency)
        for tracker in (loop.epoch_progress.total, loop.epoch_progress.current):
            _set(tracker, epoch)
        progress = loop.epoch_loop.batch_progress
        _set(progress.total, (epoch and epoch * batches) + in_epoch * per_batch)
        _set(progress.current, in_epoch * per_batch)
        progress.is_last_batch = False
        loop.reset_restart_stage()
        loop.epoch_loop._restarting = in_epoch > 0  # only a loop that restarts keeps its place in the epoch
        loop.epoch_loop.update_restart_stage()
        return int(in_epoch * per_batch)

    @staticmethod
    def _skip_steps(trainer: Any, steps: int) -> None:
        loop = trainer.fit_loop.epoch_loop
        before = trainer.global_step // _optimizer_steps(trainer)
        for config in trainer.lr_scheduler_configs:
            if config.interval == "step":
                _schedule.advance(config.scheduler, (before + steps) // config.frequency - before // config.frequency)
        if trainer.lightning_module.automatic_optimization:
            progress = loop.automatic_optimization.optim_progress.optimizer.step
        else:
            progress = loop.manual_optimization.optim_step_progress
        _set(progress.total, trainer.global_step + steps * _optimizer_steps(trainer))
        loop._batches_that_stepped += steps
