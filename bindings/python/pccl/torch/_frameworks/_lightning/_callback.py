"""The callback for the Trainer of Lightning.

When a peer joins a run late, the callback sets Lightning's counters as if it had loaded a checkpoint of the run's step."""

from __future__ import annotations

import contextlib
import functools
import importlib
import importlib.util
import math
import sys
import time
from collections.abc import Callable
from dataclasses import replace
from fractions import Fraction
from typing import Any

from ...._closing import keywords_of
from ...._serving import _tell
from ..._base._launcher import lacks_best_model, refusal
from ..._base._termination import is_under_runner, leave_on_signal
from ..._checkpoint._autosaves._facts import of_optimizers
from ..._loop._data_order import DataOrder, is_plain, restores_place
from ..._loop._participant import Participant
from ..._loop._saves._framework_saves import warn_of_kept
from ..._model import _state_bytes
from ..._trainer import _entry
from ..._trainer._record import StopCause
from .._callback import Callback
from .._patches import Applied, replaced
from . import _autosave as saving
from . import _pickles as pickles
from . import _private as private
from ._averages import SharedAverages
from ._best import Best
from ._epochs import Feed, allows_sharing, shared_length, steps_until_end
from ._pace import UpdatePace
from ._patches import PATCHES
from ._position import Join
from ._replay import BatchHooks
from ._steps import Follower, accumulation, epochs_in, optimizer_steps, unfreezers

_METRICS_EVERY_S = 1.0

# Lightning is imported through `importlib`, because a type checker would need minutes to read it.
# Lightning has two package names, and a Trainer before 2.6 refuses callbacks of the other package. So the base class derives from
# the `Callback` of each package that the program has imported.
_NAMES = [name for name in ("lightning.pytorch", "pytorch_lightning") if name in sys.modules]
_NAMES = _NAMES or ["lightning.pytorch" if importlib.util.find_spec("lightning") else "pytorch_lightning"]
_PACKAGES: list[Any] = [importlib.import_module(name) for name in _NAMES]
_Base: Any = type("Callback", tuple(package.Callback for package in _PACKAGES), {})


def _total_steps(trainer: Any) -> int | None:
    total = trainer.estimated_stepping_batches
    varies = any(hasattr(one, "get_accumulate_grad_batches") for one in trainer.callbacks)
    if varies and trainer.max_epochs > 0 and trainer.num_training_batches != math.inf:
        total = sum(epochs_in(trainer).steps_of(epoch) for epoch in range(trainer.max_epochs))
        total = total if trainer.max_steps < 0 else min(total, trainer.max_steps)
    if total == trainer.max_steps and total >= 0:
        total = math.ceil(total / optimizer_steps(trainer))
    return total if 0 <= total < math.inf else None


def _is_last_epoch(trainer: Any) -> bool:
    """Returns whether the present epoch is the last one that trains.

    StochasticWeightAveraging can add an epoch in which the model holds the averaged weights. That one does not count, because no
    outer step may change those weights."""
    added = any(map(private.adds_epoch, trainer.callbacks))
    return bool(trainer.current_epoch + 1 + added == trainer.max_epochs)


def _is_out_of_time(trainer: Any) -> bool:
    """Returns whether the Trainer's `max_time` has passed. That limit stops only this machine, and not the whole run."""
    left_s = [one.time_remaining() for one in trainer.callbacks if hasattr(one, "time_remaining")]
    return any(one is not None and one <= 0 for one in left_s)


