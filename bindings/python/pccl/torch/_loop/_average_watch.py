"""Stops a program whose moving average of the weights lags, because it counts this peer's steps and not the run's.

An update moves the average by a share of its distance to the weights, which a few elements reveal. A program that follows the run
takes a larger share after a step that has skipped more steps."""

from __future__ import annotations

import itertools
import math
from collections.abc import Callable
from typing import NamedTuple

import torch

from .._base._launcher import refusal

_ELEMENTS = 256
_STEPS_WATCHED = 200
_FEWEST_SIGNS = 8
_HARMLESS_LAG = 0.05
"""The part of the run by which an average can lag without harm."""


class Update(NamedTuple):
    """Describes one observed update of a moving average."""

    steps: int
    """How many steps the run has made in the step before this update."""
    share: float
    """The part of its distance to the weights by which the average has moved."""


def share_of(before: torch.Tensor, after: torch.Tensor, weights: torch.Tensor) -> float | None:
    """Returns the share by which a tensor has moved towards `weights`, or None if it has moved in another way."""
    moved = after - before
    distance = weights - before
    share = float(moved @ distance / (distance @ distance))
    return share if 0 < share < 1 and (moved - share * distance).norm() < 0.1 * moved.norm() else None


def lags(updates: list[Update], total_steps: int) -> bool:
    """Returns whether the shares ignore the run's steps, and whether that matters in a run of `total_steps`."""
    ignored = 0
    followed = 0
    for one, other in itertools.pairwise(updates):
        # The plain mean of all steps so far has the share 1 / n, and does not lag.
        if one.steps != other.steps and abs(1 / other.share - 1 / one.share - 1) > 0.2:
            response = math.log(math.log1p(-other.share) / math.log1p(-one.share)) / math.log(other.steps / one.steps)
            ignored += abs(response) < 0.3
            followed += response > 0.7
    lag = sum(one.steps - 1 for one in updates) / sum(one.share for one in updates) if updates else 0
    return ignored >= max(_FEWEST_SIGNS, 3 * followed) and lag > _HARMLESS_LAG * total_steps


def _sample(tensor: torch.Tensor) -> torch.Tensor:
    return tensor.detach().reshape(-1)[:_ELEMENTS].to("cpu", torch.float64, copy=True)


class AverageWatch:
    """Observes the first steps that skip others, for a registered object with a tensor that follows one trained parameter."""

    def __init__(self, objects: dict[str, Callable[[], list[torch.Tensor]]], trained: list[torch.Tensor]) -> None:
        self._objects = objects
        self._weights = trained[0] if trained else None
        self._steps_left = _STEPS_WATCHED if objects and trained else 0
        self._last: dict[tuple[str, int], torch.Tensor] = {}
        self._last_weights = torch.empty(0)
        self._run_steps = 0
        self._updates: dict[tuple[str, int], list[Update]] = {}

    def after_step(self, run_steps: int, total_steps: int) -> None:
        """Call it at the end of each step of this peer, with the number of steps that the run has made in it."""
        if self._weights is None or not self._steps_left or (run_steps <= 1 and not self._last):
            return
        self._steps_left -= 1
        weights = _sample(self._weights)
        present = {
            (name, number): _sample(one)
            for name, tensors in self._objects.items()
            for number, one in enumerate(tensors())
            if one.shape == self._weights.shape
        }
        for key in present.keys() & self._last.keys():
            # An average that is not updated at each step can follow the run's steps by its interval instead.
            if torch.equal(self._last[key], present[key]):
                self._updates.pop(key, None)
            # The program can update its average before or after it reports a step.
            shares = (share_of(self._last[key], present[key], one) for one in (weights, self._last_weights))
            if share := next(filter(None, shares), None):
                self._updates.setdefault(key, []).append(Update(self._run_steps, share))
                if lags(self._updates[key], total_steps):
                    raise refusal(
                        ValueError(
                            f"the moving average {key[0]} would lag: it gets only this peer's steps. Raise its decay to the "
                            "power by which peer.steps has grown since its last update (docs/training/checkpoints.md)"
                        )
                    )
        self._last = present
        self._last_weights = weights
        self._run_steps = max(1, run_steps)
        if not present:
            self._steps_left = 0
