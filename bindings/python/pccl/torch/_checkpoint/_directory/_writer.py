"""Writes a snapshot to the store, in a background job. No earlier checkpoint changes before the new one is complete."""

from __future__ import annotations

import contextlib
import hashlib
import json
import math
import time
from typing import Any

import torch

from ...._serving import _tell
from .. import _job
from .._catalogue import Catalogue
from .._disk_space import DiskSpace, NoRefusal
from ._background_copy import ChangedDuringCopy
from ._checkpoint import DISCARDED_FILE, MODEL_FILE, Checkpoint, Stage, pack_manifest, stem
from ._export import export, present_model
from ._shards import Shard
from ._snapshot import Snapshot
from ._tensor_file import TYPE_NAMES, Damaged, TensorFile, checksum


class FrozenChanged(NoRefusal):
    """The program has changed frozen parameters, which the snapshot has not copied. The exception's arguments are their names."""


class NotExported(Exception):
    """The checkpoint is complete, but `model.safetensors` could not be updated."""


def _check_finite(snapshot: Snapshot) -> None:
    for name in snapshot.finite:
        _job.note_progress()
        if (values := snapshot.tensors[name].values).is_floating_point() and values.numel() and values.element_size() > 1:
            if not all(map(math.isfinite, torch.aminmax(values))):
                raise FloatingPointError(f"{name} is infinite or not a number")


def _file_of(shards: dict[str, Shard], keeps_checksums: bool) -> tuple[TensorFile, dict[str, Any]]:
    """Returns the safetensors file for these shards, and their manifest entries, which still lack the checksums."""
    entries: dict[str, Any] = {
        name: {"dtype": TYPE_NAMES[one.values.dtype], "shape": list(one.values.shape), "whole": one.whole, "offset": one.offset}
        for name, one in shards.items()
    }
    forms = {name: (one["dtype"], one["shape"]) for name, one in entries.items()}
    file = TensorFile(forms, lambda name: shards[name].values, {}, keeps_checksums)
    return file, {name: one | {"begin": file.begins[name]} for name, one in entries.items()}


class Writer:
    """Writes one process's files of each checkpoint. Rank 0 also removes old checkpoints and exports the model."""

    def __init__(self, catalogue: Catalogue[Checkpoint], rank: int, processes: int) -> None:
        self._catalogue = catalogue
        self._store = catalogue.store
        self._rank = rank
        self._processes = processes
        self._failed = ""
        """The folder of the last save if that has not succeeded, and otherwise empty."""
        self.written = ""
        """The last checkpoint folder into which this process has written all its files.

        It is empty if there is none, or if a save has found that folder removed or damaged."""
        self.written_at = 0.0
        """The monotonic time at which this process last completed its files of a checkpoint, which is before the model's
        export."""
        self._others: tuple[int | None, set[str]] = None, set()
        """The id of this peer's group at the last save, and the checkpoint folders of other groups that existed then."""
        self._sightings = 0
        self.resumed = 0
        """The id of the group of peers (the "founding") that saved the checkpoint from which this peer has resumed."""
        self._disk_space = DiskSpace(catalogue, processes)
        self._frozen: dict[str, int] = {}
        """The checksums of the frozen parameters from before the snapshot. If they are still the same afterwards, the parameters
        have not changed, and belong to the snapshot's step."""

    def note_frozen(self, snapshot: Snapshot) -> None:
        self._frozen = {name: checksum(shard.values) for name, shard in snapshot.frozen.items()}

    def write(self, folder: str, snapshot: Snapshot, exports: bool) -> None:
        """Writes a snapshot to `folder`. Rank 0 then exports the model if `exports` is set, or if the store has no exported model
        yet."""
        catalogue = self._catalogue
        if self._failed:
            self._store.reconnect()
        # Remove the incomplete folder of the failed save, to which no process writes any more.
        if self._rank == 0 and self._failed not in ("", folder):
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
        except (FileNotFoundError, Damaged):
            # Another peer with a more advanced checkpoint can have removed the folder. That is no failure.
            self.written = ""
            if not any(one.folder != folder and one.progress >= snapshot.manifest["progress"] for one in catalogue.scan()):
                raise

    def discard(self, folder: str) -> None:
        """Gives up a save before this process has written to `folder`. A file tells rank 0 not to wait for this process."""
        self._failed = folder
        if self._rank != 0:
            self._store.write(f"{folder}/{DISCARDED_FILE}", lambda: [b"\n"], 1, folder)

    def _complete(self, checkpoint: Checkpoint, snapshot: Snapshot, exports: bool) -> None:
        """Removes old checkpoints, and then exports the model. The removal comes first because it frees space for the export."""
        catalogue = self._catalogue
        size = self._processes * snapshot.size
        checkpoint.in_memory = snapshot.tensors | snapshot.frozen
        checkpoint.in_memory |= {name: checkpoint.in_memory[first] for name, first in snapshot.aliases.items()}
        try:
            self._look_for_other_fleet(checkpoint, whole := catalogue.prune(checkpoint))
            catalogue.remove_model_only(checkpoint, whole)
            # Keep space for several checkpoints free, because the program writes its own files too.
            self._disk_space.make_for(3 * size)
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
        """Warns if a separate group of peers saves in the same directory.

        It warns only when it finds new checkpoints of others for the second time, because a single one can be the late save of a
        peer that was asleep."""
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
        """Writes the file of frozen parameters unless the store has it, and returns their manifest entries. The file's name is a
        hash of its content, so all checkpoints and peers share it."""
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
        """Waits until all processes have written their files, and returns the checkpoint. It polls the store instead of asking
        the processes, because they can have ended."""
        began = time.monotonic()
        while (checkpoint := self._catalogue.open(folder)) is None:
            if self._processes == 1 or (waited_s := time.monotonic() - began) > limit_s:
                raise Damaged(f"{folder} lacks the files of a process")
            if DISCARDED_FILE in self._store.names(folder):
                raise ChangedDuringCopy("another process has changed a tensor while it was copied from the GPU")
            time.sleep(min(0.01 + waited_s / 4, 1.0))
        return checkpoint
