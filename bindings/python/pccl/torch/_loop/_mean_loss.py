"""The mean of a program's losses since they were last published. Only the publication waits for a device."""

from __future__ import annotations

from typing import Any

import torch


class MeanLoss:
    def __init__(self) -> None:
        self._losses: list[Any] = []

    def add(self, loss: Any) -> None:
        """A function is called only if it is the last. A tensor is copied, because the program can use it again."""
        if self._losses and callable(self._losses[-1]):
            self._losses.pop()
        self._losses.append(loss.detach().clone() if torch.is_tensor(loss) else loss)

    def take(self, is_shown: bool) -> float:
        losses = self._losses
        self._losses = []
        values = [loss() if callable(loss) else loss for loss in losses]
        if not is_shown:
            return 0.0
        return sum(float(value.detach() if torch.is_tensor(value) else value) for value in values) / len(values)
