"""A training as its autosaves describe it, and the differences between two trainings. Pure."""

from __future__ import annotations

import dataclasses
import re
from collections.abc import Iterable
from typing import NamedTuple

Facts = dict[str, dict[str, str]]
"""Texts by group and name. A group is absent until the program knows it."""

# The groups. Autosaves store these words, and messages put them before the name of a fact.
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
"""Autosaves of the releases 2.5 and 2.6 lack some facts, and have hashes of them in their identity."""

ORIGIN = f"{MODEL} name"
"""The fact that names the base model of Transformers."""
LAUNCHED = "command under pccl-run"
"""A fact of the group `PROGRAM`."""
STAMP = re.compile(r"\d\d[-_:]?\d\d[-_:]?\d\d")
"""A date, a time, or the number of a job."""
_DIGEST = re.compile(r"[0-9a-f]{10}")
_LONGEST_VALUE = 60
_MOST_NAMED = 6
_ABSENT = "absent"


@dataclasses.dataclass(frozen=True)
class Training:
    """docs/internals/formats.md describes how an autosave stores it."""

    facts: Facts
    command: str
    """A hash of the command line."""
    recipe: str = ""
    """The same without the options for a loader's workers, and with the weights of a base model in place of its path."""
    directory: str = ""
    array_index: str | None = None
    """It is empty outside a job array, and None if the autosave does not tell."""
    launcher: str = ""
    """A hash that identifies the `pccl-run` that has started the program."""
    start: int = 0
    """How often that `pccl-run` had started the program before."""
    drawn: list[str] | None = None
    """The facts that the program seems to draw at each start. None: the autosave does not tell."""

    def has_command_of(self, other: Training) -> bool:
        return self.command == other.command or self.recipe == other.recipe != ""

    def has_launch_of(self, other: Training) -> bool:
        """The words that `pccl-run --share` has started count too, such as the arguments of a shell script."""
        launched = {one.facts.get(PROGRAM, {}).get(LAUNCHED) or None for one in (self, other)} - {None}
        return self.recipe == other.recipe != "" or (self.command == other.command and len(launched) < 2)

    def is_restart_of(self, other: Training) -> bool:
        return self.launcher == other.launcher != "" and self.start > other.start

    def has_index_of(self, other: Training) -> bool:
        return self.array_index is None or other.array_index is None or self.array_index == other.array_index


class Difference(NamedTuple):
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


def _names(group: str, then: dict[str, str], now: dict[str, str]) -> Iterable[str]:
    """A program need not import all its files at each start, can write one that its command names, and can skip a stage."""
    if group in (SOURCE, NAMED, BASE):
        return then.keys() & now.keys()
    return now if group == EARLIER else then.keys() | now.keys()


def changes(stored: Facts, own: Facts) -> list[Difference]:
    """Compares the groups that both know."""
    return [
        Difference(group, name, stored[group].get(name, _ABSENT), own[group].get(name, _ABSENT))
        for group in own
        if group in stored
        for name in sorted(_names(group, stored[group], own[group]))
        if stored[group].get(name) != own[group].get(name)
    ]


def is_seed(name: str) -> bool:
    return bool(re.search(r"(?i)(seed|random_state)$", name))


def _other_numbers(then: str, now: str) -> set[tuple[str, str]]:
    pairs = zip(re.findall(r"\d+", then), re.findall(r"\d+", now), strict=False)
    return {pair for pair in pairs if pair[0] != pair[1]}


def differs_only_in_stamp(one: Difference) -> bool:
    """A number is a stamp only if it is long and not round, and neither a seed nor a setting of the framework."""
    if one.now.startswith('"'):
        return bool(STAMP.search(one.now)) and re.sub(r"\d+", "0", one.then) == re.sub(r"\d+", "0", one.now)
    is_free = one.group in (HYPERPARAMETER, DATA_MODULE, HYDRA) and not is_seed(one.name)
    return is_free and all(re.fullmatch(r"\d{7,}(?<!000)", text) for text in (one.then, one.now))


def differences(stored: Training, own: Training) -> list[Difference]:
    """Leaves out what only says where a training runs: the path of an equal base, and values that repeat the directory's name."""
    bases = {name for name, _ in stored.facts.get(BASE, {}).items() & own.facts.get(BASE, {}).items()}
    found = changes(stored.facts, own.facts)
    of_directory = _other_numbers(stored.directory, own.directory)

    def is_of_place(one: Difference) -> bool:
        if one.group == PROGRAM:
            return stored.recipe == own.recipe != ""
        if one.group == BASE:  # a hyperparameter can name a file that the training itself writes
            return one.name != ORIGIN and one.name not in (other.subject for other in found)
        return one.subject in bases or (differs_only_in_stamp(one) and _other_numbers(one.then, one.now) <= of_directory)

    return [one for one in found if not is_of_place(one)]
