"""Writes `model.safetensors`, which has the outer (averaged) model of the most advanced checkpoint.

Its tensors have the names and types of the module's `state_dict`."""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Iterable, Iterator
from typing import Any, Literal

import torch

from ...._serving import _tell
from .._store import PIECE_BYTES, Store
from ._checkpoint import MODEL_FILE, Checkpoint, Stage
from ._shards import Shard
from ._tensor_file import TYPES, Damaged, TensorFile, read_header

_ADVICE = "Give each run its own checkpoint_dir"


def _exported(store: Store) -> dict[str, str]:
    """Returns the metadata of the store's `model.safetensors`, or an empty dict if there is no such file. Raises FileExistsError
    if PCCL has not written the file."""
    try:
        try:
            metadata, _ = read_header(store, MODEL_FILE)
        except Damaged:
            # Another peer can have replaced the file while it was being read, so read it once more.
            metadata, _ = read_header(store, MODEL_FILE)
    except FileNotFoundError:
        return {}
    except Damaged:
        if not store.size(MODEL_FILE) or b'"pccl.' in store.read(MODEL_FILE, 0, 256):
            raise
        metadata = {}
    if not metadata.get("pccl.step", "").isdecimal():
        raise FileExistsError(f"PCCL has not written the {MODEL_FILE} that is there, and will not replace it. Move it away")
    return metadata


def order_of(metadata: dict[str, str]) -> tuple[int, Stage]:
    """Returns the step and the stage of an exported model. A model with a greater pair is more advanced."""
    return int(metadata["pccl.step"]), Stage.__members__.get(metadata.get("pccl.stage", "").upper(), Stage.TRAINING)


def _metadata_of(checkpoint: Checkpoint) -> dict[str, str]:
    facts = {"step": checkpoint.position.model, "stage": checkpoint.stage.name.lower(), "lineage": f"{checkpoint.lineage:07x}"}
    facts |= {"checkpoint": checkpoint.folder, "founding": checkpoint.head.get("founding", 0)}
    return {f"pccl.{name}": str(value) for name, value in facts.items()}


def _own_name(metadata: dict[str, str]) -> str:
    """Returns the file name for a model that cannot be `model.safetensors`.

    The name depends on the run and on the group of peers, so a later model of the same group replaces the file."""
    return re.sub(r"[^\w.-]", "", f"model-{metadata.get('pccl.lineage')}-{metadata.get('pccl.founding', '0')[-6:]}.safetensors")


def model_file(checkpoint: Checkpoint) -> TensorFile:
    """Returns the exported model of a checkpoint as a file to be streamed, which holds only one tensor in memory at a time."""
    manifests = list(map(checkpoint.manifest, range(checkpoint.parts)))
    outer_names = {name: outer for one in manifests for name, outer in one["export"].items()}
    saved = checkpoint.tensors()
    entries = {name: saved[f"model.{name}"] for name in outer_names}
    # If the shards' own values of a tensor differ, the export has them one after another along the first dimension.
    holders = checkpoint.holders()

    def shape_in(name: str, part: int) -> list[int]:
        return list(manifests[part]["tensors"][f"model.{name}"]["whole"])

    def shape_of(name: str) -> list[int]:
        if name not in holders:
            return list(entries[name]["whole"])
        return [sum((shape_in(name, part) or [1])[0] for part in holders[name]), *entries[name]["whole"][1:]]

    def get_from(name: str, shape: list[int], part: int) -> torch.Tensor:
        like = Shard.of(torch.empty(shape, device="meta"))
        outer = f"outer.parameters.{outer_names[name]}"
        stored = sum(math.prod(entry["shape"]) for _, entry in checkpoint.entries(outer, part))
        values: Any = checkpoint.values(outer if stored >= max(1, like.values.numel()) else f"model.{name}", like, part)
        return checkpoint.converted(values, TYPES[entries[name]["dtype"]])

    def get(name: str) -> torch.Tensor:
        if name not in holders:
            return get_from(name, entries[name]["whole"], 0)
        return torch.cat([get_from(name, shape_in(name, part), part).flatten() for part in holders[name]]).view(shape_of(name))

    return TensorFile({name: (entry["dtype"], shape_of(name)) for name, entry in entries.items()}, get, _metadata_of(checkpoint))


def keep_model(store: Store, metadata: dict[str, str], scratch: str, suffix: str = "") -> str:
    """Copies `model.safetensors` to another name, if the file still has this metadata. Returns the name of the copy."""
    name = _own_name(metadata).replace(".", f"{suffix}.")
    size = store.size(MODEL_FILE)

    def content() -> Iterator[bytes]:
        return (store.read(MODEL_FILE, at, min(size, at + PIECE_BYTES)) for at in range(0, size, PIECE_BYTES))

    store.write(name, content, size, scratch, lambda: present_model(store) == metadata)
    return name


def present_model(store: Store) -> dict[str, str]:
    """Returns the metadata of the store's `model.safetensors`. Returns an empty dict if the file is absent or damaged, so that
    any model replaces it."""
    try:
        return _exported(store)
    except Damaged:
        return {}


