"""Registers the backend "pccl" with torch.distributed. docs/training/torch-distributed.md describes it."""

from __future__ import annotations

import atexit
import copy
import datetime
import sys
from types import ModuleType
from typing import Any

import torch.distributed as dist

from .._base._streams import device_types
from .._base._torch_private import group_tables
from ._accelerate import accept_name
from ._succession import give_signs

_module: ModuleType | None = None
_NAMES_OF_ONE_START = 1_000_000


def module() -> ModuleType:
    """The backend's classes. The first call can build them. Raises ImportError if the backend is not available."""
    global _module
    if _module is None:
        if sys.platform != "linux":
            raise ImportError('the "pccl" backend of torch.distributed runs only on Linux. Use "gloo" on this system')
        from ._build import load

        _module = load()
        atexit.register(_module.shut_down_all)
    return _module


def _create(options: Any, settings: Any) -> Any:
    backend = module()
    limit = options.timeout if isinstance(options.timeout, datetime.timedelta) else datetime.timedelta(seconds=options.timeout)
    if settings is None:
        settings = backend.ProcessGroupOptions(timeout=limit)
    elif not isinstance(settings, backend.ProcessGroupOptions):
        raise TypeError(f"invalid argument: pg_options is of type {type(settings).__name__}. Pass pccl.torch.ProcessGroupOptions, or None")
    settings = copy.copy(settings)  # the program can pass the same object to another group
    if settings.quantization is not None and not dist.is_initialized():
        raise ValueError(
            "invalid argument: the default process group cannot quantize, because libraries also average weights in it. "
            "Pass these options to the group of the gradients: see 'Send fewer bits' in docs/training/torch-distributed.md"
        )
    settings._timeout = limit
    settings.deferred = settings.deferred or getattr(options, "enable_reconfigure", False)
    settings._reconfigures = settings._reconfigures or settings.deferred
    settings._ranks = list(options.global_ranks_in_group) if dist.is_initialized() else []
    made = backend.ProcessGroupPCCL(options.store, options.group_rank, options.group_size, settings)
    give_signs()
    if not dist.is_initialized() and (membership := made.membership()):
        # PyTorch names a group's keys by this count. After a restart, a subgroup with Gloo would read the addresses of the last start.
        group_tables().group_count += membership.predecessors * _NAMES_OF_ONE_START
    return made


def register() -> None:
    """Makes `init_process_group("pccl")` work. Calling it again does nothing."""
    if not dist.is_available() or hasattr(dist.Backend, "PCCL"):
        return
    dist.Backend.register_backend("pccl", _create, extended_api=True, devices=device_types())
    accept_name()
