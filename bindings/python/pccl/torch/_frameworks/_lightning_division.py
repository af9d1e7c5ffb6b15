"""Makes a divided step of Lightning act as a whole one. Lightning keeps the program's `accumulate_grad_batches`.

Guarantee: a divided step has the first and the last index of a whole one, so a hook that tests for either fires once.
"""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Any

import torch

from .._base._torch_private import version_of
from .._loop._accumulation import DEEPSPEED, Accumulation
from .._loop._whole_step import multiply_gradients, parameters_in
from . import _lightning_private as private
from ._lightning_patches import PATCHES

FEWEST_BATCHES = 2
CLIPPING_REMEDY = "Set gradient_clip_val, or call self.clip_gradients in configure_gradient_clipping"


def obstacle_in(trainer: Any) -> str | None:
    """Why the Trainer must keep its accumulation."""
    if trainer.strategy.handles_gradient_accumulation:
        return DEEPSPEED if "DeepSpeed" in (name := type(trainer.strategy).__name__) else f"{name} counts the batches itself"
    if trainer.accumulate_grad_batches == FEWEST_BATCHES:
        return "Lightning's hooks need a first and a last batch in each step"
    missing = PATCHES.missing("divided accumulation", trainer)
    return f"this release of Lightning has no {missing[0].name}" if missing else None


def place_in_step(given: int, size: int, stated: int, is_last: bool, step: int) -> int:
    """The index within a whole step that batch number `given` of a divided step stands for. `given` counts from 1.

    The batches in the middle take early and late places in turn, so odd indices are as frequent as even ones."""
    if given == 1 or size == stated:
        return given - 1
    return stated - 1 if is_last else given - 1 + step % 2 * (stated - size)


class DividedStep:
    """The handler of the patches for a divided accumulation."""

    def __init__(self, trainer: Any, accumulation: Accumulation, is_in_run: Callable[[], bool]) -> None:
        self._trainer = trainer
        self._accumulation = accumulation
        self._is_in_run = is_in_run
        self._versions: dict[int, tuple[int, int]] | None = None
        """Identifies the gradients from before the `training_step` of a step's first batch."""
        self._has_loss_scale = False
        """The step's last batch had no loss, so Lightning leaves the GradScaler's scale in the gradient, and makes no update."""

    @property
    def divisor(self) -> float:
        """The program's own accumulation counts if a callback has changed it."""
        is_stated = self._trainer.accumulate_grad_batches == self._accumulation.stated
        return self._accumulation.divisor if is_stated and self._is_in_run() else 1.0

    def _gradient_versions(self) -> dict[int, tuple[int, int]]:
        parameters = parameters_in(self._trainer.optimizers)
        return {id(one): (id(one.grad), version_of(one.grad)) for one in parameters if one.grad is not None}

    def before_training_step(self) -> None:
        self._versions = self._gradient_versions() if self.divisor > 1 and self._accumulation.given == 1 else None

    def before_zero_grad(self, trainer: Any, call_hooks: Callable[..., None], /, *arguments: Any) -> None:
        """Lightning clears the gradients after the first `training_step` of a step, which is a larger share of a divided one."""
        before = self._versions
        self._versions = None
        if before is not None and not self._gradient_versions().items() <= before.items():
            self._accumulation.keep("its training_step calls backward, and Lightning drops that gradient once in each step")
        call_hooks(*arguments)

    def optimizer_step(self, trainer: Any, step: Callable[..., None], /, index: int, closure: Callable[[], Any]) -> None:
        """The closure computes the last batch's gradient. Lightning has divided each loss by the program's accumulation."""
        step(index, closure if self.divisor == 1 else functools.partial(self._with_scale, closure))

    def _with_scale(self, closure: Callable[[], Any]) -> Any:
        loss = closure()
        self._has_loss_scale = loss is None and getattr(self._trainer.precision_plugin, "scaler", None) is not None
        multiply_gradients(parameters_in(self._trainer.optimizers), self.divisor)
        return loss

    def clip_norm(self, trainer: Any, clip: Callable[..., None], /, *arguments: Any, **named: Any) -> None:
        """Lightning's own function takes `optimizer` and `clip_val`."""
        plugin = trainer.precision_plugin
        if self.divisor > 1 and self._has_loss_scale:
            return clip(*arguments, **named)
        if self.divisor > 1 and private.clips_as_pytorch(plugin):
            given = dict(zip(("optimizer", "clip_val"), arguments, strict=False)) | named
            parameters = plugin.main_params(given["optimizer"])
            self._accumulation.clipping.clip_norm(torch.nn.utils.clip_grad_norm_, parameters, given["clip_val"])
            return
        if self.divisor > 1:
            self._accumulation.keep(f"{type(plugin).__name__} clips the gradient in its own way")
        clip(*arguments, **named)

    def clip_value(self, trainer: Any, clip: Callable[..., None], /, *arguments: Any, **named: Any) -> None:
        self._accumulation.clipping.clip_value(clip, *arguments, **named)