def verdict(
    present: dict[str, str], new: dict[str, str], is_orphan: bool, resumed: int
) -> Literal["replaces", "displaces", "yields", "stands apart"]:
    """Decides what happens when a model with the metadata `new` meets a `model.safetensors` with the metadata `present`.

    With "replaces", the new model overwrites the file. With "displaces", the present model is first copied to another name. With
    "yields", the new model is not written. With "stands apart", it is written under another name.

    `is_orphan` says that an operator has removed the checkpoint of the present model, or that its peer has revoked its end.
    `resumed` is the founding of the checkpoint that this peer has loaded: the id of the group of peers that saved it. This
    function is pure."""
    if not present:
        return "replaces"
    is_foreign = present.get("pccl.lineage") != new["pccl.lineage"]
    (_, stage) = order_of(new)
    if order_of(present) < order_of(new):
        is_rival = present.get("pccl.founding", "0") not in ("0", new["pccl.founding"], str(resumed))
        return "displaces" if is_foreign or (is_rival and order_of(present)[1] is Stage.FINISHED) else "replaces"
    if stage is Stage.FINISHED and is_orphan:
        return "displaces"
    is_second_end = stage is Stage.FINISHED and present.get("pccl.founding", "0") != new["pccl.founding"]
    return "stands apart" if is_second_end or (is_foreign and stage is not Stage.TRAINING) else "yields"


def is_other_end(present: dict[str, str], lineage: int, founding: int) -> bool:
    """Returns whether the metadata `present` describes a final model of the run `lineage` that another group of peers has saved.
    `founding` is the id of this peer's group."""
    is_final = bool(present) and order_of(present)[1] is Stage.FINISHED
    return is_final and present.get("pccl.lineage") == f"{lineage:07x}" and present.get("pccl.founding") != str(founding)


def sources_of(present: dict[str, str], whole: list[Checkpoint]) -> Iterator[Checkpoint]:
    """Yields the checkpoints in `whole` that have the exported model with the metadata `present`.

    Each member of a group can save the final model, so all their final checkpoints count, except those that are revoked."""
    is_final = order_of(present)[1] is Stage.FINISHED
    for one in whole:
        if "pccl.checkpoint" not in present:
            is_source = "founding" not in one.head and (one.position.model, one.stage) >= order_of(present)
        else:
            own = _metadata_of(one)
            is_twin = all(own[name] == present.get(name) for name in ("pccl.step", "pccl.lineage", "pccl.founding"))
            is_source = one.folder == present["pccl.checkpoint"] or (is_final and is_twin and own["pccl.founding"] != "0")
        if is_source and (not is_final or one.is_still_final()):
            yield one


def has_final_model(store: Store, whole: list[Checkpoint]) -> bool:
    """Returns whether the first of the checkpoints in `whole` has ended a run, and `model.safetensors` has its model."""
    if not whole or whole[0].stage is not Stage.FINISHED or not (present := present_model(store)):
        return False
    return order_of(present) >= order_of(_metadata_of(whole[0])) and any(sources_of(present, whole))


def export(
    store: Store,
    checkpoint: Checkpoint,
    scan: Callable[[], list[Checkpoint]],
    resumed: int = 0,
    set_aside: Iterable[Checkpoint] = (),
) -> dict[str, str]:
    """Writes the checkpoint's model to the store as `verdict` decides. Returns the metadata of `model.safetensors` afterwards.

    `set_aside` has the checkpoints that a roll-back has discarded. A present model from one of them moves to another name."""
    new = _metadata_of(checkpoint)
    file = model_file(checkpoint)
    folder = checkpoint.folder
    discarded = {one.folder for one in set_aside}

    def is_unopposed() -> bool:
        return (now := present_model(store)) == present or verdict(now, new, False, resumed) == "replaces"

    while (present := present_model(store)) != new:
        is_orphan = bool(present) and checkpoint.stage is Stage.FINISHED and not any(sources_of(present, scan()))
        is_discarded = present.get("pccl.checkpoint") in discarded and folder not in discarded
        if (action := "displaces" if is_discarded else verdict(present, new, is_orphan, resumed)) == "yields":
            break
        if action == "displaces":
            kept = keep_model(store, present, folder)
            origin = "from before a roll-back" if is_discarded else "of another run, or of removed or revoked checkpoints"
            _tell(f"{MODEL_FILE} in {store.url} was {origin}. It stays as {kept}")
        with checkpoint.reading():
            if action == "stands apart":
                store.write(_own_name(new), file.content, file.size, folder)
                if is_other_end(present, checkpoint.lineage, checkpoint.head.get("founding", 0)):
                    origin = "has the model with which other peers have finished this run"
                    advice = "Use theirs"
                else:
                    origin = "is of another run or master"
                    advice = _ADVICE
                _tell(f"{MODEL_FILE} in {store.url} {origin}, so this one's is {_own_name(new)}. {advice}")
                break
            if store.write(MODEL_FILE, file.content, file.size, folder, is_unopposed):
                return new
    return present
