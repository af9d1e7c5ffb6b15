"""Implements `autosave=True` for Transformers.

It wraps `Trainer.train`, which loads a checkpoint before it calls any callback."""

from __future__ import annotations

import collections
import contextlib
import dataclasses
import functools
import glob
import importlib
import inspect
import os
import pathlib
import re
import sys
import weakref
from collections.abc import Callable, Collection
from typing import Any, NamedTuple

from torch.utils.data import DataLoader

from ...._serving import _tell
from ..._checkpoint._autosaves._autosave_folder import AutosaveFolder, found_for_command, refuse, stage_of, stages
from ..._checkpoint._autosaves._experiment import ARGUMENTS
from ..._checkpoint._autosaves._facts import first_seed, flat, of_model, of_optimizers, shapes_of
from ..._checkpoint._autosaves._training import ADAPTER, ARGUMENT, CONFIGURATION, DATA, MODEL, TRAINER, Facts, digest
from ..._loop._data_check import read_data
from ..._loop._data_order import length_of
from .._callback import Callback
from .._patches import replaced
from ._patches import PATCHES, RUN_EPOCH, SAVE

_SETTINGS = "learning_rate num_train_epochs max_steps lr_scheduler_type warmup_steps weight_decay optim max_grad_norm".split()
_OF_MACHINE = (
    r"output_dir|overwrite_output_dir|run_name|project|report_to|disable_tqdm|log_.*|logging_.*|trackio_.*|hub_.*|push_to_hub.*"
    r"|resume_from_checkpoint|local_rank|ddp_timeout|dataloader_(num_workers|pin_memory|persistent_workers|prefetch_factor)"
    r"|dataset_num_proc|save_(steps|total_limit)"
)
"""Matches the training arguments that do not change the model, and that can differ between two starts or machines."""
_OF_FILES = (
    r"(.*\.)?(_name_or_path|architectures|(torch_)?dtype|transformers_version|use_cache|problem_type|(pad|bos|eos)_token_id"
    r"|inference_mode|base_model_name_or_path|auto_mapping|peft_version)"
)
"""Matches the entries of a model's configuration that change when the model is trained, saved or loaded."""
_trained: weakref.WeakSet[Any] = weakref.WeakSet()
_shown: dict[str, dict[str, str]] = {}
"""The autosaves that `last_checkpoint` has returned to the script, by output directory.

Each path maps to the name of the model with which its training began. Only `AutosaveFolder` decides later whether one of them
fits."""
_latest: set[str] = set()
"""The ordinary checkpoints that `get_last_checkpoint` has returned. A script that passes one asks for the latest state."""


def last_checkpoint(root: str, own: str | None) -> str | None:
    """Returns the result of the patched `get_last_checkpoint` of Transformers, whose original has found `own` in `root`.

    Without such a checkpoint, it returns this command's autosave, or None. Many scripts refuse a non-empty output directory in
    which that function finds nothing."""
    if own:
        _latest.add(os.path.realpath(own))
        return own
    if not (found := found_for_command(root)):
        return None
    _shown.setdefault(os.path.realpath(root), {})[os.path.realpath(found.path)] = found.entry.head["origin"]
    return found.path


def _own_checkpoint(root: str, asked: Any, shown: Collection[str]) -> Any:
    """Returns the script's `resume_from_checkpoint` (`asked`), or None if that is one of the autosaves in `shown`.

    `True` asks for the last checkpoint and fails if there is none, so beside autosaves it becomes the last ordinary checkpoint,
    or None."""
    if asked is True and shown:
        return inspect.unwrap(importlib.import_module("transformers.trainer_utils").get_last_checkpoint)(root)
    return None if isinstance(asked, str | os.PathLike) and os.path.realpath(asked) in shown else asked


def _named(asked: Any) -> str:
    """Returns the path of the checkpoint that the user has named in `resume_from_checkpoint`, or an empty string."""
    path = os.path.realpath(asked) if asked and isinstance(asked, str | os.PathLike) else ""
    return "" if path in _latest else path


def _origin(model: Any) -> str:
    """Returns the name of the pretrained model with which the training began.

    If the script has loaded its model from an autosave, even one of an earlier start or training, this is the name that the
    autosave has stored."""
    name = str(getattr(model, "name_or_path", ""))
    return collections.ChainMap(*_shown.values()).get(os.path.realpath(name), name)


