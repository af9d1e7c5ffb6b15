"""Decides with pure functions whether a program loads an autosave. docs/reference/callbacks.md has the rule as a table."""

from __future__ import annotations

import enum
from typing import NamedTuple

from ._experiment import CONTENT, changes_experiment, is_of_samples, without_drawn
from ._training import SOURCE, Difference, Training, differences


class Autosave(NamedTuple):
    """Describes a stored autosave, as far as the decision to load it needs that."""

    training: Training
    is_final: bool
    """Whether the autosave has the final model of a finished run."""
    is_in_own_directory: bool
    """Whether the autosave is in the program's present directory, and not in that of an earlier start."""
    has_owner: bool = False
    """Whether another running process saves in this autosave's folder, or has loaded the autosave."""
    is_stage: bool = False
    """Whether this autosave's run is an earlier stage of an unfinished training that this program could resume."""


class Program(NamedTuple):
    """Describes the starting program that looks for an autosave to load."""

    training: Training
    needs_command: bool = False
    """Whether an autosave must also have the same command line.

    That is needed if the program's data cannot be compared, or if it shares its directory with unrelated programs."""
    other_arguments: frozenset[str] = frozenset()
    """The names of the framework's arguments that can change without making the training another experiment."""
    are_samples_hidden: bool = False
    """Whether the data set's samples cannot be compared, because reading one would run the program's code."""


class Obstacle(enum.Enum):
    """The reason why a program does not load an autosave."""

    FACTS = enum.auto()
    COMMAND = enum.auto()
    ARRAY_INDEX = enum.auto()
    OWNER = enum.auto()
    FINISHED_ELSEWHERE = enum.auto()


class Verdict(NamedTuple):
    """The decision whether a program loads an autosave, with the differences between their trainings."""

    obstacle: Obstacle | None
    """The reason why the program does not load the autosave, or None if it does."""
    differences: list[Difference]
    """The differences that prevent the loading if the obstacle is `FACTS`. Otherwise these are all differences."""


def obstacle_of_place(autosave: Autosave, own: Training) -> Obstacle | None:
    """Returns why the program must not resume an unfinished run from another directory, or None if it may.

    The check uses only the command, the job array index and the folder's lock, and no settings or data."""
    if autosave.is_in_own_directory:
        return None
    if not autosave.training.has_launch_of(own):
        return Obstacle.COMMAND
    if not autosave.training.has_index_of(own):
        return Obstacle.ARRAY_INDEX
    return Obstacle.OWNER if autosave.has_owner else None


def _can_have_shuffled(autosave: Autosave, own: Training) -> bool:
    """Returns whether the same job has written the autosave, and its script can have shuffled or split the samples without a
    seed."""
    stored = autosave.training
    is_unseeded = autosave.is_in_own_directory and CONTENT in (own.drawn or ())
    return (is_unseeded or own.is_restart_of(stored)) and stored.has_launch_of(own) and stored.has_index_of(own)


def match(autosave: Autosave, program: Program) -> Verdict:
    stored = autosave.training
    own = program.training
    found = differences(stored, own)
    chosen = without_drawn(found, stored, own)
    if not autosave.is_final:
        if _can_have_shuffled(autosave, own):
            chosen = [one for one in chosen if not is_of_samples(one.group, one.name)]
        if of_experiment := [
            one for one in chosen if changes_experiment(one, program.other_arguments, program.are_samples_hidden)
        ]:
            return Verdict(Obstacle.FACTS, of_experiment)
        lacks_command = program.needs_command and not stored.has_command_of(own)
        return Verdict(Obstacle.COMMAND if lacks_command else obstacle_of_place(autosave, own), found)
    if autosave.is_stage or own.is_restart_of(stored):
        blocking = [one for one in chosen if one.group != SOURCE or not autosave.is_stage]
        return Verdict(Obstacle.FACTS, blocking) if blocking else Verdict(None, found)
    if found:
        return Verdict(Obstacle.FACTS, found)
    return Verdict(None if autosave.is_in_own_directory else Obstacle.FINISHED_ELSEWHERE, [])
