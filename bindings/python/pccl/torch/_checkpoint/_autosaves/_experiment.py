"""Decides which settings and properties (facts) of a training define its experiment.

An unfinished run still resumes after a change of any other fact. The functions are pure."""

from __future__ import annotations

import re

from . import _training as groups
from ._training import STAMP, Difference, Training, is_seed

_OF_OPERATION = re.compile(
    r"(?i)(loggers?|logging|wandb|paths|extras|callbacks|profiler)\..*|(.*\.)?("
    r"(\w+_)?(workers|threads|cpus|gpus|devices?|num_nodes|proc|host|hostname|port|url|timeout)|device_(ids?|map)|gpu(_ids?)?"
    r"|pin_memory|prefetch_factor|accelerator|(local|global|node)_rank|world_size|compile|(gradient|activation)_checkpointing"
    r"|(log|logging|print|save|checkpoint|ckpt)_(every\w*|interval|freq\w*|steps|level)|(eval|val|test)_batch_size"
    r"|(check_val|eval|val)_(every\w*|(check_)?interval|freq\w*)|enable_progress_bar|verbose|debug|quiet"
    r"|tags|notes|run_name|project|wandb\w*|job_id|resume\w*|ckpt_path|(\w+_)?(dir|directory|folder|root)"
    r"|(data|train|val|test|log|out|save|cache)\w*_(path|file)|(hub|auth|access|api|hf)_?(token|key))"
)
"""Matches the names of settings that only say where a program runs and what it reports.

That includes data folders: if another folder has other data, the description of the data shows it."""
_PATH = re.compile(r"(?i)(.*[._])?(dir|directory|folder|root|path|file)")
_PATH_OF_DATA = re.compile(r"(?i)(.*\.)?(root|(data|train)\w*_(dir|directory|folder|root|path|file))")
_SMALL_SEED = 10**6
"""A seed of at least this size is taken for a random one."""
_OF_MEMORY = re.compile(r"(.*\.)?((\w+_)?batch_size|accumulate_grad_batches|precision|strategy)")
"""Matches the names of settings that a user may have to change for another GPU, such as the batch size."""
_OF_OPTIMIZER = re.compile(r"(\d+\.)?(class|lr|betas|eps|momentum|nesterov|weight_decay)( of group \d+)?")
_OF_TRAINER = "class seed max_epochs max_steps gradient_clip_val limit_train_batches overfit_batches".split()
ARGUMENTS = (
    "learning_rate num_train_epochs max_steps lr_scheduler_type lr_scheduler_kwargs warmup_steps warmup_ratio weight_decay optim "
    "optim_args adam_beta1 adam_beta2 adam_epsilon max_grad_norm seed data_seed label_smoothing_factor neftune_noise_alpha"
).split()
"""The fields of `TrainingArguments` that define an experiment. All fields that a subclass adds define it too."""
CONTENT = f"{groups.DATA} content"
_OF_LIBRARIES = groups.ARGUMENT, groups.CONFIGURATION, groups.ADAPTER
"""The groups of facts whose set of entries changes with the version of Transformers or PEFT."""


def is_id(name: str, text: str) -> bool:
    """Returns whether the setting `name` with the value `text` looks like a randomly generated name of a run."""
    is_named = re.fullmatch(r"(?i)(.*\.)?((run|exp|experiment|job|wandb|trial)_?(id|name)|uu?id)", name)
    return bool((is_named and text.startswith('"')) or re.fullmatch(r'"[0-9a-f-]{8,}"', text))


