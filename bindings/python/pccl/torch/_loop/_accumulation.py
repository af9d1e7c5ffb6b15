"""A program's gradient accumulation, which the run divides among its members (src/train/epochs/division.h).

Guarantee: the number of batches changes only between two steps. The size of a batch never changes.
"""

from __future__ import annotations

import functools
import warnings
import weakref
from typing import Any

import torch

from ..._pccl import Setup, StepReport, StepTraits
from ..._serving import _tell
from .._base._torch_private import is_flat_fsdp
from .._model import local_part
from .._state._optimizer_kinds import is_adaptive
from .._training._role import Role
from ._clipping import Clipping
from ._options import MOST_BATCHES, Options
from ._update_time import UpdateTime
from ._whole_step import WholeStep

DEEPSPEED = "DeepSpeed's engine counts the batches of a step itself"


def obstacle_in(accumulation: Any, model: Any) -> str | None:
    """Why a program's own loop must keep its accumulation."""
    has_engine = hasattr(model, "is_gradient_accumulation_boundary")
    return DEEPSPEED if has_engine or getattr(accumulation, "distributed_type", None) == "DEEPSPEED" else None


class Accumulation:
    def __init__(self, role: Role, options: Options) -> None:
        self._role = role
        self._wants_division = options.divide_accumulation
        self._obstacle = None if options.scales_rate else "scale_lr leaves its optimizer alone"
        self._is_adaptive = all(map(is_adaptive, options.optimizers))
        self.stated = 0
        """The batches of a step on one machine. 0: the program has not stated them."""
        self.planned = 1
        """Those of the step to which the next batch belongs."""
        self.size = 1
        """The number of batches in the step of the last batch."""
        self.given = 0
        """How many batches of that step the program has received."""
        self.ends_step = True
        """Whether the last batch is the last one of its step."""
        modules = role.model.root.modules() if role.model.root is not None else ()
        self.whole = WholeStep(any(map(is_flat_fsdp, modules)))
        self.clipping = Clipping(weakref.proxy(self))
        self.timer: UpdateTime | None = None
        """Set if the run can divide the accumulation."""
        self._accelerator: Any = None
        self._accelerator_clips: dict[str, Any] = {}
        """The Accelerator's own functions for clipping, by name, while they are replaced."""
        self._has_unread_size = False

    @property
    def divisor(self) -> float:
        """How many times more batches the present step would have on one machine."""
        return self.stated / self.size if self.timer else 1.0

    def state(self, batches: int, obstacle: str | None, fewest: int = 1) -> None:
        """Before the join. With an `obstacle`, the program keeps its accumulation for that reason.

        A divided step has at least `fewest` batches."""
        self.stated = batches
        self.planned = batches
        self.size = batches
        self._obstacle = obstacle or self._obstacle or (f"it is above {MOST_BATCHES}" if batches > MOST_BATCHES else None)
        if self._wants_division and not self._obstacle and batches > 1:
            traits = StepTraits(fewest_batches=fewest, is_adaptive=self._is_adaptive)
            self._role.set_up(Setup(accumulation=batches, step_traits=traits))
            self.timer = UpdateTime(local_part(self._role.model.trained[0].tensor).device)

    def keep(self, reason: str) -> None:
        """The program has done something that a divided step would change. It gets whole steps from the run's next plan on."""
        if self.timer and not self._obstacle:
            self._obstacle = reason
            self._role.set_up(Setup(step_traits=StepTraits(fewest_batches=self.stated, is_adaptive=self._is_adaptive)))
            _tell(self._keeping_text())

    def _keeping_text(self) -> str:
        return f"this peer keeps its gradient accumulation of {self.stated} batches, because {self._obstacle}"

    def attach(self, accumulation: Any, optimizers: list[Any]) -> None:
        """For a program's own loop."""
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
        """An Accelerator's own function also undoes the scale of mixed precision."""
        if self._accelerator is not None:
            return self._accelerator.clip_grad_norm_(*arguments, **named)
        clip = self._clip_flat_shards if self.whole.has_flat_shards else torch.nn.utils.clip_grad_norm_
        return self.clipping.clip_norm(clip, *arguments, **named)

    def _clip_flat_shards(self, parameters: list[torch.Tensor], max_norm: float, norm_type: float) -> Any:
        """Only the model of the older FSDP knows the norm of its gradient."""
        model: Any = self._role.model.root
        if not hasattr(model, "clip_grad_norm_") or set(map(id, parameters)) != set(map(id, model.parameters())):
            raise ValueError(
                "invalid argument: FullyShardedDataParallel clips only a whole model. Give Participant the wrapped model, and "
                "pass model.parameters()"
            )
        return model.clip_grad_norm_(max_norm, norm_type)

    def read_size(self) -> int:
        self._has_unread_size = False
        return self.size

    def advice(self, seen: int) -> str | None:
        """For the log. `seen` is the number of batches that the program's steps have had."""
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
        """The program gets a batch. With `is_last`, no other one can follow before a step."""
        if self.ends_step:
            self.size = size or self.planned
            self.given = 0
        self.given += 1
        self.ends_step = is_last or self.given >= self.size
        if self._accelerator is not None:  # its `accumulate` counts one more, and ends the step at a multiple
            self._accelerator.gradient_accumulation_steps = self.size
            self._accelerator.step = (self.size if self.ends_step else self.given) - 1

    def note_step(self) -> None:
        self.ends_step = True
        self.whole.end_step(was_divided=self.divisor > 1)
        if self.timer:
            self._role.report(StepReport(update_s=self.timer.end()))
        if self._has_unread_size and self.size != self.stated:
            self._has_unread_size = False
            warnings.warn(
                f"the gradient can have a wrong scale: this step had {self.size} batches instead of {self.stated}, "
                "and the program has not read peer.accumulation. Divide each loss by that number",
                stacklevel=6,
            )

    def close(self) -> None:
        if self.timer:
            self.timer.close()
        self.clipping.close()
        while self._accelerator_clips:
            setattr(self._accelerator, *self._accelerator_clips.popitem())
        if self._accelerator is not None:
            self._accelerator.gradient_accumulation_steps = self.stated
            self._accelerator.step = 0
