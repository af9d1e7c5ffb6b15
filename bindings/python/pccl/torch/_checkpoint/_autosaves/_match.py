"""Decides with pure functions whether a program loads an autosave. docs/reference/resuming.md has the rule as a table."""

from __future__ import annotations

import enum
from typing import NamedTuple

from ._experiment import CONTENT, changes_experiment, is_of_samples, without_drawn
from ._training import NAMED, SOURCE, Difference, Training, differences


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
    lineage: int = 0
    """The id of the autosave's run, or 0 if it has not stored one."""
    named: str = ""
    """The checkpoint that the user had named when the autosave's run began, or an empty string."""
    is_replaced: bool = False
    """Whether a later start has begun another run in place of this one, at the user's request."""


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
    named: str = ""
    """The checkpoint from which the user asks to resume, or an empty string."""
    own_runs: frozenset[int] = frozenset()
    """The ids of the runs in which the program has taken part under its present `pccl-run`."""
    trusts_old_run: bool = False
    """Whether the user has said that a change of the code or the data does not matter."""


class Obstacle(enum.Enum):
    """The reason why a program does not load an autosave."""

    FACTS = enum.auto()
    COMMAND = enum.auto()
    ARRAY_INDEX = enum.auto()
    OWNER = enum.auto()
    FINISHED_ELSEWHERE = enum.auto()
    NAMED_CHECKPOINT = enum.auto()
    REPLACED = enum.auto()
    DOUBT = enum.auto()
    """Only the user can know whether the autosave still fits, so the program must not simply begin again either."""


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


def _is_of_code(one: Difference) -> bool:
    return one.group == SOURCE or (one.group == NAMED and one.name.endswith(".py"))


def match(autosave: Autosave, program: Program) -> Verdict:
    """Decides whether the program loads the autosave. An autosave that fits still gives way to what the user has asked for."""
    if (verdict := _compare(autosave, program)).obstacle:
        return verdict
    has_same_job = program.training.has_job_of(autosave.training)
    if autosave.is_replaced:
        return Verdict(Obstacle.REPLACED, verdict.differences)
    if program.named not in ("", autosave.named) and not has_same_job:
        return Verdict(Obstacle.NAMED_CHECKPOINT, verdict.differences)
    if program.trusts_old_run or autosave.is_stage:
        return verdict
    if autosave.is_final:
        return verdict if has_same_job or autosave.lineage in program.own_runs else Verdict(Obstacle.DOUBT, [])
    edits = list(filter(_is_of_code, verdict.differences))
    return Verdict(Obstacle.DOUBT, edits) if edits else verdict


def _compare(autosave: Autosave, program: Program) -> Verdict:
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
    if blocking := [one for one in found if not (program.trusts_old_run and _is_of_code(one))]:
        return Verdict(Obstacle.FACTS, blocking)
    return Verdict(None if autosave.is_in_own_directory else Obstacle.FINISHED_ELSEWHERE, found)
