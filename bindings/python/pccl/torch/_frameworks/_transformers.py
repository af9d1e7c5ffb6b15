"""The callback for the Trainer of Hugging Face Transformers.

Transformers gives a callback neither the Trainer nor an exception, and writes its log and its checkpoints before it calls one.
The callback therefore finds the Trainer on the call stack, and wraps some of its methods while it trains.
"""

from __future__ import annotations

import contextlib
import importlib
import math
import os
import threading
import warnings
from collections.abc import Callable, Iterator
from typing import Any

import torch

from .._base import _versions
from .._callbacks import Callback
from .._loop._data_order import length_of
from .._loop._loop_state import Skipped
from . import _transformers_private as private

# Imported by name, because a type checker needs minutes to read Transformers.
_transformers: Any = importlib.import_module("transformers")


@contextlib.contextmanager
def _replaced(thing: Any, name: str, value: Any) -> Iterator[None]:
    own = vars(thing).get(name)
    setattr(thing, name, value)
    try:
        yield
    finally:
        delattr(thing, name) if own is None else setattr(thing, name, own)


class TransformersCallback(Callback, _transformers.TrainerCallback):  # type: ignore[misc]
    """Makes a `transformers.Trainer` a peer of a run. docs/training/frameworks.md describes what it does.

    Args:
        method: The class of a training method, best `AutoDiLoCo`. Default: DiLoCo with `outer_optimizer="auto"`.
        settings: Those of `Participant` and of the method, such as `master` and `min_peers`.

    Example:
        trainer = transformers.Trainer(..., callbacks=[pccl.torch.TransformersCallback(pccl.torch.AutoDiLoCo)])
    """

    def __init__(self, method: Any = None, **settings: Any) -> None:
        _versions.require("Transformers", _transformers.__version__)
        super().__init__(method, **settings)
        self._trainer: Any = None
        self._missed = self._epoch_steps = 0
        self._training = contextlib.ExitStack()
        self._lock = threading.Lock()

    def on_train_begin(self, args: Any, state: Any, control: Any, model: Any = None, **parts: Any) -> None:
        self._end(self._training)  # auto_find_batch_size begins again at once after a failure
        frame = private.training_frame()
        private.check(frame, resumes=state.global_step > 0)
        self._trainer, self._missed = frame and frame.f_locals["self"], 0
        checkpoint = frame and private.checkpoint_of(frame)
        self.participant = peer = self.make_participant(
            model,
            optimizer=parts.get("optimizer"),
            scheduler=parts.get("lr_scheduler"),
            loader=parts.get("train_dataloader"),
            total_steps=state.max_steps,
        )
        if checkpoint:
            self._load(checkpoint, args)
        peer.join(state.global_step, batches_per_step=args.gradient_accumulation_steps)
        self._training = training = contextlib.ExitStack()
        training.callback(peer.leave)
        if frame is not None:
            training.enter_context(private.when_gone(id(frame), lambda: self._end(training)))
            wrappers = {"log": self._log, "save_model": self._save_model, private.LOAD_BEST: self._load_best}
            for name, own in (wrappers | ({"evaluate": self._evaluate} if self._loop.traits.has_full_sync else {})).items():
                if hasattr(self._trainer, name):
                    training.enter_context(_replaced(self._trainer, name, own(getattr(self._trainer, name))))
        self._epoch_steps = math.ceil((length_of(parts.get("train_dataloader")) or 0) / args.gradient_accumulation_steps)
        peer.run_ahead((peer.steps - state.global_step) * args.gradient_accumulation_steps)
        self._take_step(state)
        if peer.done:
            # Transformers makes one step even so. It must not change the run's final model.
            peer.finish()
            control.should_training_stop = True

    def on_epoch_begin(self, args: Any, state: Any, control: Any, **_: Any) -> None:
        # Older releases of Accelerate do not tell a batch sampler the epoch.
        if self.participant is not None and (epoch := private.present_epoch()) is not None:
            self._loop.data.note_epoch(epoch)

    def on_pre_optimizer_step(self, args: Any, state: Any, control: Any, model: Any = None, **parts: Any) -> None:
        if self.participant is not None and not self.participant.in_run:
            model.zero_grad(set_to_none=True)
            for group in getattr(parts.get("optimizer"), "param_groups", ()):  # it can have parameters outside the model
                for parameter in group["params"]:
                    parameter.grad = None

    def on_step_end(self, args: Any, state: Any, control: Any, **_: Any) -> None:
        peer = self.participant
        assert peer is not None
        if peer.in_run:
            peer.step(private.loss_of(self._trainer))
        skipped = self._loop.take_skipped(peer.steps)
        self._take_step(state)
        if self._loop.traits.shares_epochs:
            self._follow_flow(args, state, control, skipped)
        # The last evaluation and the last checkpoint follow, and must have the final model.
        if peer.done or control.should_training_stop:
            peer.finish(keep_state=args.save_strategy != "no")
            control.should_training_stop = True

    def on_train_end(self, args: Any, state: Any, control: Any, **_: Any) -> None:
        assert self.participant is not None
        self.participant.finish()
        self._end(self._training)

    def _end(self, training: contextlib.ExitStack) -> None:
        with self._lock:
            training.close()

    def _take_step(self, state: Any) -> None:
        """Sets the Trainer's step to the run's."""
        assert self.participant is not None
        missed = self.participant.steps - state.global_step
        state.global_step += missed
        self._missed += missed
        private.skip_steps(self._trainer, missed)

    def _follow_flow(self, args: Any, state: Any, control: Any, skipped: Skipped) -> None:
        """Logs, evaluates, saves and ends the epoch if a skipped step would have done so."""
        own_step, run_step = skipped.own_step, skipped.run_step
        for step in range(own_step + 1, run_step + 1):
            state.global_step = step
            _transformers.DefaultFlowCallback().on_step_end(args, state, control)
        if self._epoch_steps and self._missed:
            state.epoch = run_step / self._epoch_steps
            control.should_epoch_stop |= run_step // self._epoch_steps > (own_step - 1) // self._epoch_steps

    def _evaluate(self, evaluate: Callable[..., Any]) -> Callable[..., Any]:
        def with_run_model(*arguments: Any, **named: Any) -> Any:
            assert self.participant is not None
            self.participant.synchronize()
            return evaluate(*arguments, **named)

        return with_run_model

    def _load_best(self, load: Callable[..., None]) -> Callable[..., None]:
        def after_last_round(*arguments: Any, **named: Any) -> None:
            assert self.participant is not None
            if self._trainer.control.should_training_stop or self._trainer.state.epoch >= self._trainer.state.num_train_epochs:
                self.participant.finish()
            load(*arguments, **named)

        return after_last_round

    def _log(self, log: Callable[..., None]) -> Callable[..., None]:
        def with_metrics(logs: dict[str, float], *arguments: Any, **named: Any) -> None:
            assert self.participant is not None
            if "train_runtime" in logs:  # training has ended
                self.participant.finish()
            if "train_loss" in logs and private.divides_by_all_steps(self._trainer):
                step = self._trainer.state.global_step
                logs["train_loss"] *= step / max(1, step - self._missed)
            if "loss" in logs:
                self.participant.publish("loss", logs["loss"])
            if "loss" in logs or "train_runtime" in logs:
                logs.update(self.participant.metrics())
            log(logs, *arguments, **named)

        return with_metrics

    def _save_model(self, save_model: Callable[..., None]) -> Callable[..., None]:
        def with_state(output_dir: str | None = None, _internal_call: bool = False) -> None:
            # First, so that a checkpoint that the Trainer has completed always has the state.
            if _internal_call and output_dir and not self._trainer.args.save_only_model:
                assert self.participant is not None
                os.makedirs(output_dir, exist_ok=True)
                file = _file_in(output_dir, self._trainer.args)
                torch.save(self.participant.state_dict(), unfinished := f"{file}.{os.getpid()}")
                os.replace(unfinished, file)
            save_model(output_dir, _internal_call=_internal_call)

        return with_state

    def _load(self, checkpoint: str, args: Any) -> None:
        if os.path.exists(file := _file_in(checkpoint, args)):
            self._load_state(torch.load(file, map_location="cpu", weights_only=True, mmap=True))
        else:
            warnings.warn(f"the outer optimizer starts without momentum: the checkpoint has no {file}", stacklevel=2)


def _file_in(checkpoint: str, args: Any) -> str:
    return os.path.join(checkpoint, f"pccl_state_{args.process_index}.pt")