def is_of_experiment(group: str, name: str, other_arguments: frozenset[str]) -> bool:
    """Returns whether the fact `name` in `group` helps to define the experiment.

    `other_arguments` are the fields of `TrainingArguments` that do not, because they are not in `ARGUMENTS`."""
    match group:
        case groups.MODEL | groups.TRAINING | groups.SPLIT | groups.BASE:
            return True
        case groups.TRAINER:
            return name in _OF_TRAINER
        case groups.OPTIMIZER:
            return bool(_OF_OPTIMIZER.fullmatch(name))
        case groups.DATA:
            return not name.endswith("batch size")
        case groups.HASH:
            return name != "command"
        case groups.HYPERPARAMETER | groups.CONFIGURATION | groups.ADAPTER:
            return not _OF_OPERATION.fullmatch(name) and not groups.is_mark_of_loading(group, name)
        case groups.ARGUMENT if name.partition(".")[0] in other_arguments:
            return False
        case groups.ARGUMENT | groups.DATA_MODULE | groups.HYDRA:
            return name != "files" and not _OF_OPERATION.fullmatch(name) and not _OF_MEMORY.fullmatch(name)
    return False


def changes_experiment(one: Difference, other_arguments: frozenset[str], are_samples_hidden: bool) -> bool:
    """Returns whether this difference from an autosave makes the training another experiment.

    A path that differs only in a date or a job's number does not, because a job can copy its data there. Any other change of a
    data path does if the samples themselves cannot be compared."""
    if one.group != groups.BASE and _PATH.fullmatch(one.name) and groups.differs_only_in_stamp(one):
        return False
    if are_samples_hidden and _PATH_OF_DATA.fullmatch(one.name):
        return True
    is_known = "" not in (one.then, one.now) and (one.is_in_both or one.group not in _OF_LIBRARIES)
    return is_known and is_of_experiment(one.group, one.name, other_arguments)


def is_of_samples(group: str, name: str) -> bool:
    return group == groups.SPLIT or (group, name.rpartition(".")[2]) in ((groups.DATA, "content"), (groups.HASH, "data"))


def _can_be_drawn(one: Difference) -> bool:
    """Returns whether a value can differ only because each start generates it anew, such as a seed, an id or a time stamp.

    Small seeds that are close, or a multiple of 100 apart, are not random: they are computed from the number of a job."""
    if not is_seed(one.name):
        return is_id(one.name, one.now) or groups.differs_only_in_stamp(one)
    if not (one.then.isdecimal() and one.now.isdecimal()):
        return False
    distance = abs(int(one.now) - int(one.then))
    return int(one.now) >= _SMALL_SEED or (distance > 100 and distance % 100 != 0)


def without_drawn(found: list[Difference], stored: Training, own: Training) -> list[Difference]:
    """Returns the differences without those in values that the same command generates anew at each start.

    If a random seed is among those, differences in the samples are dropped too, because the seed can choose them."""
    if not stored.has_command_of(own) or not stored.has_index_of(own):
        return found
    subjects = {one for one in own.drawn or () if stored.drawn is None or one in stored.drawn}
    drawn = [one for one in found if one.subject in subjects and _can_be_drawn(one)]
    has_new_seed = any(is_seed(one.name) for one in drawn)
    return [one for one in found if one not in drawn and not (has_new_seed and is_of_samples(one.group, one.name))]


def experiment_of(training: Training, other_arguments: frozenset[str], has_own_data: bool = False) -> list[tuple[str, str]]:
    """Returns the sorted names and values of the facts on which all machines and all starts of one experiment agree."""
    drawn = training.drawn or []
    bases = training.facts.get(groups.BASE, {})
    has_drawn_seed = CONTENT in drawn or any(map(is_seed, drawn))

    def counts(group: str, name: str, text: str) -> bool:
        if group in (groups.HASH, groups.CONFIGURATION) or (has_own_data and group in (groups.DATA, groups.SPLIT)):
            return False
        if _OF_MEMORY.fullmatch(name) or (group == groups.BASE and name != groups.ORIGIN):
            return False
        if f"{group} {name}" in (*drawn, *bases) or (text.startswith('"') and STAMP.search(text)):
            return False
        return is_of_experiment(group, name, other_arguments) and not (has_drawn_seed and is_of_samples(group, name))

    facts = ((group, name, text) for group, texts in training.facts.items() for name, text in texts.items())
    return sorted((f"{group} {name}", text) for group, name, text in facts if counts(group, name, text))
