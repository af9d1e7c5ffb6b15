"""What `scale_lr` changes in a group of parameters, by the kind of its optimizer. Pure.

Weight decay needs no entry: optimizers multiply it by the rate, so it keeps its ratio to the steps.
"""

from __future__ import annotations

import functools
import re
from typing import Any

import torch

_OWN_RATE = re.compile(r"lbfgs|rprop|adadelta|prodigy|dadapt|mechanic|^l?dow?g$")
_AVERAGING = re.compile(r"adam|adabelief|ademamix|lamb|soap|muon")
"""Their steps keep their size with another momentum."""


@functools.cache
def _is_named(kind: type, pattern: re.Pattern[str]) -> bool:
    return any(pattern.search(one.__name__.lower()) for one in kind.__mro__)


def _kind_of(optimizer: Any) -> type:
    """ZeroRedundancyOptimizer passes its groups on to `optim`."""
    return type(getattr(optimizer, "optim", optimizer))


def chooses_own_rate(optimizer: Any, group: dict[str, Any]) -> bool:
    """`d0` is the first guess of Prodigy's relatives, and `relative_step` belongs to Adafactor."""
    has_sign = group.get("lr") is None or "d0" in group or bool(group.get("relative_step"))
    return has_sign or _is_named(_kind_of(optimizer), _OWN_RATE)


def is_adaptive(optimizer: Any) -> bool:
    """Whether it divides each step by the gradient's size. Such an optimizer has `betas` or `eps`, and SGD has neither."""
    groups = getattr(optimizer, "param_groups", ())
    return bool(groups) and all("betas" in group or "eps" in group for group in groups)


def takes_tensor_rate(optimizer: Any, group: dict[str, Any]) -> bool:
    return type(optimizer).__module__.startswith("torch.") and (not group.get("foreach") or bool(group.get("capturable")))


def shorter_momentum(optimizer: Any, group: dict[str, Any], exponent: float, for_sgd: float) -> dict[str, Any]:
    """The entries with which the optimizer forgets `exponent` times sooner. A steady gradient keeps its step.

    Only its momentum keeps the steps of SGD stable, so `for_sgd` limits its exponent."""
    kind = _kind_of(optimizer)
    if exponent == 1 or "train_mode" in group:  # a schedule-free optimizer uses its beta outside its step too
        return {}
    if kind is torch.optim.SGD and 0 < group["momentum"] < 1:  # a subclass can ignore `dampening`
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
