"""Decides whether a program takes an autosave. Pure. docs/reference/callbacks.md has the rule as a table."""

from __future__ import annotations

import enum
from typing import NamedTuple

from ._experiment import CONTENT, changes_experiment, is_of_samples, without_drawn
from ._training import SOURCE, Difference, Training, differences


class Autosave(NamedTuple):
    training: Training
    is_final: bool
    is_in_own_directory: bool
    has_owner: bool = False
    """A living process saves in its folder, or has loaded it."""
    is_stage: bool = False
    """A later training of the same program is unfinished, and within this program's reach."""


class Program(NamedTuple):
    training: Training
    needs_command: bool = False
    """Its data cannot be compared, or it shares its directory with unrelated programs. The command then tells them apart."""
    other_arguments: frozenset[str] = frozenset()
    """The arguments of its framework that are no facts of the experiment."""
    are_samples_hidden: bool = False
    """Its data set shows no sample without a call of the program's code."""


class Obstacle(enum.Enum):
    """Why a program leaves an autosave aside."""

    FACTS = enum.auto()
    COMMAND = enum.auto()
    ARRAY_INDEX = enum.auto()
    OWNER = enum.auto()
    FINISHED_ELSEWHERE = enum.auto()


class Verdict(NamedTuple):
    obstacle: Obstacle | None
    """None: the program takes the autosave."""
    differences: list[Difference]
    """Those that are the obstacle, and otherwise all."""


def obstacle_of_place(autosave: Autosave, own: Training) -> Obstacle | None:
    """Whether an unfinished run is within the program's reach. That needs no fact of its experiment."""
    if autosave.is_in_own_directory:
        return None
    if not autosave.training.has_launch_of(own):
        return Obstacle.COMMAND
    if not autosave.training.has_index_of(own):
        return Obstacle.ARRAY_INDEX
    return Obstacle.OWNER if autosave.has_owner else None


def _can_have_shuffled(autosave: Autosave, own: Training) -> bool:
    """Whether this is the same job, whose script can shuffle or split its samples without a seed."""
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
