"""Keeps the copies of a trained tensor equal that several shards of an island hold.

Each shard is averaged in a peer group of its own, with its own outer step and rounding, so those copies would drift apart. After
each call that can write parameters, they take the values of the first process that has them."""

from __future__ import annotations

import functools
import math
import weakref
from collections.abc import Set
from typing import Any

import torch
import torch.distributed as dist

from .._differences import digest
from .._model import Mirror, Model, local_part
from ._holders import _losses, box_of
from ._island import Island
from ._ownership import kept_equal_by, ownership_of, wrappers_in

Digests = dict[str, int]
_SAMPLES = 64


class GradientWatch:
    """Notes which parameters have got only gradients of zero, as an expert does that gets no tokens."""

    def __init__(self, parameters: dict[str, Any]) -> None:
        self._seen: dict[str, torch.Tensor] = {}
        self._hooks = {
            name: one.register_hook(functools.partial(self._note, self._seen, name))
            for name, one in parameters.items()
            if one.requires_grad
        }
        weakref.finalize(self, lambda hooks: [hook.remove() for hook in hooks.values()], self._hooks)

    @staticmethod
    def _note(seen: dict[str, torch.Tensor], name: str, gradient: torch.Tensor) -> None:
        seen[name] = gradient.detach().to_dense().any() | seen.get(name, False)

    def take_idle(self, watched: Set[str]) -> set[str]:
        """Returns the names of the parameters with only such gradients since the last call, and ends the watch of all but
        `watched`."""
        idle = {name for name, has_values in self._seen.items() if not has_values}
        self._seen.clear()
        for name in self._hooks.keys() - watched:
            self._hooks.pop(name).remove()
        return idle


