"""Saves and loads the program's objects by name: its module, its optimizers, and other objects with a `state_dict`.

The manifest has each object's state as a tree that `_encoding` makes. A load reads and checks all tensors before it changes any
object."""

from __future__ import annotations

import json
import warnings
from collections.abc import Iterator
from typing import Any

import torch

from ..._base._launcher import old_run, refusal
from ..._model._encoding import Aside, _type_of, decode, drop_unsaved, encode, refuse_unsent
from ..._model._layouts._ownership import Ownership
from ..._model._model import ModelParts, _tensors_of, _unwrapped, local_part
from ..._model._placements import layout_of, zeros_in
from ..._model._program_state import ProgramState, Scope
from ..._model._trained import held_by
from .._team import Team
from ._checkpoint import Checkpoint
from ._moved_state import moved_states, states_in, stored_in, with_states
from ._named_optimizer import NamedOptimizer
from ._shards import Shard, empty_as, shard_as
from ._snapshot import Snapshot
from ._tensor_file import TYPE_NAMES, checksum

FROZEN_BYTES = 16 << 20
"""Frozen parameters with at least this total size go into one file that all checkpoints share. Smaller ones are saved in each
checkpoint, like trained parameters."""
_REPLICATORS = torch.nn.parallel.DistributedDataParallel, torch.nn.DataParallel


def _follows(parameter: Any, node: dict[str, Any]) -> bool:
    """Returns whether the encoded tensor `node` has the shape and the layout of a sharded parameter."""
    return hasattr(parameter, "to_local") and (node["shape"], node["layout"]) == (list(parameter.shape), layout_of(parameter))


def _of_model(entries: dict[str, Any]) -> dict[str, Any]:
    return {name: entry for name, entry in entries.items() if name.startswith(("model.", "outside."))}


