"""The library's state by tensor name. See src/train/checkpoint/snapshot.h."""

from __future__ import annotations

import contextlib
from collections.abc import Callable

import torch

from ..._enums import Method
from ..._tensors import view
from .._model import Mirror, Model, local_part
from .._training._record import RunState
from .._training._role import Role
from ._checkpoint import Checkpoint
from ._shards import Shard
from ._snapshot import Snapshot, Staging

_STARTS = {"own": "model", "parameters": "model", "left": "parameters", "start": "parameters"}
"""The values of a dense part where a checkpoint has none. All other parts are zero there."""


def _shards(mirrors: list[Mirror], dense: torch.Tensor) -> dict[str, Shard]:
    parts = torch.split(dense.view(torch.float32), [one.local.numel() for one in mirrors])
    return {one.name: Shard.of(one.tensor, part) for one, part in zip(mirrors, parts, strict=True)}


class OuterCopy:
    """Receives one snapshot of the library."""

    def __init__(self, model: Model, staging: Staging, with_own: bool) -> None:
        """`with_own`: the module will not have the parameters that belong to this state."""
        self._mirrors, self._staging, self._with_own = list(model.trained), staging, with_own
        self._dense: dict[str, dict[str, Shard]] = {}
        self._opaque: dict[str, torch.Tensor] = {}

    def room(self, name: str, size: int, is_dense: bool) -> torch.Tensor | None:
        if name == "own" and not self._with_own:
            self._dense[name] = {}
            return None
        memory = self._staging.room(f"outer.{name}", size)
        if is_dense:
            self._dense[name] = _shards(self._mirrors, memory)
        else:
            self._opaque[name] = memory
        return memory

    def take(self, role: Role) -> OuterCopy:
        role.snapshot(self.room, lambda name: self._with_own or name != "own")
        return self

    def add_to(self, snapshot: Snapshot) -> None:
        trained = [one.name for one in self._mirrors]
        snapshot.manifest["outer"] = {"trained": trained, "dense": list(self._dense), "opaque": list(self._opaque)}
        snapshot.tensors |= {f"method.{name}": Shard.of(memory) for name, memory in self._opaque.items()}
        for part, shards in self._dense.items():
            named = {f"outer.{part}.{name}": shard for name, shard in shards.items()}
            snapshot.tensors |= named
            snapshot.finite += named if part in ("own", "parameters", "momentum") else ()


def model_step_in(snapshot: Snapshot) -> int:
    """The last step that AutoDiLoCo's outer model contains, as a join counts it. src/train/state/counters.cc has the words."""
    words = snapshot.tensors["method.counters"].values.view(torch.int64)
    return max(int(words[0]), int(words[5]))


def outer_sizes(role: Role) -> dict[str, int]:
    sizes: dict[str, int] = {}
    role.snapshot(lambda name, size, _: sizes.update({} if name == "own" else {f"outer.{name}": size}), lambda _: False)
    if role.traits.applies_on_arrival:  # only some snapshots have this part
        sizes["outer.left"] = sizes["outer.parameters"]
    return sizes


def read_outer(role: Role, checkpoint: Checkpoint, part: int | None, loaded: dict[int, torch.Tensor]) -> Callable[[], None]:
    """Returns the function that gives the state to the library. `part` is None if the number of parts has changed. `loaded` has
    the checkpoint's values by the id of each parameter."""
    model, source = role.model, part or 0
    manifest = checkpoint.manifest(source)
    outers = [checkpoint.manifest(one)["outer"] for one in (range(checkpoint.parts) if part is None else [part])]
    parts = {name for outer in outers for name in outer["dense"]}
    mirrors = list(model.trained)
    if "parameters" in parts and role._setup.method != Method.LOCAL:  # the checkpoint decides which parameters have thawed
        saved = {name for outer in outers for name in outer["trained"]}
        mirrors = [one for one in (*model._all.values(), *model.outside) if one.name in saved and one.local.numel()]
        mirrors = mirrors or [model._nothing]
    names = [one.name for one in mirrors]
    if (differing := set(names) ^ set(model.names())) and not model.can_arrange(names, completes=True):
        raise ValueError(
            f"checkpoint {checkpoint.folder} cannot be loaded: only one of it and this program trains '{min(differing)}'. "
            "Freeze the same parameters as before, or leave share_frozen at True"
        )
    values = {"model": {one.name: local_part(loaded.get(id(one.tensor), one.tensor)) for one in mirrors}}
    dense, opaque = {}, {}
    for name in ("parameters", *(parts - {"parameters"})):
        memory = torch.zeros(4 * sum(one.local.numel() for one in mirrors), dtype=torch.uint8, device="cpu")
        dense[name], values[name] = view(memory, name, writable=False), {}
        for tensor, shard in _shards(mirrors, memory).items():
            values[name][tensor] = shard.values.copy_(values[_STARTS[name]][tensor]) if name in _STARTS else shard.values
            checkpoint.fill(f"outer.{name}.{tensor}", shard, source)
    for name in manifest["outer"]["opaque"]:
        memory = torch.empty(manifest["tensors"][f"method.{name}"]["shape"], dtype=torch.uint8, device="cpu")
        checkpoint.fill(f"method.{name}", Shard.of(memory), source)
        opaque[name] = view(memory, name, writable=False)

    entries = [(manifest["tensors"].get(f"outer.parameters.{one.name}"), list(one.local.shape)) for one in mirrors]
    is_resharded = part is None or "recut" in manifest["outer"] or any(entry and entry["shape"] != own for entry, own in entries)

    def load() -> None:
        role._fetch()
        with role.rearranged(names) if differing else contextlib.nullcontext():
            role.library.load_snapshot(dense, opaque, is_resharded)
        model.put(given_too=False)
        if (record := manifest["record"])["state"] != RunState.UNKNOWN:
            role.library.set_run_record(record["name"], record["length"], record["state"])

    return load
