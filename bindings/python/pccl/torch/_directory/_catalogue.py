"""The checkpoints of a directory, which other peers can write to at any time: their order, and the removal of old ones."""

from __future__ import annotations

import contextlib
import re

from ..._serving import _tell
from ._checkpoint import Checkpoint
from ._store import Store
from ._tensor_file import Damaged

_KEPT_STEPS = 3
_FOLDER = re.compile(r"step-(\d{9,})-[0-9a-f]{16}")
_MANIFEST = re.compile(r"\d+-of-(\d+)\.json")
_OURS = re.compile(r"\d+-of-\d+\.(json|safetensors)|[0-9a-f]{16}\.partial|probe")


def folder_name(step: int, token: int) -> str:
    return f"step-{step:09d}-{token:016x}"


def _step_of(folder: str) -> int:
    return int(folder.split("-")[1])


class Catalogue:
    def __init__(self, store: Store) -> None:
        self.store = store
        self._found: dict[str, Checkpoint | None] = {}
        self.damaged: dict[str, str] = {}
        """The reasons, by folder."""
        self.leftovers: set[str] = set()
        """Folders that were incomplete when this peer began."""
        self.own: set[str] = set()
        """Folders that this peer has begun with or written. Only they count towards the kept steps: the saves of many peers
        would otherwise remove each checkpoint before a newcomer has read it."""

    def note_damage(self, folder: str, why: str) -> None:
        self.damaged[folder] = why
        _tell(f"checkpoint {folder} is damaged or was removed: {why}. This peer does not use it")

    def open(self, folder: str) -> Checkpoint | None:
        """None: a process has not written its manifest, which it does last."""
        counts = [int(found[1]) for found in map(_MANIFEST.fullmatch, self.store.names(folder)) if found]
        return Checkpoint(self.store, folder, counts[0]) if counts and len(counts) == counts[0] else None

    def scan(self) -> list[Checkpoint]:
        """The whole checkpoints, the furthest first."""
        found: dict[str, Checkpoint | None] = dict.fromkeys(sorted(filter(_FOLDER.fullmatch, self.store.names())))
        for folder in found.keys() - self.damaged.keys():
            try:
                found[folder] = self._found.get(folder) or self.open(folder)
            except Damaged as error:
                if folder in self.store.names():  # or another peer has removed it
                    self.note_damage(folder, str(error))
        self._found = found
        return sorted(filter(None, found.values()), key=lambda one: one.progress, reverse=True)

    def incomplete(self) -> set[str]:
        return {folder for folder, found in self._found.items() if found is None and folder not in self.damaged}

    def remove(self, folder: str) -> None:
        for name in sorted(filter(_OURS.fullmatch, self.store.names(folder)), key=lambda name: not _MANIFEST.fullmatch(name)):
            self.store.remove(f"{folder}/{name}")
        self.store.remove_if_empty(folder)

    def remove_leftovers(self, until_step: float) -> None:
        """After `scan`."""
        for folder in self.leftovers & self.incomplete():
            if _step_of(folder) <= until_step:
                self.remove(folder)

    def prune(self, new: Checkpoint) -> None:
        """Removes only what is behind `new`, and keeps the furthest checkpoint of every lineage."""
        whole, lineage = self.scan(), new.head["record"]["lineage"]
        furthest = {one.head["record"]["lineage"]: one for one in reversed(whole)}
        behind = [one for one in whole if one.progress <= new.progress and one.head["name"] == new.head["name"]]
        self.own = self.own & self._found.keys() | {new.folder}
        counted = [one for one in behind if one.folder in self.own and one.head["record"]["lineage"] == lineage]
        steps = list(dict.fromkeys(one.position.count for one in counted))[:_KEPT_STEPS]
        self.remove_leftovers(new.position.count)
        if len(steps) < _KEPT_STEPS:
            return
        old = [one for one in behind if one.position.count < min(steps) and one not in furthest.values()]
        unused: set[str] = set()
        with contextlib.suppress(Damaged):  # another peer is removing them
            used = {file for one in whole if one not in old for file in one.frozen_files()}
            unused = {file for one in old for file in one.frozen_files()} - used
        for folder, found in self._found.items():
            if found in old or (found is None and _step_of(folder) < min(steps)):
                self.remove(folder)
        for file in unused:
            self.store.remove(file)
