"""Finds the autosaves in a program's directory, and in the directories of its earlier starts."""

from __future__ import annotations

import dataclasses
import glob
import os
import re
from typing import Any, NamedTuple

from ..._base._locks import Attempt, Lock
from .._catalogue import Catalogue
from .._claim import Claim
from .._directory._checkpoint import Stage
from .._store import Store
from ._entry import Entry
from ._match import Autosave, obstacle_of_place
from ._training import DATA, EARLIER, HASH, OPTIMIZER, SPLIT, STAMP, Training, changes, digest

_STAMPED = re.compile(rf"[^/]*{STAMP.pattern}[^/]*")
LOOK_S = 0.1
"""How many seconds to wait for the lock of an autosave folder.

A program that only tests whether the folder is in use holds that lock for less than this."""


class Identity(NamedTuple):
    """The three hashes with which the name of a training's autosave folder begins. `data` is empty if it is not known."""

    settings: str
    command: str
    data: str

    def __str__(self) -> str:
        return "-".join(self)


class Found(NamedTuple):
    """An autosave that the search has found."""

    run: str
    """The path of the folder that holds all autosaves of this autosave's training."""
    entry: Entry
    autosave: Autosave

    @property
    def name(self) -> str:
        """A name of the autosave's run that stays the same if the directory moves."""
        return f"{self.run.rpartition('/')[2]}/{self.entry.lineage}"

    @property
    def path(self) -> str:
        return f"{self.run}/{self.entry.folder}/{self.entry.head['target']}"


def identity_in(head: dict[str, Any]) -> Identity:
    return Identity(*(*head["identity"].split("-"), "", "")[:3])


def name_of_run(head: dict[str, Any]) -> str:
    return digest(head.get("lineage"), head.get("rollbacks"))


def owner_file(run: str) -> str:
    """Returns the path of the file on which each process that uses the autosave folder `run` holds a shared lock."""
    parent, name = run.rsplit("/", 1)
    return f"{parent}/.pccl-owner-{name}"


def _has_owner(run: str) -> bool:
    return os.path.exists(file := owner_file(run)) and Lock(file).look(LOOK_S) is Attempt.BUSY


def _training_in(head: dict[str, Any], identity: Identity, directory: str) -> Training:
    if (start := head.get("start")) is None:
        return Training((head["facts"] or {}) | {HASH: identity._asdict()}, identity.command, directory=directory)
    known = {field.name for field in dataclasses.fields(Training)}
    return Training(head["facts"], identity.command, **{name: value for name, value in start.items() if name in known})


def _candidates(whole: list[Entry]) -> list[Entry]:
    """Returns the checkpoints of one folder that a program may load.

    A finished run is never resumed from before its end, so only its final checkpoints count. Unfinished checkpoints of another
    experiment count too: two experiments that begin together can share a folder if they differ only in data or optimizer, which
    are not known when the folder is named."""

    def is_apart(one: Entry, final: Entry) -> bool:
        late = {group: texts for group, texts in (one.head["facts"] or {}).items() if group in (DATA, SPLIT, OPTIMIZER)}
        return one.lineage != final.lineage and bool(changes(final.head["facts"] or {}, late))

    finals = [one for one in whole if one.stage is Stage.FINISHED]
    return [one for one in whole if one in finals or all(is_apart(one, final) for final in finals)]


def runs_in(top: Store) -> list[str]:
    return [f"{top.root}/{name}" for name in top.names() if top.is_folder(name)]


def runs_of_earlier_starts(top: Store, own: Training) -> list[str]:
    """Returns the autosave folders of the same command in directories whose names differ only in a time stamp or a job number.

    Some trainers put the time of each start, or the number of its job, into the name of their directory."""
    pattern = _STAMPED.sub(lambda found: re.sub(r"\d+", "[0-9]*", found[0]), glob.escape(top.root))
    hashes = () if top.is_remote else (own.command, own.recipe)
    return [run.replace(os.sep, "/") for one in hashes for run in glob.glob(f"{pattern}/*-{one}-*") if os.path.isdir(run)]


def found_in(top: Store, runs: list[str], own: Training, identity: Identity | None, held: set[str]) -> list[Found]:
    """Returns the autosaves in the folders `runs` that a program may load.

    `held` names the folders that this process has locked itself, which do not count as in use by another program."""
    found = []
    for run in runs:
        store = top.at(run)
        (parent, name) = run.rsplit("/", 1)
        has_owner = parent != top.root and run not in held and _has_owner(run)
        for entry in _candidates(Catalogue(store, Claim.read(store) or Claim(""), Entry).scan()):
            stored = identity if identity and name == str(identity) and not entry.head["facts"] else identity_in(entry.head)
            training = _training_in(entry.head, stored, os.path.dirname(parent))
            autosave = Autosave(
                training=training,
                is_final=entry.stage is Stage.FINISHED,
                is_in_own_directory=parent == top.root,
                has_owner=has_owner,
                lineage=entry.lineage,
                named=entry.head.get("named", ""),
            )
            found.append(Found(run, entry, autosave))
    replaced = {name for one in found for name in one.entry.head.get("replaces", ())}
    found = [one._replace(autosave=one.autosave._replace(is_replaced=one.name in replaced)) for one in found]
    resumable = [one.autosave for one in found if not one.autosave.is_final and not one.autosave.is_replaced]
    unfinished = [one for one in resumable if not obstacle_of_place(one, own)]
    stages = {name for one in unfinished for name in one.training.facts.get(EARLIER, {}).values()}
    return [one._replace(autosave=one.autosave._replace(is_stage=name_of_run(one.entry.head) in stages)) for one in found]
