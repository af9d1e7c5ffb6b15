"""Lets a wrapped model load `outer_parameters()`, whose names lack the prefixes that wrappers such as DDP add.

Such a dictionary has no buffers, so programs load it with `strict=False`. Without the hook, that would silently load nothing."""

from __future__ import annotations

import functools
from typing import Any

import torch

# This key cannot collide with that of another hook, because PyTorch numbers its hooks from 0.
_HOOK_KEY = -48148


def restore_wrapped_names(short_names: dict[str, str], state: dict[str, Any], prefix: str, *_: object) -> None:
    """Renames the keys of `state` to the full names, which are the keys of `short_names`.

    It runs as a pre-hook of `load_state_dict`, which compares the keys of its own copy of the dictionary with the module's
    names. The pickle of a whole model names this function by its path."""
    for full, short in short_names.items():
        if prefix + short in state and prefix + full not in state:
            state[prefix + full] = state.pop(prefix + short)


def accept_short_names(module: torch.nn.Module, short_names: dict[str, str]) -> None:
    """Lets `module.load_state_dict` accept the values of `short_names` in place of its keys.

    A module without wrappers gets no hook, and another module gets only one, however often this is called."""
    if not short_names:
        return
    hooks = module._load_state_dict_pre_hooks
    hook = hooks.get(_HOOK_KEY)
    known = hook.args[0] if isinstance(hook, functools.partial) else {}
    hooks[_HOOK_KEY] = functools.partial(restore_wrapped_names, known | short_names)