class Objects:
    """The program's module, optimizers and registered objects, whose states a checkpoint contains."""

    def __init__(self, module: torch.nn.Module, optimizers: list[Any], schedulers: list[Any], program: ProgramState) -> None:
        self._module = module
        self._held = optimizers
        self.program = program
        self._optimizers = {f"optimizer{n}": NamedOptimizer(one, schedulers) for n, one in enumerate(optimizers)}
        self.changing: set[str] = set()
        """The names of frozen parameters that the program changes nevertheless, such as a teacher's. Each save copies them."""
        self.ownership = Ownership()
        self.replicas_differ = False
        """Whether this machine's replicas were seen with different states of their optimizers, so that each saves its own."""

    def compare_replicas(self, team: Team) -> None:
        """Finds out whether the replicas' optimizers differ, as those do that divide their state. All processes must call it."""
        if team.size > team.parts and not self.replicas_differ:
            self._parameters()
            digests = team.each(lambda: [one.digest() for one in self._optimizers.values()])
            self.replicas_differ = any(one != digests[rank % team.parts] for rank, one in enumerate(digests))

    def _parameters(self) -> tuple[dict[str, torch.Tensor], dict[str, torch.Tensor]]:
        """Returns the module's parameters by the names that the C++ trainer uses, and the optimizers' parameters that are outside
        the module. Also gives these names to the optimizers' wrappers."""
        inside = {one.name: one.tensor for one in _tensors_of(self._module) if one.kind != "buffer"}
        known = set(map(id, inside.values()))
        outside = {f"outside.{n}": one for n, one in enumerate(one for one in held_by(self._held) if id(one) not in known)}
        for optimizer in self._optimizers.values():
            optimizer.names = {id(one): name for name, one in (inside | outside).items()}
        return inside, outside

    def _module_state(self) -> tuple[dict[str, Any], dict[str, str]]:
        """Returns the module's `state_dict`, and a map from each name without the prefixes of wrappers such as DDP to its key."""
        state = self._module.state_dict(keep_vars=True)
        wrappers = [f"{name}.".lstrip(".") for name, one in self._module.named_modules() if isinstance(one, _REPLICATORS)]

        def plain(key: str) -> str:
            for prefix in reversed(wrappers):
                key = prefix + key.removeprefix(f"{prefix}module.") if key.startswith(f"{prefix}module.") else key
            return _unwrapped(key.partition(".")[2] if isinstance(self._module, ModelParts) else key)

        return state, {plain(key): key for key in state}

    def describe(self, loop: dict[str, Any], with_model: bool) -> Snapshot:
        """Returns a snapshot that refers to the objects' tensors without copying them.

        The module is included only if `with_model` is set, as it is in the first replica. The other replicas add their optimizers
        only if those differ."""
        snapshot = Snapshot()
        aside = Aside()
        inside, outside = self._parameters()
        names = {id(one): name for name, one in inside.items()}
        states = {"loop": loop} | self.program.save(Scope.OBJECT)
        tensors: dict[str, torch.Tensor] = {}
        if with_model:
            state, keys = self._module_state()
            tensors = {name: state[key] for name, key in keys.items() if torch.is_tensor(state[key])}
            for name, tensor in ({f"model.{name}": one for name, one in tensors.items()} | outside).items():
                aside[name] = tensor
            states["extra"] = {name: state[key] for name, key in keys.items() if name not in tensors}
        if with_model or self.replicas_differ:
            states |= {name: one.state_dict() for name, one in self._optimizers.items()}
        trees = {name: encode(state, aside, (name,)) for name, state in states.items()}
        for name, tree in trees.items():
            refuse_unsent(name in self.program.parts(Scope.OBJECT) and states[name], tree, name, "checkpoint_dir cannot store")
        snapshot.manifest = {
            "export": {name: names.get(id(one), "") for name, one in tensors.items()},
            "optimizers": [one.kind for one in self._optimizers.values()],
            "trees": trees,
        }
        apart = self.ownership.own - self.ownership.kept_equal
        own = {id(one.tensor) for one in _tensors_of(self._module) if one.name in apart} if apart else set()
        snapshot.manifest |= {"own": [name for name, one in tensors.items() if id(one) in own]} if own else {}
        snapshot.manifest |= {"replicas_differ": True} if self.replicas_differ else {}
        frozen = {id(one): one.nbytes for one in inside.values() if not one.requires_grad}
        frozen = frozen if sum(frozen.values()) >= FROZEN_BYTES else {}
        first: dict[int, str] = {}
        for name, tensor in aside.items():
            if tensor.dtype not in TYPE_NAMES:
                raise TypeError(f"checkpoint_dir cannot store {name}, because safetensors lacks the type {tensor.dtype}. Cast it")
            if first.setdefault(id(tensor), name) != name:
                snapshot.aliases[name] = first[id(tensor)]
            elif id(tensor) in frozen and name not in self.changing:
                snapshot.frozen[name] = Shard.of(tensor)
            else:
                snapshot.tensors[name] = Shard.of(tensor if tensor.layout is torch.strided else tensor.to_dense())
                snapshot.finite += [name] if tensor.requires_grad or name.startswith("optimizer") else []
        return snapshot


