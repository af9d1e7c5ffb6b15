"""Limits the momentum of the outer optimizer "auto" by two signs that it cannot measure: the inner momentum and the loss."""

from __future__ import annotations

import dataclasses
import json
import math
import statistics
from typing import Any

import torch

from ..._pccl import StepReport
from ..._serving import _tell
from .._model._masters import layers_of
from .._model._optimizer_kinds import chooses_own_rate, shorter_momentum
from .._model._schedules._schedule import hooked_layer
from ._status import TrainerStatus

PLAIN = 10**9
"""Reporting this number of steps as the inner optimizer's memory makes the outer step a plain average, without momentum."""
_USUAL_MEMORY = 25
_WINDOW = 32
_RISES = 3
_FIRST_PAUSE = 16


def inner_memory(optimizers: list[Any], exponent: float = 1, for_sgd: float = 1) -> int:
    """Returns the number of steps for which the optimizers' momentum keeps applying a gradient, or 0 if that is as usual.

    SparseAdam gives `PLAIN`, because it forgets only when a row is touched. `exponent` and `for_sgd` are the exponents with which
    `scale_lr` shortens the momentum."""
    most = 0
    layers = (layer for optimizer in optimizers for layer in layers_of(optimizer))
    for layer in layers if exponent == 1 else (hooked_layer(optimizer) or optimizer for optimizer in optimizers):
        for own in getattr(layer, "param_groups", ()):
            group = (
                own if exponent == 1 or chooses_own_rate(layer, own) else own | shorter_momentum(layer, own, exponent, for_sgd)
            )
            decay = group["betas"][0] if isinstance(group.get("betas"), tuple | list) else group.get("momentum")
            # A value on a GPU is not read, because that would stall each step.
            if torch.is_tensor(decay) and decay.device.type == "cpu":
                decay = decay.item()
            if isinstance(decay, float) and 0 < decay < 1:
                most = max(most, PLAIN if isinstance(layer, torch.optim.SparseAdam) else round(1 / (1 - decay)))
    return most if most > _USUAL_MEMORY or exponent != 1 else 0


@dataclasses.dataclass
class LossWatch:
    """Watches the mean loss over windows of steps, and pauses the outer momentum when the loss keeps rising.

    It waits for a GPU only at the end of a window."""

    losses: list[Any] = dataclasses.field(default_factory=list)
    first: float | None = None
    best: tuple[float, float] | None = None
    """The lowest mean loss of any window, and the standard error of that mean."""
    rises: int = 0
    """The number of windows in a row whose mean loss was clearly above the best one."""
    pauses: int = 0
    """The number of pauses of the outer momentum that count so far. Each one doubles the length of the next."""
    plain_windows: int = 0
    """The number of loss windows for which the outer step will still be a plain average, without momentum."""

    rate: float = 0
    most_peers: int = 0
    risen_to: float = 0
    """The mean loss of the window that caused the last pause."""
    slack: float = 1
    """The factor on the margin by which the loss may rise. It doubles when the loss has risen without outer momentum too."""

    def add(self, loss: Any, rate: Any = 0, peers: int = 0) -> None:
        """Records the loss of one step, and judges the window when it is full.

        The best loss is forgotten if the learning `rate` or the number of `peers` has grown, because a higher rate or a new
        peer's data can raise the loss of a healthy run."""
        self.losses.append(loss.detach().clone() if torch.is_tensor(loss) else loss)
        if len(self.losses) < _WINDOW:
            return
        values = [float(one) for one in self.losses]
        self.losses = []
        if float(rate) > self.rate or peers > self.most_peers:
            self.best = None
        self.rate = float(rate)
        self.most_peers = max(peers, self.most_peers)
        if all(abs(value) < 1e100 for value in values):
            self._judge(statistics.fmean(values), statistics.stdev(values) / math.sqrt(_WINDOW))

    def _judge(self, mean: float, error: float) -> None:
        self.first = mean if self.first is None else self.first
        if self.plain_windows == 1 and mean > self.risen_to:
            self.slack = 2 * self.slack
            self.pauses = self.pauses - 1
        # During a pause, the best loss follows the present one, because the data can have become harder.
        if self.best is None or mean < self.best[0] or self.plain_windows:
            self.best = mean, error
            self.plain_windows = max(0, self.plain_windows - 1)
        best = self.best[0]
        margin = max(4 * math.hypot(error, self.best[1]), 0.15 * abs(best), 0.02 * (self.first - best))
        self.rises = self.rises + 1 if mean > best + self.slack * margin else 0
        if self.rises == _RISES:
            self.plain_windows = _FIRST_PAUSE << self.pauses
            self.pauses = self.pauses + 1
            self.risen_to = mean
            _tell(
                f'this peer\'s loss has risen from {best:.3g} to {mean:.3g}. The momentum of "auto" can be the cause, so the run '
                f"takes plain averages until this peer has reported {_WINDOW * self.plain_windows} more losses"
            )

    def save(self) -> str:
        return json.dumps(vars(self) | {"losses": [float(one) for one in self.losses]})

    def load(self, saved: str) -> None:
        vars(self).update(json.loads(saved))


@dataclasses.dataclass
class Caution:
    """Collects the signs that call for smaller outer steps, and makes a report for the C++ trainer when they change."""

    loss_watch: LossWatch = dataclasses.field(default_factory=LossWatch)
    has_rate_jumped: bool = False
    for_sgd: float = 1.0
    """The exponent with which `scale_lr` shortens the momentum of SGD."""
    lr_factor: float = 1.0
    momentum_exponent: float = 1.0
    """The power to which `scale_lr` raises the momentum. It and `lr_factor` come from the last call that all replicas have
    followed, because a sync in the background changes only the status of the first replica."""
    _reported: tuple[int, bool] = 0, False

    def follow(self, status: TrainerStatus) -> None:
        self.lr_factor = status.lr_factor
        self.momentum_exponent = status.momentum_exponent

    def news(self, optimizers: list[Any]) -> StepReport | None:
        """Returns a report of the inner optimizer's memory and of a rising loss, or None if the last report still holds."""
        watch = self.loss_watch
        memory = PLAIN if watch.plain_windows else inner_memory(optimizers, self.momentum_exponent, self.for_sgd)
        has_rising_loss = bool(watch.rises or watch.plain_windows or self.has_rate_jumped)
        if (memory, has_rising_loss) == self._reported:
            return None
        self._reported = memory, has_rising_loss
        return StepReport(inner_memory=memory, has_rising_loss=has_rising_loss)

    def forget_reports(self) -> None:
        """Makes `news` report everything again. Call it when a new C++ trainer has replaced the one that got the reports."""
        self._reported = 0, False
