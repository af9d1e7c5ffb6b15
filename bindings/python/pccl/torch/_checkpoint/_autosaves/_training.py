"""Defines the description of a training that autosaves store, and compares two such descriptions. The functions are pure."""

from __future__ import annotations

import dataclasses
import hashlib
import re
from collections.abc import Iterable
from typing import NamedTuple

Facts = dict[str, dict[str, str]]
"""The settings and properties (facts) of a training as texts, by group and name. A group is absent until it is known."""

# These constants name the groups of facts. Autosaves store these words, and messages put them before the name of a fact.
PROGRAM = "the program's"
SOURCE = "the file"
NAMED = "the command's file"
HYDRA = "Hydra's"
EARLIER = "the earlier training"
TRAINING = "the training's"
TRAINER = "the trainer's"
ARGUMENT = "the argument"
HYPERPARAMETER = "the hyperparameter"
DATA_MODULE = "the data module's"
MODEL = "the model's"
CONFIGURATION = "the configuration's"
ADAPTER = "the adapter's"
OPTIMIZER = "the optimizer's"
DATA = "the data's"
SPLIT = "the split's"
BASE = "the weights at"
HASH = "the hash of the"
"""The group for the hashes in a folder's name. They replace the facts that autosaves of the releases 2.5 and 2.6 lack."""

ORIGIN = f"{MODEL} name"
"""The full name of the fact that holds the name or path of the pretrained model in Transformers."""
LAUNCHED = "command under pccl-run"
"""The name of the fact, in the group `PROGRAM`, that holds a hash of the command which `pccl-run --share` has started."""
STAMP = re.compile(r"\d\d[-_:]?\d\d[-_:]?\d\d")
"""Matches six digits that look like a date, a time, or the number of a job."""
_DIGEST = re.compile(r"[0-9a-f]{10}")
_LONGEST_VALUE = 60
_MOST_NAMED = 6
_ABSENT = "absent"


@dataclasses.dataclass(frozen=True)
class Training:
    """Describes one training and the program start that ran it. docs/internals/formats.md says how an autosave stores this."""

    facts: Facts
    command: str
    """A hash of the command line."""
    recipe: str = ""
    """A hash of the command line without the options for a loader's workers, and with the weights of a pretrained model in place
    of its path."""
    directory: str = ""
    array_index: str | None = None
    """The task's index in a cluster's job array. It is empty outside an array, and None if the autosave has not stored it."""
    launcher: str = ""
    """A hash that identifies the `pccl-run` that has started the program."""
    start: int = 0
    """How many times the same `pccl-run` process had started the program before this start."""
    drawn: list[str] | None = None
    """The names of the facts that the program seems to generate anew at each start, such as a random seed.

    It is None if the autosave has not stored them."""
    job: str = ""
    """A hash that identifies the job of Slurm, SkyPilot or Kubernetes across its restarts. It is empty outside such a job."""
    requeues: int = 0
    """How many times Slurm had restarted that job before this start."""

    def has_command_of(self, other: Training) -> bool:
        return self.command == other.command or self.recipe == other.recipe != ""

    def has_launch_of(self, other: Training) -> bool:
        """Returns whether both trainings were started by the same command.

        Unlike `has_command_of`, this also compares the command that `pccl-run --share` has started, such as the arguments of a
        shell script."""
        launched = {one.facts.get(PROGRAM, {}).get(LAUNCHED) or None for one in (self, other)} - {None}
        return self.recipe == other.recipe != "" or (self.command == other.command and len(launched) < 2)

    def has_job_of(self, other: Training) -> bool:
        """Returns whether the same `pccl-run`, or the same job of a scheduler, has started both trainings."""
        return self.launcher == other.launcher != "" or self.job == other.job != ""

    def is_restart_of(self, other: Training) -> bool:
        """Returns whether this start repeats the other. A job can also run its program several times on purpose."""
        is_requeued = self.job == other.job != "" and self.requeues > other.requeues
        return is_requeued or (self.launcher == other.launcher != "" and self.start > other.start)

    def has_index_of(self, other: Training) -> bool:
        return self.array_index is None or other.array_index is None or self.array_index == other.array_index


