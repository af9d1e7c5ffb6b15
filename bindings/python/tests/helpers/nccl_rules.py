"""Holds pccl.torch to the rules of NCCL in a process whose groups are Gloo's."""

import datetime
import functools
import sys
import types

import torch
import torch.distributed as dist
from torch.distributed import distributed_c10d

TIMEOUT = datetime.timedelta(seconds=45)
_CALLS = ("all_", "barrier", "broadcast", "gather", "irecv", "isend", "recv", "reduce", "scatter", "send")


def _refuse_split(_):
    raise AssertionError("this rank would wait in ncclCommSplit for ever, because the members of a Gloo group never call it")


class _Guarded:
    """Stands for torch.distributed in the package. The program's own groups take no tensors of the host."""

    def __init__(self):
        self._on_host = []

    def new_group(self, *arguments, **named):
        group = dist.new_group(*arguments, **named)
        self._on_host += [group] if named.get("backend") == "gloo" else []
        return group

    def _call(self, name, *arguments, group=None, **named):
        assert group in self._on_host, f"{name} would give NCCL a tensor of the host"
        return getattr(dist, name)(*arguments, group=group, **named)

    def __getattr__(self, name):
        return functools.partial(self._call, name) if name.startswith(_CALLS) else getattr(dist, name)


_guarded = _Guarded()


def enforce():
    """After the program has made its own groups."""
    if not dist.is_initialized() or dist.get_world_size() == 1:
        return
    dist.group.WORLD.bound_device_id = torch.device("cpu", dist.get_rank())
    distributed_c10d._get_split_source = lambda *_: types.SimpleNamespace(perform_nocolor_split=_refuse_split)
    watch_groups()


def watch_groups():
    """Before the package makes its first group."""
    for name, module in list(sys.modules.items()):
        if name.startswith("pccl.torch") and vars(module).get("dist") is dist:
            module.dist = _guarded
