"""Training with little communication for PyTorch: a thin layer over the library's trainers.

    import pccl, pccl.torch

    with pccl.torch.Participant(pccl.torch.AutoDiLoCo, model, optimizer=optimizer, loader=loader, total_steps=1000) as peer:
        for batch in peer.batches():          # the peer has joined the run, and has its parameters
            loss(model(batch)).backward()
            optimizer.step()
            optimizer.zero_grad()
            peer.step()                       # after every inner step; averages travel in the background

Any inner optimizer works, and its state stays at its peer. Peers join and leave at any time. docs/reference/methods.md describes each method. The
library computes the outer steps and keeps the outer state bit-identical at all peers.

Every other public name is PyTorch's: after `from pccl import torch`, `torch.Tensor` and `torch.nn.Linear` are those of PyTorch, as in
version 1.
"""

from __future__ import annotations

import importlib
from typing import TYPE_CHECKING, Any

from .._enums import Fragments, Graph, Mean, Merge, Newcomers, NonFinite, OuterOptimizer, Partners, Penalty, Variance
from .._missing import missing

try:
    import torch as _torch
except ModuleNotFoundError as error:
    if error.name != "torch":
        raise
    _torch = None  # type: ignore[assignment]

if _torch is not None or TYPE_CHECKING:
    from ._base._termination import shield_fork_server as _shield_fork_server
    from ._base._unfinished import Unfinished
    from ._distributed import register as _register
    from ._gossip import Gossip, PushSum
    from ._gradients import all_reduce_gradients, flatten_tensors, unflatten_tensors
    from ._hooks import ddp_hook, fsdp_all_reduce_hook, set_fsdp_hook
    from ._island import Island, IslandError
    from ._masters import copy_to_masters, masters_of
    from ._methods import CO2, AsyncDiLoCo, AutoDiLoCo, DiLoCo, EagerDiLoCo, Local, SparseLoCo, StreamingDiLoCo
    from ._loop._participant import Participant
    from ._reconfigure import reconfigure, reconfigure_handle, survivors
    from ._data_parallel._sync_training import sync_training
    from ._status import TrainerStatus
    from ._trainer import Trainer

if _torch is not None:
    _register()
    _shield_fork_server()  # The program can start the server with its first loader, before it makes a Participant.

if TYPE_CHECKING:  # PyTorch's most used names with their types; __getattr__ below gives the others the type Any
    from ._frameworks._lightning import LightningCallback as LightningCallback
    from ._frameworks._transformers import TransformersCallback as TransformersCallback
    from torch import *
    from torch import autograd as autograd, backends as backends, cuda as cuda, device as device, distributed as distributed, dtype as dtype
    from torch import bfloat16 as bfloat16, float16 as float16, float32 as float32, float64 as float64, int8 as int8, int32 as int32
    from torch import int64 as int64, nn as nn, no_grad as no_grad, optim as optim, uint8 as uint8, utils as utils

__all__ = [
    "CO2", "AsyncDiLoCo", "AutoDiLoCo", "DiLoCo", "EagerDiLoCo", "Fragments", "Gossip", "Graph", "Island", "IslandError", "Local", "Mean", "Merge",
    "Newcomers", "NonFinite", "OuterOptimizer", "Participant", "Partners", "Penalty", "PushSum", "SparseLoCo", "StreamingDiLoCo", "Trainer", "TrainerStatus", "Unfinished", "Variance",
    "all_reduce_gradients", "copy_to_masters", "ddp_hook", "flatten_tensors", "fsdp_all_reduce_hook", "masters_of", "reconfigure",
    "reconfigure_handle", "survivors", "set_fsdp_hook", "sync_training", "unflatten_tensors",
]
_CALLBACKS = {"LightningCallback": "._frameworks._lightning", "TransformersCallback": "._frameworks._transformers"}


def __getattr__(name: str) -> Any:
    if _torch is None:
        missing("torch", "PyTorch", name)
    if name in ("ProcessGroupOptions", "ProcessGroupPCCL"):
        from ._distributed import module

        return getattr(module(), name)
    if name in _CALLBACKS:  # each imports its framework
        return getattr(importlib.import_module(_CALLBACKS[name], __name__), name)
    try:
        return getattr(_torch, name)
    except AttributeError:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}, and neither has torch") from None


def __dir__() -> list[str]:
    return sorted({*globals(), *dir(_torch)} if _torch is not None else globals())
