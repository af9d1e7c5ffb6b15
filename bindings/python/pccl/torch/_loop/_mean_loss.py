"""Averages a program's losses between two updates of the status page. Only reading the mean waits for a GPU."""

from __future__ import annotations

from typing import Any

import torch


class MeanLoss:
    """Collects the losses since the mean was last published."""

    def __init__(self) -> None:
        self._losses: list[Any] = []

    def add(self, loss: Any) -> None:
        """Adds a loss, which is a number, a tensor or a function that returns one.

        A function is dropped uncalled if another loss follows it. A tensor is copied, because the program can overwrite it."""
        if self._losses and callable(self._losses[-1]):
            self._losses.pop()
        self._losses.append(loss.detach().clone() if torch.is_tensor(loss) else loss)

    def take(self, is_shown: bool) -> float:
        """Returns the mean of the collected losses, and clears them.

        Without `is_shown`, it returns 0 and does not wait for a GPU."""
        losses = self._losses
        self._losses = []
        values = [loss() if callable(loss) else loss for loss in losses]
        if not is_shown:
            return 0.0
        return sum(float(value.detach() if torch.is_tensor(value) else value) for value in values) / len(values)