class Loading:
    """Loads the objects of one process from a checkpoint. Only `read` uses the store, and only the other methods call the
    objects."""

    def __init__(self, objects: Objects) -> None:
        self._objects = objects
        inside, self._outside = objects._parameters()
        self._parameters = inside | self._outside
        self._state, self._keys = objects._module_state()
        named = {f"model.{name}": self._state[key] for name, key in self._keys.items()}
        self._model = {name: one for name, one in named.items() if torch.is_tensor(one)} | self._outside
        self._patterns: dict[str, Any] = dict(self._model)
        """For each stored tensor's name, the program's tensor whose sharding and device it will get."""
        self._others = objects.program.save(Scope.OBJECT)
        for name, state in self._others.items():
            encode(state, self._patterns, (name,))
        self._trees: dict[str, Any] = {}
        self._stored: dict[str, tuple[Any, torch.Size, torch.dtype]] = {}
        """For each tensor's name: the checked values of this process's shard, the full tensor's shape, and its type after
        loading."""

    def is_saved_by(self, checkpoint: Checkpoint, part: int) -> bool:
        """Returns whether the shard `part` of the checkpoint has the same tensors of the model as this process."""
        return _of_model(checkpoint.manifest(part)["tensors"]).keys() == self._model.keys()

    def _differences(self, entries: dict[str, Any], optimizers: list[str], has_stages: bool) -> Iterator[str]:
        saved = {name: entry["whole"] for name, entry in _of_model(entries).items() if name in self._model or not has_stages}
        for name in self._model | saved:
            what = f"'{name.removeprefix('model.')}'"
            own = self._model.get(name)
            if own is None or name not in saved:
                yield f"only {'the checkpoint' if own is None else 'this program'} has {what}"
            elif isinstance(own, torch.nn.Parameter) and list(own.shape) != saved[name]:
                # Only the shapes of parameters must match, because a module can resize its buffers.
                yield f"{what} has the shape {saved[name]} there and {list(own.shape)} here"
        if (kinds := [one.kind for one in self._objects._optimizers.values()]) and optimizers not in ([], kinds):
            yield f"its optimizers are {optimizers}, and this program's are {kinds}"

    def read(
        self, checkpoint: Checkpoint, rank: int, has_same_shard: bool, has_own_state: bool, has_stages: bool
    ) -> dict[int, str]:
        """Reads and checks all tensors that this process needs, and changes no object.

        Returns the stored name of each model tensor that it has read, by the tensor's `id`. It does not read frozen tensors that
        have the saved values already. `has_own_state` says that the process `rank` has saved this one's optimizers, and
        `has_stages` that other processes of this machine hold other parameters."""
        manifest = checkpoint.manifest(rank % checkpoint.parts)
        entries = manifest["tensors"] if has_same_shard else checkpoint.tensors()
        if not has_same_shard and (names := list(checkpoint.holders())):
            raise ValueError(
                f"checkpoint {checkpoint.folder} cannot be resumed: each of its {checkpoint.parts} shards has its own "
                f"'{names[0]}'. Start as many processes as before"
            )
        if differences := list(self._differences(entries, manifest["optimizers"], has_stages)):
            raise ValueError(
                f"checkpoint {checkpoint.folder} is of another model: {'; '.join(differences[:3])}. "
                "Make the same model as before, or give this run another checkpoint_dir"
            )
        trees = checkpoint.manifest(rank % checkpoint.parts)["trees"] | checkpoint.manifest(rank)["trees"]
        self._trees = {
            name: trees[name] for name in ("loop", "extra", *self._objects._optimizers, *self._others) if name in trees
        }
        if not has_own_state:
            self._move_optimizers(checkpoint)
        self._objects.replicas_differ |= bool(checkpoint.head.get("replicas_differ"))
        has_same_types = all(entries[key]["dtype"] == TYPE_NAMES.get(one.dtype) for key, one in self._model.items())
        for name, optimizer in self._objects._optimizers.items():
            optimizer.keeps_types = has_same_types
            self._note_patterns(checkpoint, self._trees.get(name), rank)
        forms = {one["path"]: (one["shape"], _type_of(one["type"])) for tree in self._trees.values() for one in stored_in(tree)}
        for name, own in self._model.items():
            if not checkpoint.is_frozen_as(name, Shard.of(own), rank):
                forms[name] = checkpoint.entries(name, rank)[0][1]["whole"], own.dtype
        for name, (shape, dtype) in forms.items():
            like = shard_as(self._patterns.get(name), torch.Size(shape))
            self._stored[name] = checkpoint.values(name, like, rank), torch.Size(shape), dtype
        return {id(own): name for name, own in self._model.items() if name in self._stored}

    def _move_optimizers(self, checkpoint: Checkpoint) -> None:
        """Gives each optimizer the states of this process's parameters, whichever process has saved them.

        If a state is tied to the process that has saved it, all optimizers start afresh, as those of a newcomer do."""
        is_sharded = any(hasattr(one, "to_local") for one in self._parameters.values())
        found = {name: moved_states(checkpoint, name, is_sharded) for name in self._objects._optimizers if name in self._trees}
        checkpoint.lacks_optimizers |= None in found.values()
        saved = {name for part in range(checkpoint.parts) for name in checkpoint.manifest(part)["export"].values()}
        of_other_stages = set(map(json.dumps, saved - self._parameters.keys()))
        for name, states in found.items():
            kept = {} if states is None or checkpoint.lacks_optimizers else states
            self._trees[name] = with_states(self._trees[name], {key: kept[key] for key in kept if key not in of_other_stages})

    def _note_patterns(self, checkpoint: Checkpoint, tree: Any, rank: int) -> None:
        """Chooses how each tensor of an optimizer's state will be distributed: as it was saved, if this machine's mesh allows it.

        Otherwise it follows its parameter, unless it was a plain tensor beside a sharded parameter."""
        names = {id(one): name for name, one in self._model.items()}
        for key, state in states_in(tree).items():
            parameter = self._parameters.get(str(json.loads(key)))
            was_sharded = any(entry["offset"] is not None for _, entry in checkpoint.entries(names.get(id(parameter), ""), rank))
            for one in stored_in(state):
                if "layout" in one and not _follows(parameter, one):
                    made = zeros_in(parameter, one["layout"], torch.Size(one["shape"]), torch.uint8)
                    self._patterns[one["path"]] = parameter if made is None else made
                elif not was_sharded or checkpoint.entries(one["path"], rank)[0][1]["offset"] is not None:
                    self._patterns[one["path"]] = parameter

    def _placed(self, name: str, is_on_device: bool) -> torch.Tensor:
        """Returns a new tensor with the stored values of `name`, sharded like the program's tensor. The loading object can keep
        it."""
        values, shape, dtype = self._stored[name]
        pattern = self._patterns.get(name)
        made = empty_as(pattern, shape, dtype, pattern.device if is_on_device and pattern is not None else "cpu")
        local_part(made).copy_(values)
        return made

    def decoded(self, name: str, own: Any = None) -> Any:
        tree = self._trees[name]
        return drop_unsaved(decode(tree, own, lambda path, *_: self._placed(path, name not in ("loop", "extra"))), tree)

    def _for_model(self, name: str) -> torch.Tensor:
        """Returns the tensor that the module's `load_state_dict` gets for `name`.

        A plain parameter of the same shape is overwritten in place and returned. That spares a copy, and is safe because a module
        copies the tensors that it loads."""
        if name not in self._stored:
            return self._model[name]
        own = self._model[name]
        (values, shape, _) = self._stored[name]
        is_plain = isinstance(own, torch.nn.Parameter) and (type(own) is torch.nn.Parameter or hasattr(own, "to_local"))
        if not is_plain or own.shape != shape:
            return self._placed(name, is_on_device=False)
        local_part(own).detach().copy_(values)
        return own

    def load_model(self) -> None:
        extra = self.decoded("extra")
        for name, key in self._keys.items():
            is_tensor = f"model.{name}" in self._model
            self._state[key] = self._for_model(f"model.{name}") if is_tensor else extra.get(name, self._state[key])
        try:
            self._objects._module.load_state_dict(self._state)
        except RuntimeError:
            missing, unloaded = torch.nn.Module.load_state_dict(self._objects._module, self._state, strict=False)
            if missing or not unloaded or not all(torch.is_tensor(self._state.get(key)) for key in unloaded):
                raise
            self._write_in_place(unloaded)
        for name, parameter in self._outside.items():
            parameter.detach().copy_(self._for_model(name))

    def _write_in_place(self, keys: list[str]) -> None:
        """Overwrites the tensors that the module saves but does not load, such as the scales of a 4-bit layer of bitsandbytes.
        Raises if they still differ from the checkpoint afterwards."""
        own = self._objects._module.state_dict()
        for key in keys:
            if own[key].shape == self._state[key].shape:
                own[key].copy_(self._state[key])
        own = self._objects._module.state_dict()
        if other := [key for key in keys if checksum(Shard.of(own[key]).values) != checksum(Shard.of(self._state[key]).values)]:
            raise ValueError(
                f"the checkpoint cannot be resumed: it has another '{other[0]}', which the model does not load. "
                "Make the same model as before, with the same quantization"
            )

    def load_others(self) -> None:
        loads = {name: self._objects.program.loads[name] for name in self._others}
        for name, load in ({name: one.load_state_dict for name, one in self._objects._optimizers.items()} | loads).items():
            if name in self._trees:
                load(self.decoded(name, self._others.get(name)))
            elif name.startswith("registered.") and not old_run():
                raise refusal(
                    ValueError(
                        f"the checkpoint cannot be resumed: it has no state of {name}. Set PCCL_OLD_RUN=load to resume with "
                        "that object's present state, or choose another checkpoint_dir"
                    )
                )
            else:
                warnings.warn(f"the checkpoint has no state of {name}, which keeps its present one", stacklevel=2)
