"""Notices that a program clips its gradients by its own code, from the gradients that its optimizer gets.

Clipping gives the largest gradients one size, although they differ otherwise. Only clipping that has an effect is noticed.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Literal, NamedTuple

import torch

from .._base._torch_private import norm_of_each

Finding = Literal["norm", "value", "unknown", "nothing"]
"""The program clips the norm, or each value. With "unknown", its gradients cannot show that."""
_STEPS_WATCHED = 256
_STEPS_PER_READ = 8
"""Reading the sizes waits for a GPU, so several steps are read together."""
_FEWEST_AT_LIMIT = 4
_EQUAL = 1e-4
_DIFFERENT = 1e-2
"""These two are relative differences."""


class Sizes(NamedTuple):
    """The sizes of one step's gradient."""

    norm: float
    largest: float
    tensors_with_largest: float


def _vary(values: Sequence[float]) -> bool:
    return bool(values) and min(values) < (1 - _DIFFERENT) * max(values)


def clipping_in(steps: Sequence[Sizes], known_limit: float) -> Finding | None:
    steps = [one for one in steps if 0 < one.norm < math.inf]
    if not steps:
        return None
    limit = max(one.norm for one in steps)
    at_limit = [one.largest for one in steps if one.norm >= (1 - _EQUAL) * limit]
    if len(at_limit) >= _FEWEST_AT_LIMIT and _vary(at_limit) and not math.isclose(limit, known_limit, rel_tol=_DIFFERENT):
        return "norm"
    # One tensor alone can reach a natural limit, as the bias of a loss with absolute values does.
    limit = max(one.largest for one in steps)
    at_limit = [one.norm for one in steps if one.largest == limit and one.tensors_with_largest > 1]
    return "value" if len(at_limit) >= _FEWEST_AT_LIMIT and _vary(at_limit) else None


def _can_show_clipping(gradient: torch.Tensor) -> bool:
    """The rounding of 16 bits hides a limit, and a shard has only a part of the norm."""
    return gradient.dtype in (torch.float32, torch.float64) and not hasattr(gradient, "to_local")


def _sizes_of(gradients: list[torch.Tensor]) -> torch.Tensor:
    first = gradients[0].device
    norms, largest = (torch.stack([one.float().to(first) for one in norm_of_each(gradients, order)]) for order in (2, math.inf))
    return torch.stack([torch.linalg.vector_norm(norms), largest.max(), (largest == largest.max()).sum()])


class ClipWatch:
    def __init__(self) -> None:
        self._read: list[Sizes] = []
        self._unread: list[torch.Tensor] = []

    def look(self, parameters: list[torch.Tensor], known_limit: float = math.inf) -> Finding | None:
        """Call this before each step of the optimizer, until it returns a finding. PCCL itself clips to `known_limit`."""
        gradients = [one.grad.detach() for one in parameters if one.grad is not None and one.numel()]
        if not all(_can_show_clipping(one) and not one.is_sparse for one in gradients):
            return "unknown"
        if gradients:
            self._unread.append(_sizes_of(gradients))
        if self._unread and (len(self._unread) == _STEPS_PER_READ or self._unread[0].is_cpu):
            self._read += [Sizes(*one.tolist()) for one in self._unread]
            self._unread = []
            return clipping_in(self._read, known_limit) or ("nothing" if len(self._read) >= _STEPS_WATCHED else None)
        return None