class Difference(NamedTuple):
    """One fact whose value in an autosave (`then`) differs from its value in this program (`now`)."""

    group: str
    name: str
    then: str
    now: str

    @property
    def subject(self) -> str:
        return f"{self.group} {self.name}"

    @property
    def is_in_both(self) -> bool:
        return _ABSENT not in (self.then, self.now)

    def __str__(self) -> str:
        is_readable = all(len(one) <= _LONGEST_VALUE and not _DIGEST.search(one) for one in (self.then, self.now))
        return f"{self.subject} is {self.now} instead of {self.then}" if is_readable else f"{self.subject} has changed"


def listed(found: list[Difference]) -> str:
    rest = len(found) - _MOST_NAMED
    return "; ".join(map(str, found[:_MOST_NAMED])) + (f"; and {rest} more" if rest > 0 else "")


def is_mark_of_loading(group: str, name: str) -> bool:
    """Returns whether a fact only says how PEFT has loaded an adapter's configuration, so that comparisons must ignore it."""
    return group == ADAPTER and name.endswith("._peft_version_missing")


def _names(group: str, then: dict[str, str], now: dict[str, str]) -> Iterable[str]:
    """Returns the names of the facts in `group` to compare.

    Some groups ignore a fact that one side lacks: a program need not import all its files at each start, can write a file that
    its command names, and can skip an earlier training."""
    if group in (SOURCE, NAMED, BASE):
        return then.keys() & now.keys()
    return now if group == EARLIER else then.keys() | now.keys()


def digest(*facts: object) -> str:
    return hashlib.sha256(repr(facts).encode()).hexdigest()[:10]


def _are_equal(stored: str | None, own: str | None) -> bool:
    """Returns whether two values of a fact are equal. A stored autosave can have the text of a value that is now hashed."""
    return own in (stored, digest(stored))


def changes(stored: Facts, own: Facts) -> list[Difference]:
    """Returns the facts that differ between `stored` and `own`, in the groups that both have."""
    return [
        Difference(group, name, stored[group].get(name, _ABSENT), own[group].get(name, _ABSENT))
        for group in own
        if group in stored
        for name in sorted(_names(group, stored[group], own[group]))
        if not _are_equal(stored[group].get(name), own[group].get(name)) and not is_mark_of_loading(group, name)
    ]


def is_seed(name: str) -> bool:
    return bool(re.search(r"(?i)(seed|random_state)$", name))


def _other_numbers(then: str, now: str) -> set[tuple[str, str]]:
    pairs = zip(re.findall(r"\d+", then), re.findall(r"\d+", now), strict=False)
    return {pair for pair in pairs if pair[0] != pair[1]}


def differs_only_in_stamp(one: Difference) -> bool:
    """Returns whether two values differ only in a date, a time or a job's number.

    A bare number counts as such only if it is long and not round, and is neither a seed nor a setting of the framework."""
    if one.now.startswith('"'):
        return bool(STAMP.search(one.now)) and re.sub(r"\d+", "0", one.then) == re.sub(r"\d+", "0", one.now)
    is_free = one.group in (HYPERPARAMETER, DATA_MODULE, HYDRA) and not is_seed(one.name)
    return is_free and all(re.fullmatch(r"\d{7,}(?<!000)", text) for text in (one.then, one.now))


def differences(stored: Training, own: Training) -> list[Difference]:
    """Returns the facts that differ between two trainings, except those that only say where a training runs.

    Those are the path of a pretrained model with equal weights, and values that repeat the time stamp in the directory's name."""
    bases = {name for name, _ in stored.facts.get(BASE, {}).items() & own.facts.get(BASE, {}).items()}
    found = changes(stored.facts, own.facts)
    of_directory = _other_numbers(stored.directory, own.directory)

    def is_of_place(one: Difference) -> bool:
        if one.group == PROGRAM:
            return stored.recipe == own.recipe != ""
        # Other weights at an unchanged path are ignored, except for the pretrained model of Transformers, because a
        # hyperparameter can name a file that the training itself writes.
        if one.group == BASE:
            return one.name != ORIGIN and one.name not in (other.subject for other in found)
        return one.subject in bases or (differs_only_in_stamp(one) and _other_numbers(one.then, one.now) <= of_directory)

    return [one for one in found if not is_of_place(one)]
