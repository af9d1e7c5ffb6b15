"""Training with little communication for PyTorch, on the library's trainers.

    import pccl, pccl.torch

    with pccl.torch.Participant(pccl.torch.AutoDiLoCo, model, optimizer=optimizer, loader=loader, total_steps=1000) as peer:
        for batch in peer.batches():          # the peer has joined the run, and has its parameters
            loss(model(batch)).backward()
            optimizer.step()
            optimizer.zero_grad()
            peer.step()                       # after every inner step; averages travel in the background

Any inner optimizer works, and its state stays at its peer. Peers join and leave at any time. docs/training/methods.md describes each method. The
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
    from ._base._stored_paths import register as _register_stored_paths
    from ._base._termination import shield_fork_server as _shield_fork_server
    from ._base._unfinished import Unfinished
    from ._backend._distributed import register as _register
    from ._hooks._gradients import all_reduce_gradients, flatten_tensors, unflatten_tensors
    from ._hooks._hooks import ddp_hook, fsdp_all_reduce_hook, set_fsdp_hook
    from ._model._layouts._island import Island, IslandError
    from ._model._masters import copy_to_masters, masters_of
    from ._trainer import _methods
    from ._trainer._methods import *
    from ._loop._participant import Participant
    from ._backend._reconfigure import reconfigure, reconfigure_handle, survivors
    from ._hooks._sync_training import sync_training
    from ._trainer._status import TrainerStatus
    from ._trainer._trainer import Trainer

if _torch is not None:
    _register()
    _register_stored_paths()
    _shield_fork_server()  # The program can start the server with its first loader, before it makes a Participant.

if TYPE_CHECKING:  # PyTorch's most used names with their types; __getattr__ below gives the others the type Any
    from ._frameworks._lightning._callback import LightningCallback as LightningCallback
    from ._frameworks._transformers._callback import TransformersCallback as TransformersCallback
    from torch import *
    from torch import autograd as autograd, backends as backends, cuda as cuda, device as device, distributed as distributed, dtype as dtype
    from torch import bfloat16 as bfloat16, float16 as float16, float32 as float32, float64 as float64, int8 as int8, int32 as int32
    from torch import int64 as int64, nn as nn, no_grad as no_grad, optim as optim, uint8 as uint8, utils as utils

__all__ = [
    "Fragments", "Graph", "Island", "IslandError", "Mean", "Merge", "Newcomers", "NonFinite", "OuterOptimizer", "Participant",
    "Partners", "Penalty", "Trainer", "TrainerStatus", "Unfinished", "Variance",
    "all_reduce_gradients", "copy_to_masters", "ddp_hook", "flatten_tensors", "fsdp_all_reduce_hook", "masters_of", "reconfigure",
    "reconfigure_handle", "survivors", "set_fsdp_hook", "sync_training", "unflatten_tensors",
]
if _torch is not None or TYPE_CHECKING:
    __all__ += _methods.__all__
_CALLBACKS = {"LightningCallback": "._frameworks._lightning._callback", "TransformersCallback": "._frameworks._transformers._callback"}


def __getattr__(name: str) -> Any:
    if _torch is None:
        missing("torch", "PyTorch", name)
    if name in ("ProcessGroupOptions", "ProcessGroupPCCL"):
        from ._backend._distributed import module

        return getattr(module(), name)
    if name in _CALLBACKS:  # each imports its framework
        return getattr(importlib.import_module(_CALLBACKS[name], __name__), name)
    try:
        return getattr(_torch, name)
    except AttributeError:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}, and neither has torch") from None


def __dir__() -> list[str]:
    return sorted({*globals(), *dir(_torch)} if _torch is not None else globals())
