"""Detects peers that average gradients but do not have the same parameters. They would train different models.

Each step has one small additional all-reduce, which travels with the gradients. In its first two steps in a run, a peer uses it
to ask for a comparison of the parameters. The second comparison reveals an optimizer with a different state."""

from __future__ import annotations

import uuid
from collections.abc import Callable

import torch

from .._model._model import local_part
from ._reduction import Reduction

_STEPS = 2
_SAMPLES = 32
_TOLERANCE = 1e-5
"""The largest accepted difference between the peers' parameters, relative to the largest value. It is not 0, because different
processors may round an optimizer's step differently."""


def _summary(parameter: torch.Tensor) -> torch.Tensor:
    """Returns a fingerprint of the parameter: some evenly spaced elements, and the mean of all elements.

    The mean is scaled up so that it varies as much as a single element."""
    values = local_part(parameter).flatten()
    values = torch.view_as_real(values).flatten() if values.is_complex() else values
    if values.numel() == 0:
        return torch.zeros(_SAMPLES + 1, device="cpu")
    chosen = torch.arange(_SAMPLES, device=values.device) * values.numel() // _SAMPLES
    return torch.cat([values[chosen].float(), values.sum(dtype=torch.float32)[None] / values.numel() ** 0.5]).cpu()


class SameModel:
    """Checks that all peers that average gradients have the same parameters. `reduction` must compute the maximum."""

    def __init__(self, reduction: Reduction, tag: int) -> None:
        self._greatest = reduction
        self._tag = tag
        self._asked: dict[tuple[uuid.UUID, int], int] = {}
        """The number of checks that have begun, by this peer's id and the hash of the model."""

    def begin(self, parameters: list[torch.Tensor], identity: int) -> Callable[[], None]:
        """Starts this step's check, and returns a function that waits for it and raises RuntimeError if the peers' models differ.

        `identity` is a hash of the parameters' names or shapes."""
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
