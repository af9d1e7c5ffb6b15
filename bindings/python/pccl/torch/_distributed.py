"""Registers the backend "pccl" with torch.distributed. docs/training/torch-distributed.md describes it."""

from __future__ import annotations

import atexit
import copy
import datetime
import importlib
import os
import sys
import warnings
from types import ModuleType
from typing import Any

import torch
import torch.distributed as dist

from .._messages import without_secrets, word_variable
from ._process_group._accelerate import accept_name
from ._process_group._quantization import warn_of_default_group
from ._base._streams import device_types
from ._process_group._succession import give_signs

from ._base._torch_private import group_tables
_module: ModuleType | None = None
_NAMES_OF_ONE_START = 1_000_000


def module() -> ModuleType:
    """The backend's classes. The first call can build them."""
    global _module
    if _module is None:
        _module = _choose()
        atexit.register(_module.shut_down_all)
    return _module


def _choose() -> ModuleType:
    """The backend in C++ or, if that cannot be built, the one in Python."""
    wanted = word_variable("PCCL_TORCH_BACKEND").replace("cpp", "c++")
    if wanted not in ("", "c++", "python"):
        value = without_secrets(os.environ["PCCL_TORCH_BACKEND"])
        raise ValueError(f'invalid configuration: PCCL_TORCH_BACKEND is "{value}". Set it to "c++" or "python", or unset it')
    possible = tuple(int(number) for number in torch.__version__.split(".")[:2]) >= (2, 14)
    if sys.platform != "linux" and (wanted == "c++" or not possible):
        raise ImportError('the backend "pccl" in C++ runs only on Linux. Install PyTorch 2.14 or newer for the one in Python, and leave PCCL_TORCH_BACKEND unset')
    if wanted != "python" and sys.platform == "linux":
        from ._build import BuildError, load

        try:
            return load()
        except BuildError as error:
            if wanted or not possible:
                raise
            warnings.warn(f"{error}\nThe slower backend in Python is used. PCCL_TORCH_BACKEND=python selects it without this warning", stacklevel=2)
    if not possible:
        raise ImportError(f"invalid configuration: PCCL_TORCH_BACKEND=python needs PyTorch 2.14 or newer, not {torch.__version__}. Unset it, or upgrade PyTorch")
    return importlib.import_module("._fallback", __package__)


def _create(options: Any, settings: Any) -> Any:
    backend = module()
    limit = options.timeout if isinstance(options.timeout, datetime.timedelta) else datetime.timedelta(seconds=options.timeout)
    if settings is None:
        settings = backend.ProcessGroupOptions(timeout=limit)
    elif not isinstance(settings, backend.ProcessGroupOptions):
        raise TypeError(f"invalid argument: pg_options is of type {type(settings).__name__}. Pass pccl.torch.ProcessGroupOptions, or None")
    settings = copy.copy(settings)  # the program can pass the same object to another group
    if settings.quantization is not None and not dist.is_initialized():
        warn_of_default_group()
    settings._timeout = limit
    settings.deferred = settings.deferred or getattr(options, "enable_reconfigure", False)
    settings._reconfigures = settings._reconfigures or settings.deferred
    settings._ranks = list(options.global_ranks_in_group) if dist.is_initialized() else []
    made = backend.ProcessGroupPCCL(options.store, options.group_rank, options.group_size, settings)
    give_signs()
    if not dist.is_initialized() and (membership := made.membership()):
        # PyTorch names a group's keys by this count. After a restart, a subgroup with Gloo would read the addresses of the last start.
        group_tables().group_count += membership.predecessors * _NAMES_OF_ONE_START
    return backend.complete(made, options.process_group) if hasattr(backend, "complete") else made


def register() -> None:
    """Makes `init_process_group("pccl")` work. Calling it again does nothing."""
    if not dist.is_available() or hasattr(dist.Backend, "PCCL"):
        return
    dist.Backend.register_backend("pccl", _create, extended_api=True, devices=device_types())
    accept_name()
