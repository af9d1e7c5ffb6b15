"""Keeps the keywords, base classes, keys, modules and pickles of earlier releases working, where that needs PyTorch.

pccl/_old_names.py has the rest. pccl.torch imports this module last, and the import attaches the old names to the present
classes. Entries are never removed. The old keywords of the training methods are in _training/_old_settings.py."""

from __future__ import annotations

import collections
import dataclasses
import functools
import importlib.abc
import importlib.machinery
import sys
from collections.abc import Callable
from types import ModuleType
from typing import Any

import torch

from .._enums import Fragments, Graph, Merge, Newcomers, OuterOptimizer, Partners, Penalty, Variance
from .._old_names import attach, rename
from . import _methods, _trainer
from ._gossip import Gossip, PushSum
from ._island import Island
from ._methods import CO2, AsyncDiLoCo, DiLoCo, EagerDiLoCo, StreamingDiLoCo
from ._trainer import Trainer, TrainerStatus

# -------------------------------------------------------------------------------------------------------------------- islands


def _accepting_pool_size(construct: Callable[..., None]) -> Callable[..., None]:
    @functools.wraps(construct)
    def accepting(self: Island, *arguments: Any, **options: Any) -> None:
        # The value 0 is the default of Communicator, and means that no number was chosen.
        if options.get("p2p_connection_pool_size") == 0:
            del options["p2p_connection_pool_size"]
        rename(options, "p2p_connection_pool_size", "lanes")
        construct(self, *arguments, **options)

    return accepting


# --------------------------------------------------------------------------------------------------------------------- status

_OLD_FIELDS = (
    "world_size",
    "contributors",
    "outer_steps",
    "inner_steps",
    "tx_bytes",
    "rx_bytes",
    "communicating_s",
    "blocked_s",
    "digest",
    "penalty",
    "outer_step",
    "world_grew",
    "world_shrank",
    "state_received",
    "rejoined",
    "diverged",
)
# These defaults, by type, fill the status fields that earlier releases lacked. The only such float is push_weight, so it is 1.
_NEUTRAL = {"int": 0, "bool": False, "float": 1.0, "str | None": None}
_LATER_FIELDS = {f.name: _NEUTRAL[str(f.type)] for f in dataclasses.fields(TrainerStatus) if f.name not in _OLD_FIELDS}


def _present_fields(fields: dict[str, Any]) -> dict[str, Any]:
    present = _LATER_FIELDS | fields
    # dataclasses.replace passes both the old name and the new one. The old name wins.
    if "averaged" in present:
        present["contributors"] = present.pop("averaged")
    return present


def _accepting_old_fields(construct: Callable[..., None]) -> Callable[..., None]:
    @functools.wraps(construct)
    def accepting(self: TrainerStatus, *values: Any, **fields: Any) -> None:
        if len(values) > len(_OLD_FIELDS) or (values and "rounds_missed" in fields):
            return construct(self, *values, **fields)
        construct(self, **dict(zip(_OLD_FIELDS, values, strict=False)) | _present_fields(fields))

    return accepting


def _set_status(self: TrainerStatus, state: dict[str, Any]) -> None:
    vars(self).update(_present_fields(state))


# ------------------------------------------------------------------------------------------------- keys of outer_parameters()

# This key of our load_state_dict hook cannot collide with another, because PyTorch numbers its hooks from 0.
_HOOK_KEY = -48148


class _ByEitherName(dict[str, torch.Tensor]):
    """A dictionary of tensors whose keys lack the prefixes that wrappers such as DDP add. A lookup also accepts the full
    names."""

    def __init__(self, tensors: dict[str, torch.Tensor], short_names: dict[str, str]) -> None:
        super().__init__(tensors)
        self._short_names = short_names

    def __missing__(self, name: str) -> torch.Tensor:
        return self[self._short_names[name]]

    def __contains__(self, name: Any) -> bool:
        return super().__contains__(self._short_names.get(name, name)) or super().__contains__(name)

    def get(self, name: str, default: Any = None) -> Any:
        return self[name] if name in self else default

    def __reduce__(self) -> tuple[Any, ...]:
        """Pickles as an OrderedDict, so that saved files load without this package and with `torch.load(weights_only=True)`."""
        return collections.OrderedDict, (), None, None, iter(self.items())