class LightningCallback(Callback, _Base):  # type: ignore[misc]
    """Makes a `lightning.Trainer` a peer of a run. docs/training/frameworks.md describes what it does.

    Args:
        method: The class of a training method. The default is `AutoDiLoCo`, or DiLoCo if you pass a setting of DiLoCo, such as
            `sync_every`.
        share_epochs: The peers divide the samples of `max_epochs`. With AutoDiLoCo, they do so by default where they can.
        scale_lr: With `share_epochs`, the run divides `accumulate_grad_batches`, and raises the learning rate for the rest.
        divide_accumulation: False keeps the Trainer's accumulation, so that `scale_lr` only raises the learning rate.
        autosave: The callback saves by the clock in `default_root_dir`, and `fit` resumes. It is the default with AutoDiLoCo.
        settings: The arguments of `Participant` and of the method, such as `master` and `sync_every`. The common ones are named
            parameters, so that LightningCLI accepts them under `init_args`; None stands for the default.

    Example:
        trainer = lightning.Trainer(..., callbacks=[pccl.torch.LightningCallback()])
    """

    _HOW_TO_SAVE = 'Pass autosave=True, or add ModelCheckpoint(directory, save_last=True) and pass ckpt_path="last" to fit'
    _is_autosaving = False

    _metrics_at = -math.inf
    """When the metrics were last logged. A pickled callback can lack it, or have the time of another machine."""

    def __init__(
        self,
        method: Any = None,
        *,
        share_epochs: bool | None = None,
        scale_lr: bool | None = None,
        divide_accumulation: bool | None = None,
        autosave: bool | None = None,
        master: str | None = None,
        sync_every: int | None = None,
        min_peers: int | None = None,
        outer_optimizer: Any = None,
        outer_lr: float | None = None,
        outer_momentum: float | None = None,
        quorum: int | None = None,
        grace_s: float | None = None,
        weighted: bool | None = None,
        rejoin_s: float | None = None,
        share_buffers: Any = None,
        share_frozen: bool | str | None = None,
        vary_data: bool | None = None,
        different_data: bool | None = None,
        warmup_steps: int | None = None,
        average_outside: bool | None = None,
        **settings: Any,
    ) -> None:
        named = {name: value for name, value in keywords_of(locals()).items() if name not in ("method", "settings")}
        # A configuration file gives the method's class by name.
        if isinstance(method, str):
            method = getattr(sys.modules["pccl.torch"], method.removeprefix("pccl.torch."), method)
        super().__init__(method, **{name: value for name, value in named.items() if value is not None} | settings)
        self._loaded: list[dict[str, Any]] = []
        """The state of each process's `Participant` from a loaded checkpoint. It is kept until the join."""
        self._missed_epochs: Fraction | None = None
        self._saved_pace: Fraction | None = None
        """The mean increase of Lightning's `global_step` per training step, as measured in the run of the loaded checkpoint."""
        self._finished_epochs = 0
        """The Trainer's `max_epochs` if the run has ended by that limit or by an operator's command, and not by reaching a known
        number of steps. Otherwise it is 0."""
        self._least: tuple[Any, Any] | None = None
        """The Trainer's `min_epochs` and `min_steps`, which `_stop` clears to end the training, until `fit` ends."""
        self._early_orders: list[DataOrder] = []
        self._patches = Applied()
        self._deferred_restore: Callable[[], None] | None = None
        self._run_follower: Follower | None = None
        self._run_best: Best | None = None
        self._averages: SharedAverages | None = None

    @property
    def state_key(self) -> str:
        return "pccl"

    def state_dict(self) -> dict[str, Any]:
        """Returns the PCCL state of all processes of this machine for a checkpoint.

        Lightning calls this in every process, but saves only the result of the first one, so the states are gathered."""
        if self.participant is None:
            return {}
        own = self.participant.state_dict()
        missed = self._run_follower.missed_epochs if self._run_follower else self._missed_epochs
        skipped = {} if missed is None else {"missed_epochs": str(missed)}
        finished = {"finished_epochs": self._finished_epochs} if self._finished_epochs else {}
        pace = self._run_follower.pace.per_step if self._run_follower else self._saved_pace
        paced = {} if pace is None else {"pace": str(pace)}
        return {"processes": [own] if _entry.processes() == 1 else _state_bytes.gather(own), **skipped, **finished, **paced}

    def load_state_dict(self, state_dict: dict[str, Any]) -> None:
        self._loaded = state_dict["processes"]
        self._missed_epochs = Fraction(state_dict["missed_epochs"]) if "missed_epochs" in state_dict else None
        self._saved_pace = Fraction(state_dict["pace"]) if "pace" in state_dict else None
        self._finished_epochs = state_dict.get("finished_epochs", 0)

    def setup(self, trainer: Any, pl_module: Any, stage: str) -> None:
        if stage == "fit":
            private.check(trainer)
            self._remove_hook(trainer)
            if self._saves is not None:
                self._saves.has_saved_last = False
            self._patches += PATCHES.apply("the training loop", trainer, self)
            if self._autosaves and is_under_runner():
                self._patches += PATCHES.apply("save after SIGTERM", trainer, self)
            if self._autosaves:
                self._autosave_folder = saving.open_autosave_folder(trainer, self.settings.get("name"))
                self._patches += PATCHES.apply("autosave", trainer, self)

    def _on_sigterm(self, trainer: Any, *_: Any) -> None:
        leave_on_signal()

    def _write_autosave(self, trainer: Any, folder: str) -> str:
        with replaced(self, "_is_autosaving", True):
            return saving.write(trainer, folder)

    def on_save_checkpoint(self, trainer: Any, pl_module: Any, checkpoint: dict[str, Any]) -> None:
        if self._is_autosaving:
            pickles.drop_unsafe_hyperparameters(checkpoint)

    def _restore(self, trainer: Any, load: Callable[..., None], *arguments: Any, **named: Any) -> None:
        assert self._autosave_folder is not None
        restore = functools.partial(saving.restore, trainer, self._autosave_folder, load, arguments, named)
        self._deferred_restore = functools.partial(restore, {}) if self._autosave_folder.needs_all_facts else None
        if self._deferred_restore is None:
            restore(saving.preview(trainer) if self._autosave_folder.has_candidate else {})

    def _restore_training(self, trainer: Any, restore: Callable[[], None]) -> None:
        """Wraps Lightning's restore of the training state, and records the settings of the optimizers, which exist by now.

        If the choice of an autosave had to wait for them, the module is loaded here too, as some strategies always do."""
        assert self._autosave_folder is not None
        self._autosave_folder.learn(of_optimizers(trainer.optimizers))
        deferred = self._deferred_restore
        self._deferred_restore = None
        if deferred:
            saving.learn_data(trainer, self._autosave_folder)
            deferred()
        restore()
        self._autosave_folder.has_loaded()

    def _run_unless_final(self, trainer: Any, run: Callable[[], None]) -> None:
        """Runs the fit loop and then saves the final autosave, unless the loaded autosave is already the final one.

        That save comes after `on_train_end`, so a restart repeats an export that has failed in that hook."""
        if not (self._autosave_folder and self._autosave_folder.is_final):
            run()
            self._save_if_due("final")

    def _validate(self, trainer: Any, validate: Callable[[], Any]) -> Any:
        # Synchronize with the run first: in a validation, other callbacks can swap the parameters for their own average.
        self._synchronize(trainer)
        self._take_averages()
        if self._saves is not None:
            self._saves.save_before_validation()
        return [] if self._has_saved_last else self._watch_stop(trainer, validate)

    def _end_epoch(self, trainer: Any, end: Callable[[], None]) -> None:
        """Runs Lightning's end of an epoch, unless the peer has left the run and made its last save.

        In that case the validation was skipped, and the hooks would look for its metrics."""
        if not self._has_saved_last:
            end()

    def _take_averages(self) -> None:
        if self._averages:
            self._averages.take()

    def _watch_stop(self, trainer: Any, evaluate: Callable[..., Any], *arguments: Any, **named: Any) -> Any:
        was_stopped = trainer.should_stop
        result = evaluate(*arguments, **named)
        if trainer.should_stop and not was_stopped:
            self._loop.report(StopCause.EARLY_STOP)
        return result

    def _save_checkpoint(self, trainer: Any, save: Callable[..., None], *arguments: Any, **named: Any) -> None:
        assert self._saves is not None
        filepath = str(arguments[0] if arguments else named["filepath"])
        if self._is_behind:
            system, path = importlib.import_module("fsspec.core").url_to_fs(filepath)
            return warn_of_kept(filepath) if system.exists(path) else save(*arguments, **named)
        is_model_only = any(arguments[1:2]) or bool(named.get("weights_only"))
        self._make_room(filepath, is_model_only)
        if is_model_only:
            return save(*arguments, **named)
        with self._saves.writing():
            save(*arguments, **named)
            if self._owes_save:
                private.await_writes(trainer)

    def _save_on_order(self, trainer: Any) -> None:
        if self._saves is not None and self._owes_save:
            with self._saves.optional():
                _tell(f"the checkpoint for the operator is {private.save_last(trainer)}. To resume, pass it as ckpt_path")

    def _save_unless_behind(self, trainer: Any, save: Callable[..., None], *arguments: Any, **named: Any) -> None:
        if not self._is_behind and not self._has_saved_last:
            save(*arguments, **named)

    def _remove_if_present(self, trainer: Any, remove: Callable[..., None], *arguments: Any) -> None:
        """Machines that share a directory can remove the same old checkpoint at the same moment."""
        with contextlib.suppress(FileNotFoundError):
            remove(*arguments)

    def _on_new_loaders(self, trainer: Any, load_states: Callable[[], None]) -> None:
        if self.participant is None or not self.participant.in_run:
            # The question about `max_steps` waits for the join, because Lightning's tuner sets that for its own trials.
            self._choose_sharing(private.loaders_of(trainer), self._can_count_passes(), allows_sharing(trainer))
        loaders = [] if self._shares_epochs else private.loaders_of(trainer)
        orders = []
        if self.participant is not None and self.participant.in_run:
            self._loop_parts.data.arrange(loaders, self.participant.steps)
            orders = self._loop_parts.data.orders
        elif self.settings.get("vary_data", True) or all(map(is_plain, loaders)):
            # These orders only record what the loaders draw, so that a run's first peer can keep the iterators that Lightning
            # makes now.
            orders = [DataOrder(loader, 0) for loader in loaders]
            self._early_orders += orders
        for order in orders:
            order.note_epoch(trainer.fit_loop.epoch_progress.current.processed)
        load_states()

    def _can_count_passes(self) -> bool:
        """Returns whether the run can end the passes over a stream. A run that has begun without that goes on without it."""
        return bool(self.settings.get("vary_data", True)) and all("epochs" in state for state in self._loaded)

    def _remove_hook(self, trainer: Any) -> None:
        self._patches.undo()
        if self._run_follower:
            self._missed_epochs = self._run_follower.missed_epochs
            self._saved_pace = self._run_follower.pace.per_step
        if self._averages:
            self._averages.close()
        self._run_follower = None
        self._run_best = None
        self._averages = None
        while self._early_orders:
            self._early_orders.pop().close()
        if self._saves is not None:
            self._saves.close()

    def _before_end(self, trainer: Any, end: Callable[[], None]) -> None:
        self._finish(trainer)
        if self._run_best and (lack := self._run_best.lack()):
            # This can be the only peer that has the last model.
            self._save_if_due("final")
            raise lacks_best_model(lack)
        end()

    def _finish(self, trainer: Any) -> None:
        if self.participant is None:
            return
        # Lightning usually raises an exception after SIGTERM, and then does not get here.
        if trainer.received_sigterm:
            self._loop.report(StopCause.SIGNAL)
        # The loop has run all its epochs, so the run ends here even if more steps were estimated.
        elif not trainer.should_stop:
            self._loop.report(StopCause.EARLY_STOP)
        elif self._loop.life.stop_cause is StopCause.HALT and _is_out_of_time(trainer):
            self._loop.report(None)
        self.participant.finish()
        self._take_averages()
        self._save_on_order(trainer)
        self._end_if_left()

    def on_train_epoch_start(self, trainer: Any, pl_module: Any) -> None:
        if self.participant is not None:
            self._loop_parts.data.note_epoch(trainer.fit_loop.epoch_progress.current.processed)

    def on_train_start(self, trainer: Any, pl_module: Any) -> None:
        join = self._join(trainer, pl_module)
        assert self._run_follower is not None
        if self._loop_parts.traits.skips_in_epochs:
            self._run_follower.hooks = BatchHooks(trainer, self, join.run_step, self._replayer)
        if self._is_behind or self._run_follower.begin(join, bool(self._finished_epochs)):
            self._stop(trainer)

    def _join(self, trainer: Any, pl_module: Any) -> Join:
        self._join_stage = "checking"
        if any("ModelPruning" in private.kinds_of(one) for one in trainer.callbacks):
            cause = "a run cannot follow ModelPruning, which replaces parameters in the training. Prune before or after `fit`"
            raise refusal(ValueError(cause))
        has_end = _total_steps(trainer) is not None or self._can_count_passes()
        self._choose_sharing(private.loaders_of(trainer), has_end, allows_sharing(trainer))
        per_step = optimizer_steps(trainer)
        total = _total_steps(trainer)
        pace = UpdatePace(self._saved_pace if self._loaded and self._saved_pace else Fraction(per_step))
        if self._shares_epochs and self._loaded and total and 0 <= trainer.max_steps and pace.per_step != per_step:
            total = steps_until_end(trainer, pace, self._loaded[0]["steps"], trainer.global_step)
        if self._loaded and 0 < trainer.max_epochs <= self._finished_epochs:
            total = self._loaded[0]["steps"]
        else:
            # A higher `max_epochs` continues a run that an operator has finished, so the mark of that finish is removed.
            for state in self._loaded if self._finished_epochs else ():
                state.get("run", {}).pop("finished_for", None)
            self._finished_epochs = 0
        self._framework = replace(self._framework, unfreezes=bool(unfreezers(trainer)))
        loaders = private.loaders_of(trainer)
        if self._autosave_folder:
            pickles.check(trainer, self)
            self._autosave_folder.learn(saving.facts_of_data(loaders))
        length = shared_length(trainer, total) if self._shares_epochs else {"total_steps": total}
        peer = self.make_participant(pl_module, optimizer=trainer.optimizers, loader=loaders, **length)
        self.participant = peer
        parts = self._loop_parts
        if parts.shared and parts.shared.has_passes and not self._loaded and 0 < trainer.current_epoch < trainer.max_epochs:
            cause = "the checkpoint is from a later pass over a stream, and has no state of PCCL that says where the passes began"
            raise refusal(ValueError(f"{cause}. Load only its model, or set max_steps and max_epochs=-1"))
        self._run_best = None if self.settings.get("different_data") else Best(trainer, self._is_sharded) or None
        facts = trainer, peer, self._loop, parts, self._missed_epochs, pace
        self._run_follower = Feed(*facts, lambda: self._finish_if_over(trainer)) if parts.shared else Follower(*facts)
        self._loop.use_framework(self._run_follower.stepping(self._run_best))
        self._patches += PATCHES.apply("checkpoints and stops", trainer, self)
        self._patches += self._run_follower.patch()
        loaded = self._loaded
        self._loaded = []
        if loaded:
            self._load_state(loaded[trainer.global_rank % len(loaded)])
        step = loaded[0]["steps"] if loaded else trainer.global_step // per_step
        method = self._trainer_of_method
        self._averages = SharedAverages(trainer, method._calls, method._calls.carry, method._program, method._buffers)
        self._join_run(step, trainer.accumulate_grad_batches, functools.partial(self._write_autosave, trainer))
        if self._early_orders:
            self._loop_parts.data.need_orders()
        member = self._loop.joined.received.get("counters", {})
        pace.per_step = Fraction(member.get("pace", pace.per_step)) if peer.steps != step else pace.per_step
        if pl_module.automatic_optimization or trainer.global_step or member.get("global_step"):
            pace.inherit(max(1, peer.steps))
        return Join(
            own_step=step,
            run_step=peer.steps,
            scheduled_at=self._loop.joined.scheduled_at,
            has_state=bool(loaded),
            member_batch=member.get("place"),
            has_uneven_epochs=member.get("is_uneven", False),
            shard_index=peer.stream,
            varies_data=self._loop_parts.data.varies,
            stateful_loaders=tuple(map(restores_place, loaders)),
        )

    def on_train_batch_start(self, trainer: Any, pl_module: Any, *_: Any) -> None:
        self._take_averages()
        if self._run_follower and self._run_follower.hooks:
            self._run_follower.hooks.start()
        # A GradientAccumulationScheduler sets this value at the start of an epoch, which a peer that joins late can have missed.
        trainer.accumulate_grad_batches = accumulation(trainer, trainer.current_epoch)

    def on_before_optimizer_step(self, trainer: Any, pl_module: Any, optimizer: Any) -> None:
        self._begin_update()
        # After the peer's run has ended, the gradients are cleared, so that a further step does not change the final model.
        if self.participant is not None and not self.participant.in_run:
            optimizer.zero_grad()

    def _log_metrics(self, trainer: Any, pl_module: Any, peer: Participant, skipped_steps: int) -> None:
        """Lightning's `log` is slow, so this calls it only for a logger's rows, at the end of an epoch, and once a second."""
        is_old = abs(time.monotonic() - self._metrics_at) >= _METRICS_EVERY_S
        if not (is_old or peer.done or trainer.is_last_batch or private.writes_log(trainer, skipped_steps)):
            return
        self._metrics_at = time.monotonic()
        for name, value in peer.metrics().items():
            is_shown = name in ("pccl/samples_per_s", "pccl/batches_per_s", "pccl/time_left_s")
            pl_module.log(name, float(value), is_shown, bool(trainer.loggers), on_step=True, on_epoch=False, batch_size=1)

    def on_train_batch_end(self, trainer: Any, pl_module: Any, outputs: Any, *batch: Any) -> None:
        peer = self.participant
        follower = self._run_follower
        if peer is None or follower is None:
            return
        if not peer.in_run or not follower.has_stepped():
            if follower.hooks:
                follower.hooks.end_within_step()
            return
        loss = outputs.get("loss") if isinstance(outputs, dict) else outputs
        own_step = trainer.global_step
        skips_in_epochs = self._loop_parts.traits.skips_in_epochs
        is_divided = follower.is_divided
        follower.before_step()
        peer.step(None if loss is None else loss * trainer.accumulate_grad_batches)
        skipped = follower.after_step()
        if follower.hooks:
            follower.hooks.end_step(peer.steps, follower.pace.per_step, is_divided, outputs, batch[0])
        if self._averages and peer.done:
            self._synchronize(trainer)
        self._finish_if_over(trainer)
        self._log_metrics(trainer, pl_module, peer, skipped.steps)
        if skips_in_epochs:
            counts_epochs = trainer.enable_validation or any(one.interval == "epoch" for one in trainer.lr_scheduler_configs)
            # The peers synchronize at the end of each epoch, because a slower peer's loop cannot skip steps across that end.
            if trainer.is_last_batch and counts_epochs:
                self._synchronize(trainer)
            if skipped.steps > 0:
                private.log_skipped(trainer, skipped.steps)
            private.save_skipped(trainer, own_step)
        self._save_on_order(trainer)
        self._save_if_due("regular", "last")

    def _finish_if_over(self, trainer: Any) -> None:
        """Ends this peer's part in the run if Lightning's loop or the run has reached its end.

        This cannot wait for `on_train_end`: the last validation and the last checkpoint come first, and must have the final
        model."""
        peer = self.participant
        assert peer is not None
        if 0 <= trainer.max_steps <= trainer.global_step or _is_last_epoch(trainer) and trainer.is_last_batch:
            # This is false if StochasticWeightAveraging has added an epoch that is still to come.
            ends_epochs = trainer.is_last_batch and trainer.current_epoch + 1 == trainer.max_epochs
            has_steps_left = peer.total_steps is None or peer.steps < peer.total_steps
            self._finished_epochs = trainer.max_epochs if ends_epochs and has_steps_left else 0
            self._loop.report(StopCause.EARLY_STOP)
            peer.finish(keep_state=bool(trainer.checkpoint_callbacks))
        elif not peer.in_run or self._run_follower and self._run_follower.has_outrun_loop():
            self._stop(trainer)
        if peer.status.run_finished and peer.total_steps is None:
            self._finished_epochs = max(0, trainer.max_epochs)

    def _synchronize(self, trainer: Any) -> None:
        peer = self.participant
        if peer is not None and peer.in_run:
            peer.synchronize()
            if not peer.in_run:
                self._stop(trainer)

    def on_train_end(self, trainer: Any, pl_module: Any) -> None:
        self._finish(trainer)

    def on_exception(self, trainer: Any, pl_module: Any, exception: BaseException) -> None:
        if self.participant is not None:
            self.participant.leave()
        self._remove_hook(trainer)
        self._restore_minimum(trainer)

    def teardown(self, trainer: Any, pl_module: Any, stage: str) -> None:
        # `validate` and `test` load checkpoints too, and a later `fit` must not use that state.
        self._loaded = []
        self._remove_hook(trainer)
        self._restore_minimum(trainer)

    def _restore_minimum(self, trainer: Any) -> None:
        if self._least is not None:
            (trainer.fit_loop.min_epochs, trainer.fit_loop.epoch_loop.min_steps) = self._least
            self._least = None

    def _stop(self, trainer: Any) -> None:
        assert self.participant is not None
        self.participant.finish(keep_state=bool(trainer.checkpoint_callbacks))
        self._least = self._least or (trainer.fit_loop.min_epochs, trainer.fit_loop.epoch_loop.min_steps)
        trainer.fit_loop.min_epochs = None
        trainer.fit_loop.epoch_loop.min_steps = None
        trainer.should_stop = True
        # Save now, because a later checkpoint would record the interrupted epoch as complete.
        self._save_if_due("last")