class Twins:
    """The trained tensors of this process that other shards of its island have too.

    Shared copies are known from the start. Own tensors count only while the program itself is seen to keep them equal."""

    def __init__(self, model: Model, island: Island) -> None:
        """All processes of the island's first replica must make it together."""
        self._model = model
        self._island = island
        ownership = ownership_of(model)
        self._kept_equal = ownership.kept_equal
        kept_equal = {
            one: dist.get_process_group_ranks(wrapper.process_group)
            for wrapper in wrappers_in(model.root)
            for one in kept_equal_by(wrapper)
        }
        mirrors = [one for one in (*model._all.values(), *model.outside) if one.kind != "buffer" and one.local.numel()]
        stage = island._stage, [name for name in model._all if name not in ownership.loose]

        def place_of(mirror: Mirror) -> str:
            tensor: Any = mirror.tensor
            ranks = tensor.device_mesh.mesh.tolist() if hasattr(tensor, "to_local") else kept_equal.get(id(tensor))
            return repr((ranks, box_of(mirror), mirror.dtype))

        places = {one.name: place_of(one) for one in mirrors if ownership.is_divided and one.name not in model.carried}
        told = self._of_all((dist.get_rank(), stage, places))
        self._ranks = [rank for rank, _, _ in told]
        self._groups: dict[str, list[int]] = {}
        """Maps each tensor's name to the shards that can have the same values as this process, including itself."""
        for name, place in places.items():
            group = [part for part, (_, other, theirs) in enumerate(told) if other == stage and theirs.get(name) == place]
            if len(group) > 1:
                self._groups[name] = group
        self._unproven = (ownership.own | {one.name for one in model.outside}) & self._groups.keys()
        """The own tensors that may merely have begun with equal values."""
        self._watched = set(self._unproven)
        """The own tensors, whose equality is checked before each call."""
        self._last: Digests = {}
        self._gradients = GradientWatch({one.name: one.tensor for one in mirrors if one.name in self._unproven})
        self._supposed = [one for one in mirrors if one.name in (ownership.loose - ownership.own) & self._groups.keys()]
        """The tensors that count as copies only because they have begun with equal values."""
        self._samples = self._sample()
        self._has_supposed = self.any(bool(self._supposed))
        self.are_present = self.any(bool(self._groups))
        """Whether any shard of the island has such a tensor. All shards must then call `mend` together."""

    def any(self, own: bool) -> bool:
        """Returns whether any shard passes True. All shards must call it together."""
        flag = torch.tensor([int(own)], device="cpu")
        self._island._settle(dist.all_reduce(flag, op=dist.ReduceOp.MAX, group=self._island._readers, async_op=True))
        return bool(flag)

    def first_trained(self) -> str:
        """Returns the name of a trained tensor that is certainly a copy, or "". All shards must call it together."""
        return str(max(self._of_all(min(self._tensors().keys() - self._watched, default=""))))

    def _of_all(self, own: Any) -> list[Any]:
        """Returns the value `own` of each shard, in the order of the shards."""
        things: list[Any] = [None] * self._island.parts
        # The threads of the C++ trainer use the other group of these processes.
        with _losses():
            dist.all_gather_object(things, (self._island.part, own), group=self._island._readers)
        return [one for _, one in sorted(things, key=lambda one: one[0])]

    def _tensors(self) -> dict[str, torch.Tensor]:
        return {one.name: local_part(one.tensor) for one in self._model.trained if one.name in self._groups}

    def proven(self) -> dict[str, list[int]]:
        """Returns the shards of each own tensor that the program keeps equal, for a newcomer."""
        return {name: self._groups[name] for name in (self._watched - self._unproven) & self._groups.keys()}

    def _sample(self) -> dict[str, torch.Tensor]:
        """Returns some elements and the mean of each supposed copy."""
        flats = {one.name: local_part(one.tensor).reshape(-1) for one in self._supposed if one.tensor.is_floating_point()}
        return {
            name: torch.cat([one[:: len(one) // _SAMPLES + 1].float(), one.mean(dtype=torch.float32)[None]]).cpu()
            for name, one in flats.items()
        }

    def first_false_copy(self) -> str:
        """Returns the name of a supposed copy that has moved in another way in another shard since `note_copies`, or "".

        All shards must call it together. A small difference is accepted, because a GPU's sums have no fixed order."""
        if not self._has_supposed:
            return ""
        own = {name: (one - self._samples[name]).nan_to_num().tolist() for name, one in self._sample().items()}
        told = self._of_all(own)

        def differs(name: str) -> bool:
            first = told[self._groups[name][0]][name]
            return math.dist(own[name], first) > 0.25 * max(math.hypot(*own[name]), math.hypot(*first))

        return str(max(self._of_all(min(filter(differs, own), default=""))))

    def note_copies(self) -> None:
        self._samples = self._sample()

    def look(self) -> Digests:
        """Returns the checksums of the own tensors. Call it before a call that can write them."""
        return {name: digest(one) for name, one in self._tensors().items() if name in self._watched}

    def mend(self, before: Digests, is_join: bool, of_run: dict[str, list[int]] | None) -> bool:
        """Makes the copies equal again after a call, and returns whether it has changed this process's tensors.

        `before` is the result of `look`. If the call has brought the run's state, `of_run` is a member's result of `proven`."""
        tensors = self._tensors()
        after = {name: digest(one) for name, one in tensors.items()}
        # Equal values prove something only if the program has changed them, and by more than a weight decay.
        moved = {name for name in before if before[name] != self._last.get(name, before[name])}
        moved -= self._gradients.take_idle(self._unproven & self._groups.keys())
        told = self._of_all((before, after, moved))
        transfers = []
        for name, tensor in tensors.items():
            group = self._groups[name]
            if name in self._watched and of_run is not None:
                group = of_run.get(name, [])
                self._groups[name] = group or self._groups[name]
                self._unproven -= {name} if group else set()
            elif name in self._watched:
                group = [part for part in group if told[part][0].get(name) == before.get(name)]
                self._groups[name] = group
                self._unproven -= {name} if any(name in told[part][2] for part in group) else set()
                group = group if is_join or name not in self._unproven else []
            stale = [part for part in group if told[part][1].get(name) != told[group[0]][1].get(name)]
            transfers += [(tensor, group[0], part) for part in stale if self._island.part in (group[0], part)]
        with _losses():
            has_changed = self._transfer(transfers)
        self._groups = {name: group for name, group in self._groups.items() if len(group) > 1}
        self._last = self.look()
        self._kept_equal -= self._watched
        self._kept_equal |= {name for name, group in self.proven().items() if len(group) == self._island.parts}
        if any(theirs for theirs, _, _ in told):
            self.are_present = self.any(bool(self._groups))
        return has_changed

    def _transfer(self, transfers: list[tuple[torch.Tensor, int, int]]) -> bool:
        """Copies each tensor from one shard to another. All processes use one order, so no two wait for each other."""
        group = self._island._readers
        for tensor, source, target in transfers:
            host = torch.empty(tensor.shape, dtype=tensor.dtype, device="cpu")
            if source == self._island.part:
                dist.send(host.copy_(tensor), self._ranks[target], group=group)
            else:
                dist.recv(host, self._ranks[source], group=group)
                tensor.copy_(host)
        return any(target == self._island.part for _, _, target in transfers)