def _refuse_trained_start(model: Any, shown: Collection[str]) -> None:
    """Raises if the model can have been loaded from an autosave that this training does not resume.

    The whole schedule would then train those weights a second time. A PEFT adapter does not record its source, so it is always
    suspected."""
    for path in [one for one in shown if not stage_of(one)]:
        if hasattr(model, "peft_config") or os.path.realpath(str(getattr(model, "name_or_path", ""))) == path:
            refuse(
                f"get_last_checkpoint has given the program {path}, a checkpoint with other settings "
                "or data, and its model can have those weights. Restore the settings and the data, or choose another output_dir"
            )


@functools.cache
def install(kind: Any) -> None:
    """Patches `train` of the Trainer class `kind`, once, so that it resumes from autosaves.

    A Trainer without an autosaving callback behaves as before. This also notes PyTorch's seed: the callback is made before its
    Trainer, which sets a seed itself."""
    first_seed()
    PATCHES.apply("resumption", kind, sys.modules[__name__])


def skip_epoch(*_: Any, **__: Any) -> None:
    """Replaces the Trainer's epoch by nothing, because the loaded autosave belongs to a run that has finished."""


def _autosave_folder(trainer: Any, name: str | None) -> AutosaveFolder:
    settings = [str(getattr(trainer.args, one, None)) for one in _SETTINGS]
    model = (origin := _origin(trainer.model)), shapes_of(trainer.model)
    workers = min(1, trainer.args.dataloader_num_workers)
    context = getattr(trainer.args, "dataloader_multiprocessing_context", None)
    rows = DataLoader(trainer.train_dataset, num_workers=workers, multiprocessing_context=context if workers else None)
    known = digest(data) if any((data := read_data(rows))["samples"]) else ""
    facts = _facts_of(trainer, origin) | {DATA: {"length": str(length_of(rows.dataset)), "content": known}}
    fields = dataclasses.fields(importlib.import_module("transformers").TrainingArguments)
    others = frozenset(field.name for field in fields).difference(ARGUMENTS)
    of_settings = digest(name, settings, model, length_of(rows.dataset))
    return AutosaveFolder(
        trainer.args.output_dir, of_settings, known, facts, origin, name, others, is_unseeded=first_seed() is None
    )


def _facts_of(trainer: Any, origin: str) -> Facts:
    args = trainer.args
    model = trainer.model
    arguments = {field.name: getattr(args, field.name, None) for field in dataclasses.fields(args)}
    if isinstance(file := arguments.get("deepspeed"), str) and os.path.isfile(file):
        arguments["deepspeed"] = digest(pathlib.Path(file).read_bytes())
    facts = {
        ARGUMENT: flat(arguments, _OF_MACHINE, str(args.output_dir)),
        MODEL: {"name": origin} | of_model(model),
        TRAINER: {"class": type(trainer).__name__},
    }
    # Training changes a model's configuration, so that of a model which is already trained or comes from an autosave can differ
    # between equal starts. It is left out then.
    if model not in _trained and origin == str(getattr(model, "name_or_path", "")):
        facts[CONFIGURATION] = flat(getattr(getattr(model, "config", None), "to_dict", dict)(), _OF_FILES)
    _trained.add(model)
    return facts | {ADAPTER: flat(getattr(model, "peft_config", {}), _OF_FILES)}


class _OptimizerFacts(NamedTuple):
    """Wraps `Trainer.create_optimizer`, to pass the new optimizer's settings to the `AutosaveFolder`."""

    autosave_folder: AutosaveFolder

    def note_optimizer(self, trainer: Any, create: Callable[..., Any], /, *arguments: Any, **named: Any) -> Any:
        made = create(*arguments, **named)
        self.autosave_folder.learn(of_optimizers([one for one in [trainer.optimizer] if one]))
        return made


def _make_optimizer(trainer: Any) -> None:
    """Makes the Trainer create its optimizer early, so that its settings can be compared with an autosave's.

    The training keeps this optimizer, unless FSDP or `model_init` will replace the parameters. In that case it is made from a
    copy of the program's settings, because the Trainer removes entries from them."""
    with contextlib.ExitStack() as trial:
        if getattr(trainer, "is_fsdp_enabled", False) or trainer.model_init is not None:
            trial.enter_context(replaced(trainer, "optimizer", trainer.optimizer))
            if given := getattr(trainer, "optimizer_cls_and_kwargs", None):
                trial.enter_context(replaced(trainer, "optimizer_cls_and_kwargs", (given[0], dict(given[1]))))
        trainer.create_optimizer()


