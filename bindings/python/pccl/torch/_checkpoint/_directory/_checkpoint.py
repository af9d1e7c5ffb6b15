"""Reads one checkpoint: a folder with a manifest and a tensor file for each process. Reading runs no code from these files."""

from __future__ import annotations

import contextlib
import enum
import functools
import json
import math
import re
import zlib
from collections.abc import Callable, Iterator, Sequence
from typing import Any, ClassVar, Self

import torch

from ..._model._encoding import items_of
from ..._trainer._record import Position, RunState
from .._store import Store
from ._held import Held
from ._read_ahead import ReadAhead
from ._shards import Shard, overlaps
from ._tensor_file import TYPE_NAMES, TYPES, Damaged, checksum, read_header, read_tensor

FORMAT = 1
MODEL_FILE = "model.safetensors"
FROZEN_FILE = re.compile(r"frozen-[0-9a-f]{32}\.safetensors")
MANIFEST = re.compile(r"\d+-of-(\d+)\.json")
DISCARDED_FILE = "discarded"
"""Marks an incomplete checkpoint whose files one process will never write."""
_OURS = re.compile(r"\d+-of-\d+\.(json|safetensors)|[0-9a-f]{16}\.partial|probe|" + DISCARDED_FILE)
"""Matches the files that PCCL writes into a checkpoint's folder. PCCL removes no other files."""


class Stage(enum.IntEnum):
    """The moment at which a peer has saved: during its training loop, after the loop, or after a loop that has finished the run.

    Manifests store these numbers."""

    TRAINING, ENDED, FINISHED = range(3)


def folder_name(step: int, token: int) -> str:
    return f"step-{step:09d}-{token:016x}"


def stem(folder: str, rank: int, processes: int) -> str:
    return f"{folder}/{rank}-of-{processes}"


def pack_manifest(content: dict[str, Any]) -> bytes:
    text = json.dumps({"format": FORMAT, **content}).encode()
    return b'{"crc32": %d, "content": %s}\n' % (zlib.crc32(text), text)


def _read_manifest(store: Store, file: str) -> dict[str, Any]:
    try:
        found = re.fullmatch(rb'\{"crc32": (\d{1,10}), "content": (.*)\}\n', store.read(file))
    except FileNotFoundError:
        raise Damaged(f"{file} is missing") from None
    if not found or zlib.crc32(found[2]) != int(found[1]):
        raise Damaged(f"the checksum of {file} is wrong")
    content: dict[str, Any] = json.loads(found[2])
    if content["format"] != FORMAT:
        raise ValueError(
            f"checkpoint {file} cannot be loaded: it has format {content['format']}, and this release reads format {FORMAT}. "
            "Use the release of PCCL that has saved it, or a newer one"
        )
    return content


class Saved:
    """A complete checkpoint, with the facts that `Catalogue` needs to order and remove it. Each subclass is one file layout."""

    FOLDER: ClassVar[re.Pattern[str]]
    """Matches the folder names that PCCL gives to checkpoints, and which it may remove. The first group is the step, or the
    number of samples if the peers share their epochs."""
    KEPT_STEPS: ClassVar[int] = 3
    """Pruning keeps the checkpoints of this many most recent steps. A resume needs two, because the newest can be damaged."""
    KEEPS_OLDER: ClassVar[bool] = True
    """Whether pruning keeps some older checkpoints in addition to those."""
    FEWEST_STEPS: ClassVar[int] = 3
    """The checkpoints of this many most recent steps stay even if the disk is full."""

    folder: str
    head: dict[str, Any]
    """The checkpoint's metadata, from its first manifest or its marker file."""
    progress: tuple[int, ...]
    """The key by which checkpoints are sorted. The checkpoint with the greatest key has the most training."""
    position: Position
    stage: Stage
    lineage: int
    """The id of the run that has saved this checkpoint."""
    rollbacks: int
    """How often an operator had rolled the run back. `Catalogue` also counts a later roll-back that has kept this checkpoint."""

    @classmethod
    def can_be_named(cls, name: str) -> bool:
        return bool(cls.FOLDER.fullmatch(name))

    @classmethod
    def open(cls, store: Store, folder: str) -> Self | None:
        """Returns the checkpoint in `folder`, or None if it is incomplete because the file that is written last is missing.
        Raises `Damaged` if its metadata is invalid."""
        raise NotImplementedError

    @classmethod
    def remove(cls, store: Store, folder: str) -> None:
        raise NotImplementedError

    def where(self) -> str:
        """Returns the checkpoint's position in the training as text for people, such as "step 1200" or "epoch 1.50"."""
        raise NotImplementedError

    def frozen_files(self) -> set[str]:
        """Returns the names of the files of frozen parameters that this checkpoint uses. Other checkpoints share these files."""
        return set()


