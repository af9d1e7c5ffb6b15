"""The callback for the Trainer of Hugging Face Transformers.

Transformers gives a callback neither the Trainer nor an exception, and writes its log and its checkpoints before it calls one.
The callback therefore finds the Trainer on the call stack, and patches some of its methods while it trains.
"""

from __future__ import annotations

import contextlib
import functools
import glob
import importlib
import json
import math
import os
import re
import shutil
import threading
import warnings
from collections.abc import Callable, Iterator
from typing import Any

import torch

from ..._base._launcher import lacks_best_model
from ..._base._unfinished import Unfinished
from ..._checkpoint._autosaves._neighbours import Neighbours
from ..._loop._data_order import length_of
from ..._loop._options import length_of_run
from ..._loop._saves._framework_saves import warn_of_kept
from ..._trainer._record import StopCause
from .._callback import Callback
from .._patches import replaced
from . import _autosave as autosave
from . import _private as private
from ._best import Best
from ._epochs import Feed
from ._patches import PATCHES
from ._steps import Follower

# Transformers is imported through `importlib`, because a type checker would need minutes to read it.
_transformers: Any = importlib.import_module("transformers")


class _HasLeft(Exception):
    """Aborts the Trainer's evaluation and save after a step, once this peer has left the run and made its last save.

    The Trainer would otherwise use the metrics of an evaluation that has not taken place."""