def _has_own_optimizer(trainer: Any) -> bool:
    """Returns whether the program has an optimizer that `TrainingArguments` does not describe, and that can be created early.

    A Trainer that overrides `create_optimizer_and_scheduler` cannot be asked for it early."""

    def overrides(name: str) -> bool:
        return not getattr(type(trainer), name).__module__.startswith("transformers.")

    is_given = trainer.optimizer is not None or getattr(trainer, "optimizer_cls_and_kwargs", None) is not None
    return (is_given or overrides("create_optimizer")) and not overrides("create_optimizer_and_scheduler")


def _choose(trainer: Any, autosave_folder: AutosaveFolder, named: str, stack: contextlib.ExitStack) -> None:
    """Chooses the autosave, and first creates the optimizer if the choice depends on its settings.

    The Trainer itself creates it only after it has loaded a checkpoint. DeepSpeed's optimizer is described by its configuration
    instead."""
    if not getattr(trainer, "is_deepspeed_enabled", False):
        stack.callback(PATCHES.apply("facts of a training", trainer, _OptimizerFacts(autosave_folder)).undo)
        if autosave_folder.needs_all_facts or (autosave_folder.has_candidate and _has_own_optimizer(trainer)):
            _make_optimizer(trainer)
    autosave_folder.choose(named=named)
    stack.callback(autosave_folder.has_loaded)


def _report_unused(root: str) -> None:
    if names := [name for name in glob.glob("checkpoint-*", root_dir=root) if re.fullmatch(r"checkpoint-\d+", name)]:
        last = os.path.join(root, max(names, key=lambda name: int(name.split("-")[1])))
        _tell(f"{last} is no autosave, so this peer starts without it. To continue from it, pass resume_from_checkpoint")


def resume(trainer: Any, train: Callable[..., Any], /, resume_from_checkpoint: Any = None, *rest: Any, **named: Any) -> Any:
    """Wraps `Trainer.train`, and passes it the autosave that fits, if there is one, as `resume_from_checkpoint`."""
    root = str(trainer.args.output_dir)
    handler = trainer.callback_handler
    shown = _shown.get(os.path.realpath(root), {})
    wants_latest = resume_from_checkpoint is True
    resume_from_checkpoint = _own_checkpoint(root, resume_from_checkpoint, shown)
    with contextlib.ExitStack() as stack:
        for callback in [one for one in handler.callbacks if isinstance(one, Callback) and one._autosaves]:
            autosave_folder = _autosave_folder(trainer, callback.settings.get("name"))
            callback._autosave_folder = autosave_folder
            _choose(trainer, autosave_folder, "" if wants_latest else _named(resume_from_checkpoint), stack)
            if not (resume_from_checkpoint := autosave_folder.checkpoint or resume_from_checkpoint):
                _refuse_trained_start(trainer.model, shown)
                if autosave_folder.team.rank == 0 and len(stages.folders) == 1:
                    _report_unused(root)
            if autosave_folder.is_final and hasattr(trainer, RUN_EPOCH):
                stack.enter_context(replaced(handler, "callbacks", [one for one in handler.callbacks if one is not callback]))
                stack.callback(PATCHES.apply("resumption of a finished run", trainer, sys.modules[__name__]).undo)
        return train(trainer, resume_from_checkpoint, *rest, **named)


def write(trainer: Any, folder: str) -> str:
    """Writes an autosave into `folder` with the Trainer's own save, and returns the name of the checkpoint's subfolder.

    During this save, the Trainer neither rotates nor uploads checkpoints, and it does not remember the path afterwards."""
    args = trainer.args
    state = vars(trainer.state)
    paths = {name: path for name, path in state.items() if name.endswith("_checkpoint")}
    changes = {"output_dir": folder, "save_only_model": False, "push_to_hub": False, "save_total_limit": 0, "save_strategy": "no"}
    with contextlib.ExitStack() as stack:
        stack.callback(state.update, paths)
        for name, value in changes.items():
            stack.enter_context(replaced(args, name, value))
        getattr(trainer, SAVE)(trainer.model_wrapped, None)
    return f"checkpoint-{trainer.state.global_step}"