class Checkpoint(Saved):
    """A checkpoint in PCCL's own file layout. The model has `parts` shards, and the process with rank N has saved shard N. Any
    further processes are replicas."""

    FOLDER = re.compile(r"step-(\d{9,})-[0-9a-f]{16}")

    def __init__(self, store: Store, folder: str, processes: int) -> None:
        self._store = store
        self.folder = folder
        self.processes = processes
        self._size = functools.cache(store.size)
        self.manifest = functools.cache(lambda rank: _read_manifest(store, f"{stem(folder, rank, processes)}.json"))
        self.head = self.manifest(0)
        self.progress = tuple(self.head["progress"])
        self.parts = int(self.head["parts"])
        self.position = Position(self.progress[0], self.progress[1])
        self.stage = Stage(self.progress[2])
        self.lineage = self.head["record"]["lineage"]
        self.rollbacks = self.head["record"].get("rollbacks", 0)
        self._read_range: Callable[[str, int, int], bytes] = store.read
        self._held: Held | None = None
        self.lacks_optimizers = bool(self.head.get("is_brief"))
        """Whether the optimizers start afresh, because their state was not saved or does not fit this machine's processes."""
        self.in_memory: dict[str, Shard] = {}
        """The tensors of rank 0 that are still in memory after their save, so that the export need not read them from the
        store."""

    @classmethod
    def open(cls, store: Store, folder: str) -> Self | None:
        counts = [int(found[1]) for found in map(MANIFEST.fullmatch, store.names(folder)) if found]
        return cls(store, folder, counts[0]) if counts and len(counts) == counts[0] else None

    @classmethod
    def remove(cls, store: Store, folder: str) -> None:
        for name in sorted(filter(_OURS.fullmatch, store.names(folder)), key=lambda name: not MANIFEST.fullmatch(name)):
            store.remove(f"{folder}/{name}")
        store.remove_if_empty(folder)

    def where(self) -> str:
        epochs = json.loads(items_of(self.head["trees"]["loop"]).get('"epochs"', "null"))
        return f"epoch {epochs['step'] / epochs['epoch_steps']:.2f}" if epochs else f"step {self.position.count}"

    def is_still_final(self) -> bool:
        """Reads the manifest again, and returns whether this checkpoint ends a run. Its peer can have called `revoke_end`."""
        try:
            return (now := self.open(self._store, self.folder)) is not None and now.stage is Stage.FINISHED
        except (FileNotFoundError, Damaged):
            return False

    def revoke_end(self) -> None:
        """Turns the final checkpoint of a run into an ordinary one by rewriting its manifests. Readers take the stage from the
        manifest of rank 0, which changes first."""
        for rank in range(self.processes):
            content = self.manifest(rank)
            record = content["record"] | {"state": min(content["record"]["state"], RunState.RUNNING)}
            text = pack_manifest(content | {"progress": (*content["progress"][:2], Stage.ENDED), "record": record})
            file = f"{stem(self.folder, rank, self.processes)}.json"
            self._store.write(file, functools.partial(list, [text]), len(text), self.folder)

    @contextlib.contextmanager
    def reading(self, held: Held | None = None) -> Iterator[None]:
        """Prepares for reading many tensors within the `with` block. A remote store is read ahead in large blocks.

        With `held`, each tensor is read and checked only once, and `held` keeps it for later use."""
        self._held = held
        self._read_range = ReadAhead(self._store, self._size).read if self._store.is_remote else self._store.read
        try:
            yield
        finally:
            self._read_range = self._store.read
            self._held = None

    def is_final(self, length: int | None) -> bool:
        """Returns whether this checkpoint has the final model for a program that wants to train for `length` steps or samples."""
        return self.stage is Stage.FINISHED and (length or 0) <= (self.head["record"]["length"] or self.position.count)

    def entries(self, name: str, rank: int = 0) -> list[tuple[int, dict[str, Any]]]:
        """Returns the rank and the manifest entry of each distinct shard of a tensor. If several processes have saved the same
        shard, it prefers the copy of `rank`."""
        found: dict[str, tuple[int, dict[str, Any]]] = {}
        # Only the state of an optimizer can be missing in the first replica.
        others = range(self.processes if name.startswith("optimizer") and self.head.get("replicas_differ") else self.parts)
        for one in dict.fromkeys((rank, rank % self.parts, *others)):
            if entry := self.manifest(one)["tensors"].get(name):
                found.setdefault(str(entry["offset"] and (entry["offset"], entry["shape"])), (one, entry))
        return list(found.values())

    def tensors(self) -> dict[str, dict[str, Any]]:
        """Returns a manifest entry of each tensor that any shard has saved."""
        return {name: entry for part in reversed(range(self.parts)) for name, entry in self.manifest(part)["tensors"].items()}

    def holders(self) -> dict[str, list[int]]:
        """Returns the shards that have different values of an own tensor, by its key in the `state_dict`, if there are several.

        The tensors of one layer count together, because one of them can be equal in all experts."""
        layers: dict[str, dict[int, dict[str, int]]] = {}
        for part in range(self.parts):
            for name in (manifest := self.manifest(part)).get("own", ()):
                checksums = layers.setdefault(name.rpartition(".")[0], {}).setdefault(part, {})
                checksums[name] = manifest["tensors"][f"model.{name}"]["crc32"]
        found: dict[str, list[int]] = {}
        for by_part in layers.values():
            firsts = {repr(checksums): part for part, checksums in reversed(by_part.items())}
            for part in sorted(firsts.values()):
                for name in by_part[part]:
                    found.setdefault(name, []).append(part)
        return {name: parts for name, parts in found.items() if len(parts) > 1}

    def fill(self, name: str, wanted: Shard, rank: int = 0) -> bool:
        """Copies the stored elements of the tensor `name` into `wanted`. Returns whether the checkpoint had all its elements."""
        entries = self.entries(name, rank)
        count = 0
        for index, source, target in overlaps(wanted, [entry for _, entry in entries]) if entries else ():
            count += wanted.values[target].copy_(self._read(name, *entries[index])[source]).numel()
        return count == wanted.values.numel()

    def values(
        self, name: str, like: Shard, rank: int, start: Callable[[], torch.Tensor | None] | None = None
    ) -> torch.Tensor | None:
        """Returns the elements of the tensor `name` that belong to the shard `like`, in their stored type. It makes no further
        copy if one file has exactly that shard.

        `start` returns the values for elements that the checkpoint lacks, or None for zeros. Without `start`, a missing element
        raises `Damaged`."""
        if not (entries := self.entries(name, rank)) and start:
            return start()
        shape = list(like.values.shape)
        origin = [0] * len(like.whole)
        for source, entry in entries:
            if entry["shape"] == shape and (entry["offset"] or origin) == (like.offset or origin):
                return self._read(name, source, entry)
        values = self._room(shape, TYPES[entries[0][1]["dtype"]] if entries else like.values.dtype)
        if start:
            values.zero_() if (first := start()) is None else values.copy_(first)
        if not self.fill(name, Shard(values, like.whole, like.offset), rank) and not start:
            raise Damaged(f"{self.folder} lacks a part of '{name}'")
        return values

    def _room(self, shape: Sequence[int], dtype: torch.dtype) -> torch.Tensor:
        return self._held.room(shape, dtype) if self._held else torch.empty(list(shape), dtype=dtype, device="cpu")

    def converted(self, values: torch.Tensor, dtype: torch.dtype) -> torch.Tensor:
        return values if values.dtype == dtype else self._room(values.shape, dtype).copy_(values)

    def is_frozen_as(self, name: str, own: Shard, rank: int) -> bool:
        """Returns whether the tensor was saved as frozen and `own` has the saved values already, so that it need not be read."""
        entry = self.manifest(rank % self.parts)["tensors"].get(name, {})
        form = TYPE_NAMES[own.values.dtype], list(own.values.shape), own.offset
        is_alike = "frozen" in entry and (entry["dtype"], entry["shape"], entry["offset"]) == form
        return is_alike and entry["crc32"] == checksum(own.values)

    def frozen_files(self) -> set[str]:
        named = {entry.get("frozen", "") for part in range(self.parts) for entry in self.manifest(part)["tensors"].values()}
        return set(filter(FROZEN_FILE.fullmatch, named))

    def _read(self, name: str, rank: int, entry: dict[str, Any]) -> torch.Tensor:
        if rank == 0 and name in self.in_memory:
            return self.in_memory[name].values
        if not FROZEN_FILE.fullmatch(entry.get("frozen", "")):
            return self._read_from(f"{stem(self.folder, rank, self.processes)}.safetensors", entry)
        try:
            return self._read_from(entry["frozen"], entry)
        except Damaged:
            # Earlier checkpoints share the damaged file, but the exported model has another copy of the frozen tensor.
            self._store.damaged.add(entry["frozen"])
            with contextlib.suppress(FileNotFoundError, Damaged, KeyError):
                whole = self._read_from(MODEL_FILE, read_header(self._store, MODEL_FILE)[1][name.removeprefix("model.")])
                part = whole[tuple(slice(at, at + n) for at, n in zip(entry["offset"] or (), entry["shape"], strict=False))]
                if checksum(part) == entry["crc32"]:
                    return part
            raise

    def _read_from(self, file: str, entry: dict[str, Any]) -> torch.Tensor:
        try:
            if entry["begin"] + math.prod(entry["shape"]) * TYPES[entry["dtype"]].itemsize > self._size(file):
                raise Damaged(f"{file} ends too early")
            if self._held:
                return self._held.tensor(file, entry, self._read_range)
            return read_tensor(self._read_range, file, entry, self._room(entry["shape"], TYPES[entry["dtype"]]))
        except FileNotFoundError:
            raise Damaged(f"{file} is missing") from None
