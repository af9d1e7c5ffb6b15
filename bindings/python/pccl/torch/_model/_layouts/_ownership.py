"""Finds out which tensors of a model the processes of a machine share, and which each process has for itself.

A DTensor is a shard, with the placements that it states. Any other tensor is a shared copy, unless PyTorch says that it does not
keep the tensor equal, or the supposed copies differ. Such an *own* tensor, as an expert's, is never written into another process.
The answer is found once for each model, before PCCL has written to it."""

from __future__ import annotations

import weakref
from dataclasses import dataclass, field
from typing import Any, NamedTuple

import torch
import torch.distributed as dist
from torch.nn.parallel import DistributedDataParallel

from ..._base._groups import OTHER_PROCESSES, waiting_for
from ..._base._torch_private import is_fsdp
from .._differences import digest
from .._model import Model, _tensors_of
from .._state_bytes import group_on_hosts


@dataclass(frozen=True)
class Ownership:
    """Describes who holds the tensors of a model."""

    own: frozenset[str] = frozenset()
    """The names of the tensors that each process has for itself."""
    is_divided: bool = False
    """Whether PyTorch knows how the processes share the model, because it has DTensors or is wrapped in DDP."""
    loose: frozenset[str] = frozenset()
    """The names of this process's tensors in such a model that are neither DTensors nor kept equal by DDP."""
    kept_equal: set[str] = field(default_factory=set)
    """The own tensors that the program itself was seen to keep equal in all processes. It grows during the training."""


class _Named(NamedTuple):
    """A parameter or buffer of the model."""

    name: str
    tensor: torch.Tensor
    is_buffer: bool
    holder: torch.nn.Module | None


_found: weakref.WeakKeyDictionary[Any, tuple[list[str], Ownership]] = weakref.WeakKeyDictionary()
"""The names and the ownership of the tensors of each model that was examined."""


@waiting_for(OTHER_PROCESSES)
def of_all(own: Any) -> list[Any]:
    """Returns the value `own` of each process of torch.distributed, by rank."""
    things: list[Any] = [None] * dist.get_world_size()
    dist.all_gather_object(things, own, group=group_on_hosts(dist.group.WORLD))
    return things


def wrappers_in(module: torch.nn.Module | None) -> list[DistributedDataParallel]:
    return [one for one in module.modules() if isinstance(one, DistributedDataParallel)] if module is not None else []


def _ignored_by(wrapper: DistributedDataParallel) -> set[int]:
    """Returns the `id` of each parameter and buffer that DDP does not keep equal."""
    named = *wrapper.module.named_parameters(remove_duplicate=False), *wrapper.module.named_buffers(remove_duplicate=False)
    # DDP writes the name of a parameter of the root with a leading dot in some places, so programs pass either form.
    names = {name.lstrip(".") for name in wrapper.parameters_to_ignore}
    return {id(tensor) for name, tensor in named if name in names}


def kept_equal_by(wrapper: DistributedDataParallel) -> set[int]:
    """Returns the `id` of each parameter and buffer that DDP keeps equal."""
    return set(map(id, (*wrapper.parameters(), *wrapper.buffers()))) - _ignored_by(wrapper)


def _has_values(tensor: torch.Tensor) -> bool:
    is_dense = not torch.nn.parameter.is_lazy(tensor) and tensor.layout is torch.strided and not tensor.is_quantized
    return is_dense and not tensor.is_meta and not hasattr(tensor, "to_local")


def _examine(module: torch.nn.Module | None, tensors: list[_Named]) -> Ownership:
    wrappers = wrappers_in(module)
    ignored = set[int]().union(*map(_ignored_by, wrappers))
    kept_equal = set[int]().union(*map(kept_equal_by, wrappers)) - ignored
    is_divided = bool(wrappers) or any(hasattr(one.tensor, "to_local") for one in tensors)
    has_fsdp = module is not None and any(map(is_fsdp, module.modules()))
    loose = [one for one in tensors if is_divided and _has_values(one.tensor) and id(one.tensor) not in kept_equal]
    told = of_all({one.name: digest(one.tensor) for one in loose})
    differing = {one.name for one in loose if len({other[one.name] for other in told if one.name in other}) > 1}

    def is_own_parameter(one: _Named) -> bool:
        # Experts can begin with equal values, so a trained parameter that PyTorch ignores counts in any case.
        is_ignored = has_fsdp or bool(wrappers)
        return not one.is_buffer and (one.name in differing or (is_ignored and one.tensor.requires_grad))

    holders = {one.holder for one in filter(is_own_parameter, loose) if one.holder is not None}

    def is_own(one: _Named) -> bool:
        # The statistics of a shared layer differ between processes too, and any of them will do.
        is_no_statistic = id(one.tensor) in ignored or not one.tensor.is_floating_point()
        return is_own_parameter(one) or one.holder in holders or (is_no_statistic and one.name in differing)

    names = {one.name for one in filter(is_own, loose)}
    return Ownership(frozenset(names.union(*of_all(names))), is_divided, frozenset(one.name for one in loose))


def ownership_of(model: Model | torch.nn.Module) -> Ownership:
    """Returns the ownership of a model's tensors. All processes of torch.distributed must make the first call together."""
    module = model.root if isinstance(model, Model) else model
    if module is not None:
        tensors = [_Named(one.name, one.tensor, one.kind == "buffer", one.holder) for one in _tensors_of(module)]
    else:
        assert isinstance(model, Model)
        tensors = [_Named(one.name, one.tensor, False, None) for one in model.trained]
    key = model if module is None else module
    names = [one.name for one in tensors if not one.is_buffer]
    if key not in _found or _found[key][0] != names:
        _found[key] = names, _examine(module, tensors) if dist.get_world_size() > 1 else Ownership()
    return _found[key][1]
