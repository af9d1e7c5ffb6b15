"""`model.safetensors`: the outer model of the furthest checkpoint, with the names and types of the module's `state_dict`."""

from __future__ import annotations

import torch

from ._checkpoint import MODEL_FILE, Checkpoint, Stage
from ._shards import Shard
from ._store import Store
from ._tensor_file import TYPES, Damaged, TensorFile, read_header


def exported(store: Store) -> tuple[int, int] | None:
    """The step and the stage of the file, if it exists."""
    try:
        try:
            metadata, _ = read_header(store, MODEL_FILE)
        except Damaged:  # another peer can have replaced it between two reads
            metadata, _ = read_header(store, MODEL_FILE)
    except FileNotFoundError:
        return None
    except Damaged:
        if not store.size(MODEL_FILE) or b'"pccl.' in store.read(MODEL_FILE, 0, 256):
            raise
        metadata = {}
    if not metadata.get("pccl.step", "").isdecimal():
        raise FileExistsError(f"PCCL has not written the {MODEL_FILE} that is there, and will not replace it. Move it away")
    return int(metadata["pccl.step"]), Stage.__members__.get(metadata.get("pccl.stage", "").upper(), Stage.TRAINING)


def export(store: Store, checkpoint: Checkpoint) -> None:
    """Does nothing unless the checkpoint has a later model. It has one tensor in memory at a time."""
    outer_names, (step, _, stage) = checkpoint.head["export"], checkpoint.progress
    entries = {name: checkpoint.head["tensors"][f"model.{name}"] for name in outer_names}

    def is_later() -> bool:
        try:
            return (exported(store) or (-1, 0)) < (step, stage)
        except Damaged:
            return True

    def get(name: str) -> torch.Tensor:
        whole = Shard.of(torch.empty(entries[name]["whole"], dtype=TYPES[entries[name]["dtype"]], device="cpu"))
        if not checkpoint.fill(f"outer.parameters.{outer_names[name]}", whole) and not checkpoint.fill(f"model.{name}", whole):
            raise Damaged(f"{checkpoint.folder} lacks a part of '{name}'")
        return whole.values

    lineage = checkpoint.head["record"]["lineage"]
    metadata = {"pccl.step": str(step), "pccl.stage": Stage(stage).name.lower(), "pccl.lineage": f"{lineage:07x}"}
    file = TensorFile({name: (entry["dtype"], entry["whole"]) for name, entry in entries.items()}, get, metadata)
    store.write(MODEL_FILE, file.content, file.size, checkpoint.folder, is_later)
