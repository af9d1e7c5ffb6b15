"""Tracks a program's gradient accumulation, which the run can divide among its members (src/train/epochs/division.h).

In a *divided* step, each machine accumulates only some of the batches that one machine alone would use for an optimizer step.

Guarantee: the number of batches changes only between two steps. The size of a batch never changes.
"""

from __future__ import annotations

import functools
import weakref
from typing import Any

import torch

from ..._pccl import Setup, StepReport, StepTraits
from ..._serving import _tell
from .._base._torch_private import is_flat_fsdp
from .._model._model import Model, local_part
from .._model._optimizer_kinds import is_adaptive
from .._trainer._calls import RunCalls
from ._clipping import Clipping
from ._options import MOST_BATCHES, Options
from ._update_time import UpdateTime
from ._whole_step import WholeStep

DEEPSPEED = "DeepSpeed's engine counts the batches of a step itself"


def obstacle_in(accumulation: Any, model: Any) -> str | None:
    """Returns the reason why the run must not divide the gradient accumulation of a hand-written loop, or None if it can."""
    has_engine = hasattr(model, "is_gradient_accumulation_boundary")
    return DEEPSPEED if has_engine or getattr(accumulation, "distributed_type", None) == "DEEPSPEED" else None


class Accumulation:
    """Counts the batches of each optimizer step. Their number can shrink when the run divides a step among its machines."""

    def __init__(self, calls: RunCalls, model: Model, options: Options) -> None:
        self._calls = calls
        self._model = model
        self._wants_division = options.divide_accumulation
        self._obstacle = None if options.scales_rate else "scale_lr leaves its optimizer alone"
        """The reason why the run must not divide this program's accumulation, as a text for the log, or None."""
        self._is_adaptive = all(map(is_adaptive, options.optimizers))
        self.stated = 0
        """The number of batches per optimizer step on a single machine, or 0 if the program has not declared it."""
        self.planned = 1
        """The number of batches that the run has planned for the optimizer step to which the next batch belongs."""
        self.size = 1
        """The number of batches in the current optimizer step, to which the most recent batch belongs."""
        self.given = 0
        """How many batches of the current optimizer step the program has received."""
        self.ends_step = True
        """Whether the batch that the program received most recently is the last one of its optimizer step."""
        modules = model.root.modules() if model.root is not None else ()
        self.whole = WholeStep(any(map(is_flat_fsdp, modules)))
        self.clipping = Clipping(weakref.proxy(self))
        self.timer: UpdateTime | None = None
        """Measures the time of the optimizer's update. It is None unless the run can divide the accumulation."""
        self._accelerator: Any = None
        self._accelerator_clips: dict[str, Any] = {}
        """The Accelerator's original gradient clipping functions by name, which `close` puts back."""
        self._has_unread_size = False
        """Whether the program must scale its loss itself, but has not yet read `peer.accumulation` to do so."""

    @property
    def divisor(self) -> float:
        """Returns the factor by which the run has shortened the current step: the batches on a single machine, divided by those
        of this peer. It is 1 for a step that is not divided."""
        return self.stated / self.size if self.timer else 1.0

    def state(self, batches: int, obstacle: str | None, fewest: int = 1) -> None:
        """Declares, before the join, that the program accumulates `batches` batches per optimizer step.

        An `obstacle` is a reason why the run must not divide that number. A divided step has at least `fewest` batches."""
        self.stated = batches
        self.planned = batches
        self.size = batches
        self._obstacle = obstacle or self._obstacle or (f"it is above {MOST_BATCHES}" if batches > MOST_BATCHES else None)
        if self._wants_division and not self._obstacle and batches > 1:
            traits = StepTraits(fewest_batches=fewest, is_adaptive=self._is_adaptive)
            self._calls.set_up(Setup(accumulation=batches, step_traits=traits))
            self.timer = UpdateTime(local_part(self._model.trained[0].tensor).device)

    def keep(self, reason: str) -> None:
        """Stops the division of this peer's accumulation, and logs `reason`.

        Call it when the program has done something whose result a divided step would change. The peer gets whole steps again from
        the run's next plan on."""
        if self.timer and not self._obstacle:
            self._obstacle = reason
            self._calls.set_up(Setup(step_traits=StepTraits(fewest_batches=self.stated, is_adaptive=self._is_adaptive)))
            _tell(self._keeping_text())

    def _keeping_text(self) -> str:
        return f"this peer keeps its gradient accumulation of {self.stated} batches, because {self._obstacle}"

    def attach(self, accumulation: Any, optimizers: list[Any]) -> None:
        """Installs the hooks that a divided step needs in a hand-written loop. `accumulation` is a number or an Accelerator."""
        if hasattr(accumulation, "sync_gradients") and self._obstacle != DEEPSPEED:
            self._accelerator = accumulation
        self._has_unread_size = self._accelerator is None
        if not self.timer:
            return
        self.timer.watch(optimizers)
        self.clipping.watch(optimizers, "Call peer.clip_grad_norm_(parameters, max_norm) instead")
        for name, stand_in in {"clip_grad_norm_": self.clipping.clip_norm, "clip_grad_value_": self.clipping.clip_value}.items():
            if self._accelerator is not None and hasattr(self._accelerator, name):
                self._accelerator_clips[name] = getattr(self._accelerator, name)
                setattr(self._accelerator, name, functools.partial(stand_in, self._accelerator_clips[name]))

    def clip_norm(self, *arguments: Any, **named: Any) -> Any:
        """Clips the gradient by the norm of the whole step, and returns that norm.

        If the program has an Accelerator, the call goes through it, because it also undoes the loss scale of mixed precision."""
        if self._accelerator is not None:
            return self._accelerator.clip_grad_norm_(*arguments, **named)
        clip = self._clip_flat_shards if self.whole.has_flat_shards else torch.nn.utils.clip_grad_norm_
        return self.clipping.clip_norm(clip, *arguments, **named)

    def _clip_flat_shards(self, parameters: list[torch.Tensor], max_norm: float, norm_type: float) -> Any:
        """Clips the gradient through the FullyShardedDataParallel (FSDP1) wrapper, since only it knows the norm over all
        shards."""
        model: Any = self._model.root
        if not hasattr(model, "clip_grad_norm_") or set(map(id, parameters)) != set(map(id, model.parameters())):
            raise ValueError(
                "invalid argument: FullyShardedDataParallel clips only a whole model. Give Participant the wrapped model, and "
                "pass model.parameters()"
            )
        return model.clip_grad_norm_(max_norm, norm_type)

    def read_size(self) -> int:
        """Returns the number of batches in the current step, and notes that the program has read it."""
        self._has_unread_size = False
        return self.size

    def advice(self, seen: int) -> str | None:
        """Returns a hint for the log if the accumulation should be divided but is not, and otherwise None.

        `seen` is the number of batches per step that was observed in the program."""
        if not self._wants_division or self.timer or max(self.stated, seen) == 1:
            return None
        if self.stated:
            return self._keeping_text()
        return (
            f"each step of this program has {seen} batches. The run reaches the same loss sooner if it can divide them: pass "
            "accumulation= to Participant, and use peer.accumulation and peer.ends_step. "
            "divide_accumulation=False drops this line"
        )

    def note_batch(self, is_last: bool, size: int | None = None) -> None:
        """Counts a batch that the program is about to receive.

        `is_last` means that no further batch is available, so the optimizer step must follow this one. `size` overrides the
        planned number of batches if this batch begins a step."""
        if self.ends_step:
            self.size = size or self.planned
            self.given = 0
        self.given += 1
        self.ends_step = is_last or self.given >= self.size
        # `Accelerator.accumulate` adds 1 to `step`, and ends the optimizer step at a multiple of the accumulation.
        if self._accelerator is not None:
            self._accelerator.gradient_accumulation_steps = self.size
            self._accelerator.step = (self.size if self.ends_step else self.given) - 1

    def note_step(self) -> None:
        """Ends the current optimizer step, and reports the time of the update to the C++ trainer."""
        self.ends_step = True
        self.whole.end_step(was_divided=self.divisor > 1)
        if self.timer:
            self._calls.report(StepReport(update_s=self.timer.end()))
        if self._has_unread_size:
            self.keep("it has not read peer.accumulation, by which it must divide each loss")

    def close(self) -> None:
        if self.timer:
            self.timer.close()
        self.clipping.close()
        while self._accelerator_clips:
            setattr(self._accelerator, *self._accelerator_clips.popitem())
        if self._accelerator is not None:
            self._accelerator.gradient_accumulation_steps = self.stated
            self._accelerator.step = 0
