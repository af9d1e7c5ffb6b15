"""Converts between the C++ trainer's outer state and the named tensors of a checkpoint.

That state has dense parts, with one float for each parameter element, and opaque parts. See src/train/checkpoint/snapshot.h."""

from __future__ import annotations

import functools
from collections.abc import Callable

import torch

from ...._pccl import LoadedRecord, OuterCopy, Setup
from ..._model._layouts._part import by_name
from ..._model._layouts._transfer import Allocator, State
from ..._model._model import Mirror, Model
from ..._trainer._calls import StateCalls
from ..._trainer._record import RunState
from ..._trainer._traits import Traits
from .._job import note_progress
from ._checkpoint import Checkpoint
from ._shards import Shard
from ._snapshot import Snapshot

_STARTS = {"own": "model", "parameters": "model", "left": "parameters", "start": "parameters"}
"""Maps a buffer of the outer state to the one that provides its values where a checkpoint has none. Buffers that are not listed
get zeros there."""


def _shards(mirrors: list[Mirror], dense: torch.Tensor) -> dict[str, Shard]:
    values = by_name(mirrors, dense)
    return {one.name: Shard.of(one.tensor, values[one.name]) for one in mirrors}


def add_outer(snapshot: Snapshot, mirrors: list[Mirror], state: State) -> None:
    opaque = [name for name in state.opaque if name != "whole"]
    snapshot.manifest["outer"] = {"trained": [one.name for one in mirrors], "dense": list(state.dense), "opaque": opaque}
    snapshot.tensors |= {f"method.{name}": Shard.of(state.opaque[name]) for name in opaque}
    for part in filter(state.wants, state.dense):
        named = {f"outer.{part}.{name}": shard for name, shard in _shards(mirrors, state.dense[part]).items()}
        snapshot.tensors |= named
        snapshot.finite += named if part in ("own", "parameters", "momentum") else ()


def drop_repeated(snapshot: Snapshot) -> None:
    """Removes the tensors of the part "left" that equal the outer parameters, from which a resume takes them (`_STARTS`).

    Call it only for a machine with one part. Otherwise a resume would take a missing tensor from another process."""
    for name in [name for name in snapshot.tensors if name.startswith("outer.left.")]:
        note_progress()
        left = snapshot.tensors[name].values
        outer = snapshot.tensors["outer.parameters." + name.removeprefix("outer.left.")].values
        if torch.equal(left.view(torch.int32), outer.view(torch.int32)):
            del snapshot.tensors[name]


class OuterPart:
    """The part of a checkpoint that the C++ trainer holds."""

    def __init__(self, calls: StateCalls, model: Model, traits: Traits) -> None:
        self._calls = calls
        self._model = model
        self._traits = traits

    @property
    def trained(self) -> list[Mirror]:
        return list(self._model.trained)

    @property
    def is_recut(self) -> bool:
        return self._model.is_recut

    def is_due(self) -> bool:
        return self._calls.is_due()

    def sizes(self) -> dict[str, int]:
        sizes: dict[str, int] = {}
        self._calls.snapshot(
            lambda name, size, _: sizes.update({} if name == "own" else {f"outer.{name}": size}), lambda _: False
        )
        return sizes

    @property
    def occasional_bytes(self) -> int:
        """The size of the part "left", which a snapshot has only if the program has not yet taken the last average."""
        return 4 * sum(one.local.numel() for one in self._model.trained) if self._traits.applies_on_arrival else 0

    def copy_to(self, state: State, may_overlap: bool) -> OuterCopy | None:
        """Fills `state`. With `may_overlap`, its large parts can be left to the copy in the background that this returns."""
        if may_overlap:
            return self._calls.begin_snapshot(state.room, state.wants)
        self._calls.snapshot(state.room, state.wants)
        return None

    def copy_at_departure(self, room: Allocator) -> None:
        self._calls.set_departure_room(room)

    def read_steps(self, checkpoint: Checkpoint, dormant: frozenset[str]) -> Callable[[], None]:
        """Returns a function that loads only the counters, for a replica that gets its state from the first one."""

        def load() -> None:
            self._model.dormant_in_checkpoint = dormant
            self._calls.load_steps(checkpoint.head["record"]["outer_step"], checkpoint.position.count)

        return load

    def read(
        self, checkpoint: Checkpoint, part: int | None, loaded: dict[int, str], dormant: frozenset[str]
    ) -> Callable[[], None]:
        """Reads the outer state from a checkpoint, and returns a function that loads it into the C++ trainer.

        `part` is this process's shard, or None if the number of shards has changed since the save. `loaded` maps the `id` of each
        parameter to its name in the checkpoint."""
        model = self._model
        source = part or 0
        manifest = checkpoint.manifest(source)
        outers = [checkpoint.manifest(one)["outer"] for one in (range(checkpoint.parts) if part is None else [part])]
        parts = {name for outer in outers for name in outer["dense"]}
        mirrors = list(model.trained)
        # The checkpoint decides which parameters are trained, because the program can have unfrozen some during the run.
        if "parameters" in parts and not self._traits.is_local:
            saved = {name for outer in outers for name in outer["trained"]}
            mirrors = [one for one in (*model._all.values(), *model.outside) if one.name in saved and one.local.numel()]
            mirrors = mirrors or [model._nothing]
        names = [one.name for one in mirrors]
        if (differing := set(names) ^ set(model.names())) and not model.can_arrange(names, completes=True):
            raise ValueError(
                f"checkpoint {checkpoint.folder} cannot be loaded: only one of it and this program trains '{min(differing)}'. "
                "Freeze the same parameters as before, or leave share_frozen at True"
            )

        def values_of(name: str, mirror: Mirror) -> torch.Tensor | None:
            """Returns one parameter's values in the buffer `name` of the outer state, or None if they are all zero."""
            if name == "model":
                own = Shard.of(mirror.tensor)
                values = checkpoint.values(
                    loaded.get(id(mirror.tensor), ""), own, source, lambda: own.values.to("cpu", copy=True)
                )
                return values if values is None else checkpoint.converted(values, own.values.dtype)
            start = functools.partial(values_of, _STARTS[name], mirror) if name in _STARTS else lambda: None
            return checkpoint.values(f"outer.{name}.{mirror.name}", Shard.of(mirror.tensor), source, start)

        def as_bytes(values: torch.Tensor | None) -> torch.Tensor | None:
            if values is None or not values.numel():
                return None
            return checkpoint.converted(values, torch.float32).contiguous().view(-1).view(torch.uint8)

        state = State()
        for name in ("parameters", *(parts - {"parameters"})):
            state.dense[name] = [as_bytes(values_of(name, one)) for one in mirrors]
        for name in manifest["outer"]["opaque"]:
            state.room(name, manifest["tensors"][f"method.{name}"]["shape"][0], False)
            checkpoint.fill(f"method.{name}", Shard.of(state.opaque[name]), source)

        entries = [(manifest["tensors"].get(f"outer.parameters.{one.name}"), list(one.local.shape)) for one in mirrors]
        is_resharded = (
            part is None or "recut" in manifest["outer"] or any(entry and entry["shape"] != own for entry, own in entries)
        )

        def load() -> None:
            model.dormant_in_checkpoint = dormant
            self._calls.load_snapshot(state, is_resharded, names if differing else None)
            if (record := manifest["record"])["state"] != RunState.UNKNOWN:
                run_state = RunState(record["state"])
                loaded = LoadedRecord(
                    name=record["name"], length=record["length"], state=run_state, rollbacks=checkpoint.rollbacks
                )
                self._calls.set_up(Setup(record=loaded))

        return load
