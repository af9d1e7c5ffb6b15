"""Makes a divided step look like a whole one to Lightning, which keeps the program's `accumulate_grad_batches`.

In a divided step, the peers split the gradient accumulation, so each computes fewer batches. Guarantee: a divided step has the
first and the last batch index of a whole one, so a hook that tests for either fires once."""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Any

import torch

from ..._base._torch_private import version_of
from ..._loop._accumulation import DEEPSPEED, Accumulation
from ..._loop._whole_step import multiply_gradients
from ..._model._optimizer_state import parameters_in
from . import _private as private
from ._patches import PATCHES

FEWEST_BATCHES = 2
CLIPPING_REMEDY = "Set gradient_clip_val, or call self.clip_gradients in configure_gradient_clipping"


def obstacle_in(trainer: Any) -> str | None:
    """Returns why the peers cannot split this Trainer's gradient accumulation among them, or None if they can."""
    if trainer.strategy.handles_gradient_accumulation:
        return DEEPSPEED if "DeepSpeed" in (name := type(trainer.strategy).__name__) else f"{name} counts the batches itself"
    if trainer.accumulate_grad_batches == FEWEST_BATCHES:
        return "Lightning's hooks need a first and a last batch in each step"
    missing = PATCHES.missing("divided accumulation", trainer)
    return f"this release of Lightning has no {missing[0].name}" if missing else None


def place_in_step(given: int, size: int, stated: int, is_last: bool, step: int) -> int:
    """Returns the index that a batch of a shortened accumulation would have within the program's full accumulation.

    The batch is number `given`, counted from 1, of `size` batches; a full step has `stated` batches. The batches in the middle
    get early and late indices in alternate steps, so odd indices are as frequent as even ones."""
    if given == 1 or size == stated:
        return given - 1
    return stated - 1 if is_last else given - 1 + step % 2 * (stated - size)


class DividedStep:
    """Wraps Lightning's optimizer step and gradient clipping for steps whose gradient accumulation the peers split."""

    def __init__(self, trainer: Any, accumulation: Accumulation, is_in_run: Callable[[], bool]) -> None:
        self._trainer = trainer
        self._accumulation = accumulation
        self._is_in_run = is_in_run
        self._versions: dict[int, tuple[int, int]] | None = None
        """The id and version of each gradient before the `training_step` of a step's first batch.

        A change shows that `training_step` has called `backward` itself."""
        self._has_loss_scale = False
        """Whether the gradient still has the GradScaler's scale.

        If a step's last batch has no loss, Lightning leaves that scale in, and makes no update."""

    @property
    def divisor(self) -> float:
        """The ratio of the program's number of batches per step to the number that this peer computes in the present step.

        It is 1 outside the run, or if a callback has changed `accumulate_grad_batches`."""
        is_stated = self._trainer.accumulate_grad_batches == self._accumulation.stated
        return self._accumulation.divisor if is_stated and self._is_in_run() else 1.0

    def _gradient_versions(self) -> dict[int, tuple[int, int]]:
        parameters = parameters_in(self._trainer.optimizers)
        return {id(one): (id(one.grad), version_of(one.grad)) for one in parameters if one.grad is not None}

    def before_training_step(self) -> None:
        self._versions = self._gradient_versions() if self.divisor > 1 and self._accumulation.given == 1 else None

    def before_zero_grad(self, trainer: Any, call_hooks: Callable[..., None], /, *arguments: Any) -> None:
        """Stops the splitting of the accumulation if `training_step` calls `backward` itself.

        Lightning clears the gradients after the first `training_step` of each step, and a shortened step would lose a larger
        share of them."""
        before = self._versions
        self._versions = None
        if before is not None and not self._gradient_versions().items() <= before.items():
            self._accumulation.keep("its training_step calls backward, and Lightning drops that gradient once in each step")
        call_hooks(*arguments)

    def optimizer_step(self, trainer: Any, step: Callable[..., None], /, index: int, closure: Callable[[], Any]) -> None:
        """Makes the optimizer's step, and scales the gradient up once `closure` has computed the last batch.

        Lightning has divided each loss by the program's full accumulation, although this peer has computed fewer batches."""
        step(index, closure if self.divisor == 1 else functools.partial(self._with_scale, closure))

    def _with_scale(self, closure: Callable[[], Any]) -> Any:
        loss = closure()
        self._has_loss_scale = loss is None and getattr(self._trainer.precision_plugin, "scaler", None) is not None
        multiply_gradients(parameters_in(self._trainer.optimizers), self.divisor)
        return loss

    def clip_norm(self, trainer: Any, clip: Callable[..., None], /, *arguments: Any, **named: Any) -> None:
        """Clips the gradient's norm, with a correction if this peer has computed only a part of the step's batches.

        `clip` is Lightning's own function, which takes `optimizer` and `clip_val`."""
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
