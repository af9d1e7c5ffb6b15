"""Writes a snapshot to the store, in a job. No earlier checkpoint changes before the new one is whole."""

from __future__ import annotations

import contextlib
import hashlib
import json
import math
import time
from typing import Any

import torch

from ..._serving import _tell
from . import _job
from ._catalogue import Catalogue
from ._checkpoint import MODEL_FILE, Checkpoint, Stage, pack_manifest, stem
from ._disk_space import DiskSpace, NoRefusal
from ._export import export, present_model
from ._shards import Shard
from ._snapshot import Snapshot
from ._tensor_file import TYPE_NAMES, Damaged, TensorFile, checksum


class FrozenChanged(NoRefusal):
    """The program has written frozen parameters that the snapshot has no copy of. The arguments are their names."""


class NotExported(Exception):
    """The checkpoint is whole, and the model's file is not up to date."""


def _check_finite(snapshot: Snapshot) -> None:
    for name in snapshot.finite:
        _job.note_progress()
        if (values := snapshot.tensors[name].values).is_floating_point() and values.numel() and values.element_size() > 1:
            if not all(map(math.isfinite, torch.aminmax(values))):
                raise FloatingPointError(f"{name} is infinite or not a number")


def _file_of(shards: dict[str, Shard], keeps_checksums: bool) -> tuple[TensorFile, dict[str, Any]]:
    """The file, and the manifest's entries for it without their checksums."""
    entries: dict[str, Any] = {
        name: {"dtype": TYPE_NAMES[one.values.dtype], "shape": list(one.values.shape), "whole": one.whole, "offset": one.offset}
        for name, one in shards.items()
    }
    forms = {name: (one["dtype"], one["shape"]) for name, one in entries.items()}
    file = TensorFile(forms, lambda name: shards[name].values, {}, keeps_checksums)
    return file, {name: one | {"begin": file.begins[name]} for name, one in entries.items()}


