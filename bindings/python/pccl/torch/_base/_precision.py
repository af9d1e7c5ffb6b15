"""Preserves the extra precision of float32 master weights when their 16-bit parameters are copied to them.

AutoDiLoCo changes the parameters every few steps. A plain copy would erase all updates that are smaller than a parameter's
rounding."""

from __future__ import annotations

import contextlib
import contextvars
from collections.abc import Iterator
from typing import Any

import torch
from torch.overrides import TorchFunctionMode

from ._boxes import boxes_of_range

_ELEMENTS_AT_ONCE = 1 << 24
keeps_rests = contextvars.ContextVar("keeps_rests", default=False)
"""Whether a copy from a 16-bit parameter to its float32 master weight preserves the master's low-order bits."""


def is_master_of(high: Any, low: Any) -> bool:
    plain = (torch.Tensor, torch.nn.Parameter)
    if type(high) not in plain or type(low) not in plain or high.shape != low.shape:
        return False
    return high.dtype is torch.float32 and low.dtype in (torch.bfloat16, torch.float16)


def add_change(high: torch.Tensor, low: torch.Tensor) -> None:
    """Adds the change of the 16-bit parameter `low` to its float32 master weight `high`, which keeps its low-order bits.
    Afterwards `high` rounds to `low`."""
    for first in range(0, high.numel(), _ELEMENTS_AT_ONCE):
        for box in boxes_of_range(high.shape, first, min(_ELEMENTS_AT_ONCE, high.numel() - first)):
            master = box.of(high.detach())
            new = box.of(low.detach()).to(high.device)
            moved = (master - master.to(low.dtype)).add_(new)
            master.copy_(torch.where(moved.to(low.dtype) == new, moved, new))


def _shards(high: Any, low: Any) -> tuple[Any, Any]:
    if hasattr(high, "to_local") and high.placements == getattr(low, "placements", None):
        return high.detach().to_local(), low.detach().to_local()
    return high, low


class _Reload(TorchFunctionMode):
    """A mode of PyTorch that replaces each copy from a 16-bit parameter to its float32 master weight by `add_change`."""

    def __torch_function__(self, call: Any, _: Any, arguments: Any = (), named: Any = None) -> Any:
        name = getattr(call, "__name__", "")
        if name not in ("copy_", "_foreach_copy_") or len(arguments) < 2:
            return call(*arguments, **named or {})
        pairs = [arguments[:2]] if name == "copy_" else list(zip(*arguments[:2], strict=True))
        pairs = [_shards(*pair) for pair in pairs]
        if not all(is_master_of(*pair) for pair in pairs):
            return call(*arguments, **named or {})
        for pair in pairs:
            add_change(*pair)
        return arguments[0]


def reload(function: Any) -> None:
    """Calls a function that copies the parameters to their master weights, and preserves their low-order bits if `keeps_rests` is
    set.

    The function belongs to the program or its optimizer, because only they know the master weights and their shards."""
    with _Reload() if keeps_rests.get() else contextlib.nullcontext():
        function()


@contextlib.contextmanager
def keeping_rests(keeps: bool) -> Iterator[None]:
    token = keeps_rests.set(keeps)
    try:
        yield
    finally:
        keeps_rests.reset(token)
