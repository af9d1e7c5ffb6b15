"""Decides what `scale_lr` changes in a parameter group, by the kind of its optimizer. The functions have no side effects.

Weight decay needs no change: optimizers multiply it by the learning rate, so it keeps its ratio to the steps."""

from __future__ import annotations

import functools
import re
from typing import Any

import torch

_OWN_RATE = re.compile(r"lbfgs|rprop|adadelta|prodigy|dadapt|mechanic|^l?dow?g$")
"""Matches the class names of the optimizers that choose their own learning rate."""
_AVERAGING = re.compile(r"adam|adabelief|ademamix|lamb|soap|muon")
"""Matches the class names of the optimizers whose steps keep their size when the momentum changes."""


@functools.cache
def _is_named(kind: type, pattern: re.Pattern[str]) -> bool:
    return any(pattern.search(one.__name__.lower()) for one in kind.__mro__)


def _kind_of(optimizer: Any) -> type:
    """Returns the optimizer's class. For a ZeroRedundancyOptimizer, that is the class of `optim`, to which it passes its
    groups."""
    return type(getattr(optimizer, "optim", optimizer))


def chooses_own_rate(optimizer: Any, group: dict[str, Any]) -> bool:
    """Returns whether the optimizer chooses the learning rate of this group itself.

    The key `d0` is the first guess of Prodigy and its relatives, and `relative_step` belongs to Adafactor."""
    has_sign = group.get("lr") is None or "d0" in group or bool(group.get("relative_step"))
    return has_sign or _is_named(_kind_of(optimizer), _OWN_RATE)


def is_adaptive(optimizer: Any) -> bool:
    """Returns whether the optimizer divides each step by the gradient's size. Such a one has `betas` or `eps`; SGD has
    neither."""
    groups = getattr(optimizer, "param_groups", ())
    return bool(groups) and all("betas" in group or "eps" in group for group in groups)


def takes_tensor_rate(optimizer: Any, group: dict[str, Any]) -> bool:
    return type(optimizer).__module__.startswith("torch.") and (not group.get("foreach") or bool(group.get("capturable")))


def shorter_momentum(optimizer: Any, group: dict[str, Any], exponent: float, for_sgd: float) -> dict[str, Any]:
    """Returns the entries of the parameter group with which the optimizer forgets old gradients `exponent` times sooner.

    A constant gradient still gives a step of the same size. `for_sgd` limits the exponent for SGD, because only its momentum
    keeps the steps of SGD stable."""
    kind = _kind_of(optimizer)
    # "train_mode" marks a schedule-free optimizer. Its beta must not change, because it is used outside the step too.
    if exponent == 1 or "train_mode" in group:
        return {}
    # Subclasses of SGD are excluded, because they can ignore `dampening`.
    if kind is torch.optim.SGD and 0 < group["momentum"] < 1:
        if for_sgd == 1:
            return {}
        momentum = group["momentum"] ** min(exponent, for_sgd)
        # Nesterov's step adds the gradient once more.
        taken = group["momentum"] / momentum if group["nesterov"] else 1 - group["dampening"]
        return {"momentum": momentum, "dampening": 1 - taken * (1 - momentum) / (1 - group["momentum"])}
    if not _is_named(kind, _AVERAGING):
        return {}
    entries = {"momentum": group["momentum"] ** exponent} if isinstance(group.get("momentum"), float) else {}
    if isinstance(betas := group.get("betas"), tuple | list):
        entries["betas"] = (betas[0] ** exponent, *betas[1:])
    return entries
