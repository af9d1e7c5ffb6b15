"""Detects that a program clips its gradients with its own code, by inspecting the gradients that reach its optimizer.

Clipping gives the largest gradients exactly the same size, although they differ in other respects. Only clipping that actually
changes gradients is detected.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Literal, NamedTuple

import torch

from .._base._torch_private import norm_of_each

Finding = Literal["norm", "value", "unknown", "nothing"]
"""The verdict on a program: it clips the gradient's "norm", clips each "value", or clips "nothing". "unknown" means that its kind
of gradients cannot reveal clipping."""
_STEPS_WATCHED = 256
"""The number of steps without a sign of clipping after which the program is assumed not to clip."""
_STEPS_PER_READ = 8
"""How many steps' gradient sizes are copied to the host together, because each copy waits for the GPU."""
_FEWEST_AT_LIMIT = 4
"""How many steps must reach the same maximum before that maximum counts as a clipping limit."""
_EQUAL = 1e-4
"""Two gradient norms count as equal if their relative difference is at most this value."""
_DIFFERENT = 1e-2
"""Two gradient sizes count as different if their relative difference exceeds this value."""


class Sizes(NamedTuple):
    """Summarizes one step's gradient: its L2 norm, its largest absolute value, and how many tensors contain that value."""

    norm: float
    largest: float
    tensors_with_largest: float


def _vary(values: Sequence[float]) -> bool:
    return bool(values) and min(values) < (1 - _DIFFERENT) * max(values)


def clipping_in(steps: Sequence[Sizes], known_limit: float) -> Finding | None:
    """Returns the kind of clipping that the gradient sizes of `steps` reveal, or None.

    Norms that stop at `known_limit` are ignored, because PCCL itself clips to that limit."""
    steps = [one for one in steps if 0 < one.norm < math.inf]
    if not steps:
        return None
    limit = max(one.norm for one in steps)
    at_limit = [one.largest for one in steps if one.norm >= (1 - _EQUAL) * limit]
    if len(at_limit) >= _FEWEST_AT_LIMIT and _vary(at_limit) and not math.isclose(limit, known_limit, rel_tol=_DIFFERENT):
        return "norm"
    # Clipping by value must show in several tensors. A single tensor can reach a natural limit, as the gradient of the output
    # bias does with an L1 loss.
    limit = max(one.largest for one in steps)
    at_limit = [one.norm for one in steps if one.largest == limit and one.tensors_with_largest > 1]
    return "value" if len(at_limit) >= _FEWEST_AT_LIMIT and _vary(at_limit) else None


def _can_show_clipping(gradient: torch.Tensor) -> bool:
    """Returns whether clipping can be detected in this gradient.

    The rounding of 16-bit types hides a limit, and a shard has only a part of the norm."""
    return gradient.dtype in (torch.float32, torch.float64) and not hasattr(gradient, "to_local")


def _sizes_of(gradients: list[torch.Tensor]) -> torch.Tensor:
    first = gradients[0].device
    norms, largest = (torch.stack([one.float().to(first) for one in norm_of_each(gradients, order)]) for order in (2, math.inf))
    return torch.stack([torch.linalg.vector_norm(norms), largest.max(), (largest == largest.max()).sum()])


class ClipWatch:
    """Collects the sizes of a program's gradients over its first steps, until they show whether the program clips them."""

    def __init__(self) -> None:
        self._read: list[Sizes] = []
        self._unread: list[torch.Tensor] = []

    def look(self, parameters: list[torch.Tensor], known_limit: float = math.inf) -> Finding | None:
        """Records the current gradients, and returns the verdict, or None if there is none yet.

        Call it before each optimizer step until it returns a verdict. `known_limit` is the norm to which PCCL itself clips."""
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
