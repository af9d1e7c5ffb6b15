"""Checks that the gradient of each trained parameter reaches a hook of PCCL. Any other parameter would drift apart between the
machines."""

from __future__ import annotations

import weakref
from typing import Any

import torch

from .._base._launcher import refusal
from .._base._torch_private import hooks_of_ddp, hooks_of_fsdp, is_fsdp
from .._model._layouts._ownership import kept_equal_by, wrappers_in
from .._model._model import _tensors_of

hooks: weakref.WeakSet[Any] = weakref.WeakSet()
"""The hooks that PCCL has made."""
_checked: weakref.WeakSet[torch.nn.Module] = weakref.WeakSet()


def check_reach(model: torch.nn.Module) -> None:
    """Raises if a hook of PCCL averages some trained parameters of the model, and not all. A model that passes is not checked
    again."""
    if not hooks or model in _checked:
        return
    groups = [group for module in model.modules() if is_fsdp(module) for group in hooks_of_fsdp(module)]
    reached = {id(one) for hook, parameters in groups if hook in hooks for one in parameters}
    for wrapper in wrappers_in(model):
        if any(hook in hooks for hook in hooks_of_ddp(wrapper)):
            reached |= kept_equal_by(wrapper)
    if not reached:
        return
    for one in _tensors_of(model):
        if one.kind == "trained" and id(one.tensor) not in reached:
            raise refusal(
                ValueError(
                    f"the machines would drift apart: the gradient of '{one.name}' reaches no hook of PCCL. For FSDP2, call "
                    "pccl.torch.set_fsdp_hook. Freeze a parameter that FSDP2 or DDP ignores, or train with a Participant"
                )
            )
    _checked.add(model)