def _restore_wrapped_names(short_names: dict[str, str], state: dict[str, Any], prefix: str, *_: object) -> None:
    """Renames the keys of `state` to the full names, which have the prefixes of wrappers such as DDP.

    It runs as a pre-hook of `load_state_dict`, which compares the keys of its own copy of the dictionary with the module's
    names."""
    for full, short in short_names.items():
        if prefix + short in state and prefix + full not in state:
            state[prefix + full] = state.pop(prefix + short)


def _let_load(module: torch.nn.Module, short_names: dict[str, str]) -> None:
    """Lets `module.load_state_dict` accept names that lack the prefixes of wrappers such as DDP.

    A module gets only one hook, however often this is called."""
    hooks = module._load_state_dict_pre_hooks
    hook = hooks.get(_HOOK_KEY)
    known = hook.args[0] if isinstance(hook, functools.partial) else {}
    hooks[_HOOK_KEY] = functools.partial(_restore_wrapped_names, known | short_names)


def _with_wrapped_names(call: Callable[[Trainer], dict[str, torch.Tensor]]) -> Callable[[Trainer], dict[str, torch.Tensor]]:
    @functools.wraps(call)
    def outer_parameters(self: Trainer) -> dict[str, torch.Tensor]:
        tensors = call(self)
        given = self._model.given_names
        short_names = {given[name]: name for name in tensors if given.get(name, name) not in tensors}
        if not short_names:
            return tensors
        if self._model.root is not None:
            _let_load(self._model.root, short_names)
        return _ByEitherName(tensors, short_names)

    return outer_parameters


# -------------------------------------------------------------------------------------------------------------------- modules

_MOVED = {
    "_base": "torch_private versions streams settings",
    "_process_group": "accelerate cache succession",
    "_state": "encoding program_state state_bytes trained places changed_buffers differences schedule schedule_part",
    "_training": "role replicas status old_settings entry",
    "_data_parallel": "ddp_average parcels reduction same_model sync_training",
    "_loop": "participant data_order data_place random dormant final_model",
    "_frameworks": "lightning lightning_private transformers transformers_private",
}
_MODULES = {f"pccl.torch._{name}": f"pccl.torch.{folder}._{name}" for folder, names in _MOVED.items() for name in names.split()}


class _MovedModules(importlib.abc.MetaPathFinder, importlib.abc.Loader):
    """An import hook that keeps the earlier paths of moved modules importable, because pickles and configuration files name them.

    Some of these modules import a framework, so all of them are loaded on demand."""

    def find_spec(self, name: str, path: object = None, target: object = None) -> importlib.machinery.ModuleSpec | None:
        return importlib.machinery.ModuleSpec(name, self) if name in _MODULES else None

    def exec_module(self, module: ModuleType) -> None:
        sys.modules[module.__name__] = importlib.import_module(_MODULES[module.__name__])


# ----------------------------------------------------------------------------------------------------------------------------

for _base, _derived in ((DiLoCo, AsyncDiLoCo), (DiLoCo, StreamingDiLoCo), (AsyncDiLoCo, EagerDiLoCo), (AsyncDiLoCo, CO2)):
    _base.register(_derived)
attach(Island, __init__=_accepting_pool_size(Island.__init__))
attach(Trainer, outer_parameters=_with_wrapped_names(Trainer.outer_parameters))
attach(
    TrainerStatus,
    __init__=_accepting_old_fields(TrainerStatus.__init__),
    __setstate__=_set_status,
    averaged=property(lambda status: status.contributors),
)
# Old pickles look for these classes in the modules that defined them in earlier releases.
attach(_methods, Gossip=Gossip, PushSum=PushSum)
for _kind in (Fragments, Graph, Merge, Newcomers, OuterOptimizer, Partners, Penalty, Variance):
    attach(_trainer, **{_kind.__name__: _kind})
# This finder must come first, because a build folder can still have the files at their earlier paths.
sys.meta_path.insert(0, _MovedModules())
# The class keeps its earlier module path, because `torch.serialization.add_safe_globals` compares it with the path in a file.
TrainerStatus.__module__ = "pccl.torch._status"
importlib.import_module(TrainerStatus.__module__)
