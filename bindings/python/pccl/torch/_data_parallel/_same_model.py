"""Notices peers that average gradients but do not have the same parameters. They would train different models.

Each step has one small all-reduce, which travels with the gradients. A peer asks in it for a comparison of the parameters in its
first two steps in a run: the second one shows an optimizer with another state.
"""

from __future__ import annotations

import uuid
from collections.abc import Callable
from typing import Any

import torch

from ._reduction import Reduction

_STEPS = 2
_SAMPLES = 32
_TOLERANCE = 1e-5
"""Relative to the largest value. Different processors may round an optimizer's step differently."""


def local(tensor: Any) -> torch.Tensor:
    """This process's part of a tensor."""
    return (tensor.to_local() if hasattr(tensor, "to_local") else tensor).detach()  # type: ignore[no-any-return]


def _summary(parameter: torch.Tensor) -> torch.Tensor:
    """Some elements, and the mean of all, multiplied so that it varies as much as an element."""
    values = local(parameter).flatten()
    values = torch.view_as_real(values).flatten() if values.is_complex() else values
    if values.numel() == 0:
        return torch.zeros(_SAMPLES + 1, device="cpu")
    chosen = torch.arange(_SAMPLES, device=values.device) * values.numel() // _SAMPLES
    return torch.cat([values[chosen].float(), values.sum(dtype=torch.float32)[None] / values.numel() ** 0.5]).cpu()


class SameModel:
    def __init__(self, reduction: Reduction, tag: int) -> None:
        self._greatest = reduction
        self._tag = tag
        self._asked: dict[tuple[uuid.UUID, int], int] = {}

    def begin(self, parameters: list[torch.Tensor], identity: int) -> Callable[[], None]:
        """Returns a function that raises RuntimeError if the peers differ. `identity` is a hash of the names or shapes."""
        key = self._greatest.communicator.peer_id(), identity
        self._asked[key] = self._asked.get(key, 0) + 1
        words = torch.tensor([self._asked[key] <= _STEPS, identity, -identity], dtype=torch.int64, device="cpu")
        handle = self._greatest.launch(words, self._tag)

        def end() -> None:
            self._greatest.finish(handle, words, self._tag)
            compares, highest, lowest = words.tolist()
            if highest != -lowest:
                raise RuntimeError(
                    "the gradients cannot be averaged: the peers have gradients of different parameters, or in another order or "
                    "memory format. Give all peers the same model, and wrap it in the same way"
                )
            if compares and handle is not None:
                self._compare(parameters)

        return end

    def _compare(self, parameters: list[torch.Tensor]) -> None:
        own = torch.stack([_summary(parameter) for parameter in parameters]).nan_to_num()
        bounds = torch.stack([own, -own])
        self._greatest.finish(self._greatest.launch(bounds, self._tag), bounds, self._tag)
        spreads = bounds.sum(0).amax(1).tolist()
        sizes = bounds.amax((0, 2)).tolist()
        for number, (parameter, spread, size) in enumerate(zip(parameters, spreads, sizes, strict=True)):
            if spread > size * max(_TOLERANCE, 4 * torch.finfo(parameter.dtype).eps):
                raise RuntimeError(
                    f"the gradients cannot be averaged: the peers' parameters differ (number {number}, of shape "
                    f"{tuple(parameter.shape)}, by {spread:.3g}), so they would train different models. Call "
                    "pccl.torch.sync_training before each step; it gives newcomers the run's parameters and optimizer state"
                )
