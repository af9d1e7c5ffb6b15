"""A process group that adds two things that PyTorch 2.14 does not pass on from a backend in Python.

The rank and the size of such a backend are constant in C++, but reconfiguration changes them. PyTorch also wraps each Work in one that forwards only
wait() and get_future(), so that is_completed() is never true and a receive has no source.
"""

from __future__ import annotations

import sys
import types
from collections.abc import Callable
from typing import Any

import torch
import torch.distributed as dist

from .._base._streams import device_types

from .backend import ProcessGroupPCCL
from .work import newest

_CALLS = """
    broadcast allreduce allreduce_coalesced reduce allgather allgather_coalesced all_gather_single all_gather_single_coalesced gather scatter
    reduce_scatter reduce_scatter_single reduce_scatter_single_coalesced all_to_all_single alltoall barrier send recv recv_anysource reconfigure
""".split()
_OLD_NAMES = "_allgather_base _reduce_scatter_base alltoall_base allgather_into_tensor_coalesced reduce_scatter_tensor_coalesced".split()


def complete(backend: ProcessGroupPCCL, plain: Any) -> Any:
    """The replacement of the group `plain` that PyTorch is making. If that group has other backends too, it must stay and gets the backend."""
    if plain._device_types or plain.name() != "custom":
        backend.supports_reconfigure = False
        return backend
    return ProcessGroup(backend, plain)


class ProcessGroup(dist.ProcessGroup):
    def __init__(self, backend: Any, plain: dist.ProcessGroup) -> None:
        super().__init__(plain.get_group_store(), backend.rank(), backend.size())
        self.getRank, self.getSize = backend.rank, backend.size  # C++ finds them by these names
        self.bound_device_id = plain.bound_device_id
        self._set_default_backend(self.BackendType.CUSTOM)
        for device in device_types():
            self._register_backend(torch.device(device), self.BackendType.CUSTOM, backend)

    def split_group(self, ranks: list[int], *arguments: Any, **named: Any) -> ProcessGroup | None:  # type: ignore[override]
        if self.rank() not in ranks:
            return None
        plain: Any = super().split_group(ranks, *arguments, **named)
        group = ProcessGroup(plain._get_backend(plain._device_types[0]), plain)
        group._set_group_name(plain.group_name)
        group._set_group_desc(plain.group_desc)
        return group


def _with_own_work(name: str) -> Callable[..., Any]:
    inherited = getattr(dist.ProcessGroup, name)

    def call(self: ProcessGroup, *arguments: Any, **named: Any) -> Any:
        newest.work = None
        wrapped = inherited(self, *arguments, **named)  # through PyTorch's dispatcher, which runs the hooks of the group
        return newest.work and newest.work() or wrapped

    # pybind11 recognizes the call of an inherited method by the name of the calling function.
    call.__code__ = call.__code__.replace(co_name=name)
    return call


def _with_old_name(name: str) -> property:
    """C++ looks for an override under both names of a call. Inside a wrapper it must not find this one, or the two would call each other."""
    inherited, own = getattr(dist.ProcessGroup, name), _with_own_work(name)

    def find(self: ProcessGroup) -> Any:
        caller = sys._getframe().f_back
        return types.MethodType(inherited if caller and caller.f_globals is globals() else own, self)

    return property(find)


for _name in _OLD_NAMES:
    setattr(ProcessGroup, _name, _with_old_name(_name))
for _name in _CALLS:
    setattr(ProcessGroup, _name, _with_own_work(_name))