class Writer:
    def __init__(self, catalogue: Catalogue[Checkpoint], rank: int, processes: int) -> None:
        self._catalogue = catalogue
        self._store = catalogue.store
        self._rank = rank
        self._processes = processes
        self._failed = ""
        """The folder of the last save, unless that has succeeded."""
        self.written = ""
        """The last folder that has this process's files."""
        self.written_at = 0.0
        """When that was so. The export comes later."""
        self._others: tuple[int | None, set[str]] = None, set()
        self._sightings = 0
        self.resumed = 0
        """`resumed` is the founding of the checkpoint that this peer has loaded."""
        self._disk_space = DiskSpace(catalogue, processes)
        self._frozen: dict[str, int] = {}
        """Checksums from before the snapshot. If they still hold after it, it has the values of its own moment."""

    def note_frozen(self, snapshot: Snapshot) -> None:
        self._frozen = {name: checksum(shard.values) for name, shard in snapshot.frozen.items()}

    def write(self, folder: str, snapshot: Snapshot, exports: bool) -> None:
        """The first save `exports` in any case."""
        catalogue = self._catalogue
        if self._failed:
            self._store.reconnect()
        if self._rank == 0 and self._failed not in ("", folder):  # no process writes there any more
            with contextlib.suppress(OSError, Damaged):
                if catalogue.open(self._failed) is None:
                    catalogue.remove(self._failed)
        self._failed = folder
        began = time.monotonic()
        try:
            _check_finite(snapshot)
            self._disk_space.write("claim", lambda: catalogue.claim.check(self._store, snapshot.manifest["rollbacks"]))
            if folder != self.written:
                self._disk_space.write("checkpoint", lambda: self._write_own(folder, snapshot))
                self.written_at = time.monotonic()
            self.written = folder
            if self._rank == 0 and not snapshot.manifest.get("is_brief"):
                whole = self._await_others(folder, _job.STALL_S / 2 + 2 * (time.monotonic() - began))
                self._complete(whole, snapshot, exports)
            self._failed = ""
        except (FileNotFoundError, Damaged):  # a peer with a further checkpoint can have removed the folder
            self.written = ""
            if not any(one.folder != folder and one.progress >= snapshot.manifest["progress"] for one in catalogue.scan()):
                raise

    def _complete(self, checkpoint: Checkpoint, snapshot: Snapshot, exports: bool) -> None:
        """The removal comes first, because it makes room for the export."""
        catalogue = self._catalogue
        size = self._processes * snapshot.size
        checkpoint.in_memory = snapshot.tensors | snapshot.frozen
        checkpoint.in_memory |= {name: checkpoint.in_memory[first] for name, first in snapshot.aliases.items()}
        try:
            self._look_for_other_fleet(checkpoint, whole := catalogue.prune(checkpoint))
            catalogue.remove_model_only(checkpoint, whole)
            self._disk_space.make_for(3 * size)  # the program writes files too
        except OSError as error:
            _tell(f"old checkpoints cannot be removed: {error}. The next save tries again")
        try:
            if exports or not present_model(self._store):
                self._disk_space.write(
                    "model", lambda: export(self._store, checkpoint, catalogue.scan, self.resumed, catalogue.set_aside)
                )
        except (FileNotFoundError, Damaged):
            raise
        except Exception as error:
            raise NotExported(f"{MODEL_FILE} is not updated: {error}") from error

    def _look_for_other_fleet(self, new: Checkpoint, whole: list[Checkpoint]) -> None:
        """One late save can be that of a peer that has slept."""
        own = new.head["founding"]
        others = {one.folder for one in whole if one.head.get("founding", own) != own}
        (before, known) = self._others
        self._others = (own, others)
        if before == own and others - known:
            self._sightings += 1
            if self._sightings == 2:
                _tell(f"peers of another master save in {self._store.url} too. End one fleet, or give each its own directory")

    def _write_own(self, folder: str, snapshot: Snapshot) -> None:
        entries = self._write_frozen(folder, snapshot) if snapshot.frozen else {}
        file, own = _file_of(snapshot.tensors, keeps_checksums=True)
        name = stem(folder, self._rank, self._processes)
        self._store.write(f"{name}.safetensors", file.content, file.size, folder)
        entries |= {tensor: entry | {"crc32": file.checksums[tensor]} for tensor, entry in own.items()}
        entries |= {alias: entries[first] for alias, first in snapshot.aliases.items()}
        text = pack_manifest(snapshot.manifest | {"tensors": entries})
        self._store.write(f"{name}.json", lambda: [text], len(text), folder)

    def _write_frozen(self, folder: str, snapshot: Snapshot) -> dict[str, Any]:
        """The name of the file follows from its content, so all checkpoints and peers share it."""
        file, entries = _file_of(snapshot.frozen, keeps_checksums=False)
        entries = {name: entry | {"crc32": checksum(snapshot.frozen[name].values)} for name, entry in entries.items()}
        name = f"frozen-{hashlib.sha256(json.dumps(entries).encode()).hexdigest()[:32]}.safetensors"
        program_waits = snapshot.manifest["progress"][-1] != Stage.TRAINING

        def compare() -> None:
            changed = [name for name, entry in entries.items() if entry["crc32"] != self._frozen.get(name)]
            if changed and not program_waits:
                raise FrozenChanged(*changed)

        def content() -> Any:
            yield from file.content()
            self.note_frozen(snapshot)
            compare()

        compare()
        if name in self._store.damaged or name not in self._store.names() or self._store.size(name) != file.size:
            self._store.write(name, content, file.size, folder)
            self._store.damaged.discard(name)
        return {tensor: entry | {"frozen": name} for tensor, entry in entries.items()}

    def _await_others(self, folder: str, limit_s: float) -> Checkpoint:
        """Asks the store instead of the processes, which can have ended."""
        began = time.monotonic()
        while (checkpoint := self._catalogue.open(folder)) is None:
            if self._processes == 1 or (waited_s := time.monotonic() - began) > limit_s:
                raise Damaged(f"{folder} lacks the files of a process")
            time.sleep(min(0.01 + waited_s / 4, 1.0))
        return checkpoint