class TransformersCallback(Callback, _transformers.TrainerCallback):  # type: ignore[misc]
    """Makes a `transformers.Trainer` a peer of a run. docs/training/frameworks.md describes what it does.

    Args:
        method: The class of a training method. The default is `AutoDiLoCo`, or DiLoCo if you pass a setting of DiLoCo, such as
            `sync_every`.
        settings: The arguments of `Participant` and of the method, such as `master` and `min_peers`. With AutoDiLoCo, the peers
            divide the samples of `num_train_epochs` unless you pass `share_epochs=False`. The callback also saves by the clock in
            `output_dir`, and `train` resumes, unless you pass `autosave=False`.

    Example:
        trainer = transformers.Trainer(..., callbacks=[pccl.torch.TransformersCallback()])
    """

    _HOW_TO_SAVE = "Pass autosave=True, or set output_dir and save_steps in TrainingArguments and pass resume_from_checkpoint"

    def __init__(self, method: Any = None, **settings: Any) -> None:
        private.check_release()
        super().__init__(method, **settings)
        self._trainer: Any = None
        self._run_follower: Follower | None = None
        self._run_best: Best | None = None
        self._neighbours: Neighbours | None = None
        self._training = contextlib.ExitStack()
        self._has_missed_evaluation = False
        self._is_between_steps = False
        """Whether the Trainer is in its logging, evaluation and saving after a step, where an autosave can be written."""
        self._is_save_due = False
        """Whether the program's own settings ask for a checkpoint at this step, apart from any request of an operator."""
        self._lock = threading.Lock()
        if self._autosaves:
            autosave.install(_transformers.Trainer)

    def on_train_begin(self, args: Any, state: Any, control: Any, model: Any = None, **parts: Any) -> None:
        # Clean up the previous attempt, because auto_find_batch_size begins a new training at once after a failure.
        self._end(self._training)
        frame = private.training_frame()
        self._join_stage = "checking"
        if self._needs_autosaves and not self._autosave_folder:
            raise TypeError("invalid argument: autosave needs a trainer that calls Trainer.train. Leave it out")
        private.check(frame, resumes=state.global_step > 0)
        trainer = frame.owner if frame else None
        self._trainer = trainer
        args = self._arguments(args)
        model = model if trainer is None or isinstance(model, torch.nn.Module) else trainer.model
        loader = parts.get("train_dataloader")
        epoch_steps = math.ceil((length_of(loader) or 0) / args.gradient_accumulation_steps)
        length: dict[str, Any] = {"total_steps": state.max_steps}
        self._choose_sharing([loader], args.max_steps > 0, is_possible=trainer is not None)
        if self._shares_epochs:
            private.check_sharing(trainer)
            of_steps = length_of_run(state.max_steps, args.gradient_accumulation_steps, length_of(loader))
            length = of_steps if args.max_steps > 0 else {"epochs": args.num_train_epochs}
            epoch_steps = epoch_steps or state.max_steps
        peer = self.make_participant(
            model, optimizer=parts.get("optimizer"), scheduler=parts.get("lr_scheduler"), loader=loader, **length
        )
        self.participant = peer
        kind = Feed if self._loop_parts.shared else Follower
        follower = kind(self, trainer, peer, self._loop, self._loop_parts, epoch_steps, self._replayer)
        self._run_follower = follower
        has_best = trainer and args.metric_for_best_model and not self.settings.get("different_data")
        best = Best(trainer, self._is_sharded) if has_best else None
        self._run_best = best
        if best and self._autosave_folder and self._autosave_folder.checkpoint:
            best.restore_patience()
        self._loop.use_framework(follower.stepping(args, state, best))
        with contextlib.ExitStack() as training:
            if frame is not None:
                self._patch(training, follower)
            if checkpoint := frame and private.checkpoint_of(frame):
                self._load(checkpoint, args)
            saves = self._join_run(
                state.global_step, args.gradient_accumulation_steps, functools.partial(autosave.write, trainer)
            )
            training.callback(saves.close)
            training.callback(peer.leave)
            self._has_missed_evaluation = follower.begin(args, state, best.evaluated_at if best and best.is_of_run else None)
            training = training.pop_all()
            self._training = training
        if frame is not None:
            training.enter_context(frame.when_gone(lambda: self._end(training)))
        if peer.done:
            # The run is already over, but Transformers still makes one step. That step must not change the run's final model.
            peer.finish()
            control.should_training_stop = True

    def _arguments(self, given: Any) -> Any:
        """Returns the Trainer's `TrainingArguments`.

        `given` is not always that: SetFit passes callbacks its own model and arguments."""
        is_own = self._trainer is None or isinstance(given, _transformers.TrainingArguments)
        return given if is_own else self._trainer.args

    def _patch(self, training: contextlib.ExitStack, follower: Follower) -> None:
        for stage in ["logs and checkpoints", *["autosave"] * bool(self._autosave_folder)]:
            training.callback(PATCHES.apply(stage, self._trainer, self).undo)
        training.callback(follower.patch().undo)
        args = self._trainer.args
        self._neighbours = None
        if args.should_save:
            self._neighbours = Neighbours(args.output_dir)
            training.callback(self._neighbours.close)

    def _save_after(self, trainer: Any, flow: Callable[..., None], /, *arguments: Any, **named: Any) -> None:
        # The last save comes first, because a machine that must leave has no time for an evaluation.
        self._save_if_due("last")
        if self._has_saved_last:
            trainer.control.should_evaluate = False
            trainer.control.should_save = False
        with replaced(self, "_is_between_steps", True), contextlib.suppress(_HasLeft):
            flow(*arguments, **named)
        self._save_if_due("regular")

    def _on_signal(self, trainer: Any, save: Callable[[], None]) -> None:
        self._loop.report(StopCause.SIGNAL)
        save()

    def on_epoch_begin(self, args: Any, state: Any, control: Any, **_: Any) -> None:
        if self._run_follower is not None:
            self._run_follower.begin_epoch()

    def _note_evaluations(self) -> None:
        if self._run_best:
            self._run_best.note_evaluations()

    def on_pre_optimizer_step(self, args: Any, state: Any, control: Any, model: Any = None, **parts: Any) -> None:
        self._begin_update()
        self._note_evaluations()
        if self.participant is not None and not self.participant.in_run:
            (model if isinstance(model, torch.nn.Module) else self._trainer.model).zero_grad(set_to_none=True)
            # The optimizer can have parameters outside the model, whose gradients must be cleared too.
            for group in getattr(parts.get("optimizer"), "param_groups", ()):
                for parameter in group["params"]:
                    parameter.grad = None

    def on_step_end(self, args: Any, state: Any, control: Any, **_: Any) -> None:
        assert self.participant is not None and self._run_follower is not None
        self._run_follower.after_step(args := self._arguments(args), state)
        self._finish_if_done(args, control)
        # After the run, a program that saves by epoch waits for `on_epoch_end`. Otherwise the end of the epoch would overwrite a
        # checkpoint that has already been reported to the run.
        if self.participant.in_run or args.save_strategy != "epoch":
            self._follow_duty(control)

    def _finish_if_done(self, args: Any, control: Any) -> None:
        peer = self.participant
        assert peer is not None
        # Finish the run now, because the last evaluation and the last checkpoint follow, and must have the final model.
        if not peer.in_run or (peer.done and peer.steps >= (peer.total_steps or 0)) or control.should_training_stop:
            peer.finish(keep_state=args.save_strategy != "no")
            control.should_training_stop = True

    def on_epoch_end(self, args: Any, state: Any, control: Any, **_: Any) -> None:
        if self._run_follower is not None and self._run_follower.end_epoch(self._arguments(args), state, control):
            self._finish_if_done(self._arguments(args), control)
        self._follow_duty(control)

    def _follow_duty(self, control: Any) -> None:
        """Makes the Trainer save if an operator waits for a checkpoint, and keeps it from saving if the run has ended without
        this peer."""
        self._is_save_due = control.should_save
        if self._owes_save or self._is_behind:
            control.should_save = self._owes_save

    def on_save(self, args: Any, state: Any, control: Any, **_: Any) -> None:
        # A save that is still owed here was made by a method that the callback has not wrapped, so it is not reported yet.
        if self._saves is not None and self._owes_save:
            self._saves.report()

    def on_train_end(self, args: Any, state: Any, control: Any, **_: Any) -> None:
        self._finish(control)
        self._end(self._training)

    def _finish(self, control: Any) -> None:
        assert self.participant is not None
        # The loop has ended without a stop, so its epochs have had fewer steps than Transformers has estimated.
        if not control.should_training_stop:
            self._loop.report(StopCause.EARLY_STOP)
        self.participant.finish()
        self._save_if_due("last", "final")
        try:
            self._end_if_left()
        except Unfinished:
            self._end(self._training)
            raise
        keeps = self.participant.status.run_finished or (self._neighbours and self._neighbours.were_seen)
        if keeps and self._trainer is not None and self._trainer.args.save_total_limit == 1:
            # With a limit of 1, Transformers would now remove all checkpoints except the best one, including the latest.
            self._training.enter_context(replaced(self._trainer.args, "save_total_limit", 2))

    def _end(self, training: contextlib.ExitStack) -> None:
        with self._lock:
            training.close()

    def _evaluate(self, trainer: Any, evaluate: Callable[..., Any], /, *arguments: Any, **named: Any) -> Any:
        assert self._run_follower is not None
        self._run_follower.synchronize()
        # Save only between two steps. A program can also call `evaluate` at any other moment.
        if self._saves is not None and self._is_between_steps:
            self._saves.save_before_validation()
            if self._has_saved_last:
                trainer.control.should_training_stop = True
                raise _HasLeft
        was_stopped = trainer.control.should_training_stop
        metrics = evaluate(*arguments, **named)
        self._note_evaluations()
        if trainer.control.should_training_stop and not was_stopped:
            self._loop.report(StopCause.EARLY_STOP)
        return metrics

    def _load_best(self, trainer: Any, load: Callable[..., None], /, *arguments: Any, **named: Any) -> None:
        if trainer.control.should_training_stop or trainer.state.epoch >= trainer.state.num_train_epochs:
            self._finish(trainer.control)
        if not self._is_behind:
            if self._has_missed_evaluation:
                warnings.warn("this peer has missed evaluations, so another peer can have a better best model", stacklevel=2)
            with self._neighbours.turn() if self._neighbours else contextlib.nullcontext():
                load(*arguments, **named)

    def _log(self, trainer: Any, log: Callable[..., None], /, logs: dict[str, float], *arguments: Any, **named: Any) -> None:
        assert self.participant is not None and self._run_follower is not None
        # Only the log entry at the end of the training has "train_runtime".
        if "train_runtime" in logs:
            self._finish(trainer.control)
            if self._run_best and (metric := self._run_best.lacked_metric) is not None:
                raise lacks_best_model(f"whose metric is {metric:.4g}: it was too large to send, or in shards")
        if "train_loss" in logs and private.divides_by_all_steps(self._trainer):
            step = self._trainer.state.global_step
            logs["train_loss"] *= step / max(1, step - self._run_follower.missed)
        if "loss" in logs:
            self.participant.publish("loss", logs["loss"])
        if "loss" in logs or "train_runtime" in logs:
            logs.update(self.participant.metrics())
        log(logs, *arguments, **named)

    def _save_checkpoint(self, trainer: Any, save: Callable[..., None], /, *arguments: Any, **named: Any) -> None:
        assert self._saves is not None
        if self._is_behind:
            return
        args = trainer.args
        is_extra = self._owes_save and not self._is_save_due
        folder = os.path.join(args.output_dir, f"checkpoint-{trainer.state.global_step}")
        is_new = not os.path.exists(folder)
        optional = self._saves.optional(lambda: _remove_incomplete(folder) if is_new else None)
        flaw = "with save_only_model, a checkpoint lacks the state of the training" if args.save_only_model else ""
        with optional if is_extra else contextlib.nullcontext(), self._saves.writing(flaw), self._among_neighbours(folder):
            save(*arguments, **named)

    @contextlib.contextmanager
    def _among_neighbours(self, folder: str) -> Iterator[None]:
        """Wraps a save so that it keeps the checkpoints that other machines with the same `output_dir` need.

        The Trainer's own rotation would remove them. An autosave is not affected, because it sets `save_strategy` to "no"."""
        args = self._trainer.args
        state = self._trainer.state
        neighbours = self._neighbours
        if neighbours is None or args.save_strategy == "no":
            yield
            return
        with neighbours.turn():
            limit = args.save_total_limit
            needed = neighbours.needed()
            with replaced(args, "save_total_limit", None if needed else limit):
                yield
            neighbours.claim(own := [os.path.basename(one) for one in (folder, state.best_model_checkpoint) if one])
            if needed and limit and limit > 0:
                _rotate(args.output_dir, limit, needed.union(own))

    def _save_model(
        self, trainer: Any, save_model: Callable[..., None], /, output_dir: str | None = None, _internal_call: bool = False
    ) -> None:
        folder = output_dir or trainer.args.output_dir
        if self._is_behind:
            if any(glob.glob(f"*model*.{suffix}", root_dir=folder) for suffix in ("safetensors", "bin")):
                return warn_of_kept(f"the model in {folder}")
            return save_model(output_dir, _internal_call=_internal_call)
        # PCCL's state is written before the model, so that every checkpoint that the Trainer has completed contains it.
        # On a nearly full disk, the program's own checkpoint gets only the files that it has without PCCL.
        is_short = self._make_room(folder, not _internal_call or trainer.args.save_only_model)
        if _internal_call and self._autosave_folder:
            is_short = self._autosave_folder.team.first(lambda: is_short)
        if _internal_call and output_dir and not self._trainer.args.save_only_model and not is_short:
            assert self.participant is not None
            os.makedirs(output_dir, exist_ok=True)
            file = _file_in(output_dir, self._trainer.args)
            torch.save(self.participant.state_dict(), unfinished := f"{file}.{os.getpid()}")
            os.replace(unfinished, file)
        save_model(output_dir, _internal_call=_internal_call)

    def _load(self, checkpoint: str, args: Any) -> None:
        if os.path.exists(file := _file_in(checkpoint, args)):
            self._load_state(torch.load(file, map_location="cpu", weights_only=True, mmap=True))
        else:
            warnings.warn(f"the outer optimizer starts without momentum: the checkpoint has no {file}", stacklevel=2)


def _rotate(root: str, limit: int, kept: set[str]) -> None:
    steps = sorted(int(found[1]) for name in os.listdir(root) if (found := re.fullmatch(r"checkpoint-(\d+)", name)))
    spare = [name for step in steps if (name := f"checkpoint-{step}") not in kept]
    for name in spare[: max(0, len(steps) - limit)]:
        shutil.rmtree(os.path.join(root, name), ignore_errors=True)


def _remove_incomplete(checkpoint: str) -> None:
    """Removes a checkpoint after a failed save, unless another peer with the same `output_dir` has completed it.

    A valid trainer_state.json shows that, because Transformers writes this file last."""
    try:
        with open(os.path.join(checkpoint, "trainer_state.json"), encoding="utf-8") as file:
            json.load(file)
    except (OSError, ValueError):
        shutil.rmtree(checkpoint, ignore_errors=True)


def _file_in(checkpoint: str, args: Any) -> str:
    return os.path.join(checkpoint, f"pccl_state_{args.process_index}.pt")
