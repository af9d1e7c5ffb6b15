"""Names that this package and PyTorch share: the arguments decide which is meant."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any, overload

import torch

from . import _gradients


@overload
def flatten(tensors: Iterable[torch.Tensor], out: torch.Tensor | None = None) -> torch.Tensor: ...
@overload
def flatten(input: torch.Tensor, start_dim: int = 0, end_dim: int = -1) -> torch.Tensor: ...


def flatten(*arguments: Any, **named: Any) -> torch.Tensor:
    """Returns all elements of several tensors in one vector: float32, on the CPU, in `out` if given. With one tensor and no `out`, calls `torch.flatten`."""
    out = arguments[1] if len(arguments) == 2 else named.get("out", 0)
    has_out = out is None or (isinstance(out, torch.Tensor) and out.ndim != 0)  # a scalar tensor is a start_dim
    if isinstance(named.get("tensors"), torch.Tensor):
        named["tensors"] = [named["tensors"]]
    if has_out and arguments and isinstance(arguments[0], torch.Tensor):
        arguments = ([arguments[0]], *arguments[1:])
    if "input" in named or (arguments and isinstance(arguments[0], torch.Tensor)):
        return torch.flatten(*arguments, **named)
    return _gradients.flatten(*arguments, **named)


@overload
def unflatten(flat: torch.Tensor, tensors: Sequence[torch.Tensor]) -> None: ...
@overload
def unflatten(input: torch.Tensor, dim: int, sizes: Sequence[int]) -> torch.Tensor: ...


def unflatten(*arguments: Any, **named: Any) -> torch.Tensor | None:
    """Copies a row that `flatten` made back to the tensors. With a dimension and sizes, `torch.unflatten`."""
    if len(arguments) + len(named) == 2:
        return _gradients.unflatten(*arguments, **named)  # type: ignore[func-returns-value]
    return torch.unflatten(*arguments, **named)
