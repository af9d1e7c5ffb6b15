"""Implements `autosave=True` for Lightning: describes the training, and loads and writes its autosaves."""

from __future__ import annotations

import argparse
import contextlib
import copy
import os
import warnings
from collections.abc import Callable, Iterator, Mapping
from typing import Any

from ..._checkpoint._autosaves._autosave_folder import AutosaveFolder
from ..._checkpoint._autosaves._facts import first_seed, flat, of_model, of_optimizers, shapes_of
from ..._checkpoint._autosaves._training import DATA, DATA_MODULE, HYPERPARAMETER, MODEL, SPLIT, TRAINER, Facts, digest
from ..._loop import _random
from ..._loop._data_check import describe_data, hash_of
from ..._loop._data_order import length_of
from . import _pickles as pickles
from . import _private as private

_OF_TRAINER = (
    "max_epochs min_epochs max_steps min_steps accumulate_grad_batches gradient_clip_val gradient_clip_algorithm precision "
    "limit_train_batches overfit_batches reload_dataloaders_every_n_epochs"
).split()
_OF_MACHINE = r"(.*\.)?(num_workers|pin_memory|persistent_workers|run_name|(local_|global_|node_)?rank)"


def _seed() -> int | None:
    return int(seed) if (seed := os.environ.get("PL_GLOBAL_SEED", "")).isdecimal() else first_seed()


def _facts_of(trainer: Any) -> Facts:
    module = trainer.lightning_module
    root = str(trainer.default_root_dir)
    settings = {name: getattr(trainer, name, None) for name in _OF_TRAINER}
    settings["seed"] = _seed()
    return {
        TRAINER: flat(settings),
        HYPERPARAMETER: flat(module.hparams, _OF_MACHINE, root),
        DATA_MODULE: flat(getattr(trainer.datamodule, "hparams", {}), _OF_MACHINE, root),
        MODEL: of_model(module),
    }


def _leaves(loaders: Any) -> Iterator[Any]:
    loaders = getattr(loaders, "flattened", loaders)
    parts = list(loaders.values()) if isinstance(loaders, Mapping) else loaders if isinstance(loaders, list | tuple) else ()
    if parts and all(hasattr(one, "dataset") or isinstance(one, Mapping | list | tuple) for one in parts):
        for one in parts:
            yield from _leaves(one)
    elif hasattr(loaders, "dataset"):
        yield loaders


def facts_of_data(loaders: Any) -> Facts:
    """Returns the length, the batch size and hashes of the content and the split of the training data.

    `loaders` can be the program's own loaders, or those that Lightning has made of them."""
    described = []
    subsets = []
    for loader in _leaves(loaders):
        data = describe_data(loader)
        size = getattr(loader, "batch_size", None)
        described.append({"length": length_of(loader.dataset), "batch size": size, "content": digest(hash_of(data))})
        # An unseeded script gets another random subset at each start. So only subsets with sorted indices count, such as folds.
        subsets += [
            when_sorted for when_sorted, in_order, *_ in data["subsets"] if _seed() is not None or when_sorted == in_order
        ]
    by_loader = {str(number): one for number, one in enumerate(described)}
    return {DATA: flat(by_loader if len(described) != 1 else described[0]), SPLIT: {"choice of samples": digest(subsets)}}


def _overrides(thing: Any, hook: str) -> bool:
    module = getattr(getattr(type(thing), hook, None), "__module__", "lightning.")
    return hook in getattr(thing, "__dict__", ()) or not module.startswith(("lightning.", "pytorch_lightning."))


def _with_own_containers(value: Any) -> Any:
    """Returns a copy of nested dictionaries, lists and configurations. All other objects are shared with the original."""
    if type(value).__name__ in ("DictConfig", "ListConfig") or isinstance(value, argparse.Namespace):
        return copy.deepcopy(value)
    if isinstance(value, dict):
        (made := copy.copy(value)).update({key: _with_own_containers(one) for key, one in value.items()})
        return made
    return [_with_own_containers(one) for one in value] if type(value) is list else value


def _trial_optimizers(trainer: Any) -> Facts:
    """Returns the settings of the module's optimizers from a trial call of `configure_optimizers`, or nothing if that is
    unreliable. The call is made on a copy of the module, because it can remove entries from the module's settings."""
    module = trainer.lightning_module
    has_finder = any({"LearningRateFinder", "BatchSizeFinder"}.intersection(private.kinds_of(one)) for one in trainer.callbacks)
    is_wrapped = trainer.strategy.handles_gradient_accumulation or trainer.strategy.restore_checkpoint_after_setup
    has_iterator = any(isinstance(one, Iterator) for one in vars(module).values())
    if has_finder or is_wrapped or has_iterator or _overrides(module, "on_fit_start"):
        return {}
    vars(stand_in := object.__new__(type(module))).update(_with_own_containers(vars(module)))
    return of_optimizers(private.optimizers_in(trainer, stand_in.configure_optimizers()))


def preview(trainer: Any) -> Facts:
    """Returns the facts of the data and the optimizers early; Lightning creates those only after it has loaded a checkpoint.

    The result is empty if the program has hooks through which a checkpoint can change them."""
    facts: Facts = {}
    if _overrides(trainer.lightning_module, "on_load_checkpoint") or _overrides(trainer.datamodule, "load_state_dict"):
        return facts
    before = _random.state()
    # An error in this trial is ignored: Lightning's own call of the same hook will raise it again.
    with contextlib.suppress(Exception):
        facts |= facts_of_data(private.ask_for_loaders(trainer))
        facts |= _trial_optimizers(trainer)
    _random.restore(before)
    return facts


def learn_data(trainer: Any, autosave_folder: AutosaveFolder) -> None:
    """Records the facts of the data before Lightning has asked the program for its loaders, and keeps the random state."""
    before = _random.state()
    autosave_folder.learn(facts_of_data(private.ask_for_loaders(trainer)))
    _random.restore(before)


def open_autosave_folder(trainer: Any, name: str | None) -> AutosaveFolder:
    """Returns the `AutosaveFolder` for this call of `fit`.

    In two cases an autosave must also have the same command line: in the working directory, which unrelated programs share, and
    with LightningCLI, whose configuration has settings that no fact shows."""
    module = trainer.lightning_module
    root = trainer.default_root_dir
    numbers = [(key, one) for key, one in module.hparams.items() if isinstance(one, int | float) and "seed" not in str(key)]
    settings = digest(name, type(module).__name__, sorted(numbers), shapes_of(module), trainer.max_epochs, trainer.max_steps)
    configurations = [one for one in trainer.callbacks if hasattr(one, "config_filename")]
    autosave_folder = AutosaveFolder(
        root, settings, "" if configurations or root == os.getcwd() else "own", _facts_of(trainer), name=name
    )
    # Without `overwrite`, LightningCLI refuses a restart in a fixed directory, because its configuration file exists there.
    for one in configurations:
        one.overwrite = True
    return autosave_folder


def _named(trainer: Any, asked: str) -> str:
    """Returns the path of the checkpoint that the user has named in `ckpt_path`, or an empty string.

    Lightning has already replaced the words "last" and "hpc" by a path in one of the trainer's own folders. With such a file, the
    program asks for its latest state."""

    def resolved(path: str) -> str:
        return path if "://" in path else os.path.realpath(path)

    folders = [trainer.default_root_dir, *(getattr(one, "dirpath", None) for one in trainer.checkpoint_callbacks)]
    is_own = resolved(os.path.dirname(asked)) in (resolved(str(one)) for one in folders if one)
    return "" if not asked or (is_own and os.path.basename(asked).startswith(("last", "hpc_ckpt"))) else resolved(asked)


def restore(
    trainer: Any,
    autosave_folder: AutosaveFolder,
    load: Callable[..., None],
    arguments: tuple[Any, ...],
    named: dict[str, Any],
    previewed: Facts,
) -> None:
    """Chooses an autosave and loads it, unless the user has named another checkpoint.

    `load` is Lightning's own function. If no autosave fits, it is called with its original `arguments` and `named` arguments."""
    autosave_folder.choose(previewed, _named(trainer, str((arguments[0] if arguments else named.get("checkpoint_path")) or "")))
    if not autosave_folder.checkpoint:
        return load(*arguments, **named)
    warnings.filterwarnings("ignore", "The dirpath has changed")
    try:
        pickles.load(load, autosave_folder.checkpoint, arguments[1] if arguments[1:] else named.get("weights_only"))
    except BaseException:
        autosave_folder.has_loaded()
        raise
    states = trainer._checkpoint_connector._loaded_checkpoint.get("callbacks", {})
    # A restart gets a new version folder from the logger, in which a ModelCheckpoint would forget its best model. So each one
    # that monitors a metric returns to its earlier folder, if that still exists.
    for saver in trainer.checkpoint_callbacks:
        if (before := states.get(saver.state_key, {}).get("dirpath")) and saver.monitor and os.path.isdir(before):
            saver.dirpath = before
            saver.load_state_dict(states[saver.state_key])


def write(trainer: Any, folder: str) -> str:
    trainer.save_checkpoint(f"{folder}/state.ckpt", weights_only=False)
    private.await_writes(trainer)
    return "state.ckpt"
