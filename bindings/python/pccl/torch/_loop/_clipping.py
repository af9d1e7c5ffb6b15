"""Clips gradients correctly when the run divides the accumulated batches of an optimizer step among its machines.

A machine's partial gradient is clipped by the estimated norm of the whole step. A program that clips with its own code is
detected, and gets whole steps again.
"""

from __future__ import annotations

import functools
import math
from collections.abc import Callable, Iterable
from typing import Any, Protocol

import torch

from .._model._optimizer_state import parameters_in
from .._model._schedules._schedule import hooked_layer
from .._model._schedules._step_rates import is_captured
from ._clip_watch import ClipWatch
from ._whole_step import WholeStep

BY_VALUE = "it clips each value of its gradient, and a part of a step has larger values than the whole step"


class Division(Protocol):
    """The interface of `Accumulation` that `Clipping` uses."""

    given: int
    whole: WholeStep

    @property
    def divisor(self) -> float: ...

    def keep(self, reason: str) -> None: ...


class Clipping:
    """Replaces a program's gradient clipping functions while the run divides each step's batches among its machines."""

    def __init__(self, division: Division) -> None:
        self._division = division
        self._remedy = ""
        self._optimizers: list[Any] = []
        self._watch: ClipWatch | None = ClipWatch()
        """The detector for clipping by the program's own code. It becomes None once it has given its verdict."""
        self._limit = math.inf
        """The most recent finite `max_norm` to which the program has clipped a divided step through this class."""
        self._hooks: list[Any] = []

    def clip_norm(self, clip: Callable[..., Any], parameters: Any, max_norm: float, *rest: Any, **named: Any) -> Any:
        """Clips the gradients by the estimated norm of the whole step, or just calls `clip` if the step is not divided.

        `clip` has the arguments and the result of `torch.nn.utils.clip_grad_norm_`."""
        division = self._division
        listed: list[torch.Tensor] = [parameters] if isinstance(parameters, torch.Tensor) else list(parameters)
        if division.divisor == 1 or not listed:
            return clip(listed, max_norm, *rest, **named)
        if max_norm != math.inf:
            self._limit = float(max_norm)
        return division.whole.clip(
            lambda clipped, limit: clip(clipped, limit, *rest, **named), listed, float(max_norm), division.given, division.divisor
        )

    def clip_value(self, clip: Callable[..., Any], *arguments: Any, **named: Any) -> Any:
        """Calls `clip`, a function that clips each gradient value, and stops the division of this peer's steps.

        Unlike the norm, the single values of the whole step's gradient cannot be estimated."""
        if self._division.divisor > 1:
            self._division.keep(BY_VALUE)
        return clip(*arguments, **named)

    def watch(self, optimizers: Iterable[Any], remedy: str) -> None:
        """Starts to check the gradients of `optimizers` in divided steps for clipping by the program's own code.

        `remedy` is the advice that the log then gives on how this program should clip."""
        self._remedy = remedy
        self._optimizers = list(filter(None, map(hooked_layer, optimizers)))
        self._hooks = [one.register_step_pre_hook(self._before_step) for one in self._optimizers[:1]]

    def _before_step(self, optimizer: Any, arguments: tuple[Any, ...], named: dict[str, Any]) -> Any:
        """Inspects the gradients before an optimizer step.

        If the step has a closure, the inspection follows the closure, because Lightning computes and clips the gradients in
        there."""
        if torch.compiler.is_compiling() or self._watch is None or self._division.divisor == 1 or is_captured():
            return None
        if callable(named.get("closure")):
            return arguments, named | {"closure": functools.partial(self._look_after, named["closure"])}
        return self._look()

    def _look_after(self, closure: Callable[..., Any], /, *arguments: Any, **named: Any) -> Any:
        result = closure(*arguments, **named)
        self._look()
        return result

    def _look(self) -> None:
        if self._watch is None:
            return
        parameters = parameters_in(self._optimizers)
        finding = "unknown" if self._division.whole.has_flat_shards else self._watch.look(parameters, self._limit)
        if finding is None:
            return
        self._watch = None
        if finding == "norm":
            self._division.keep(f"it clips its gradient by its own code, which would cut rare samples too hard. {self._remedy}")
        elif finding == "value":
            self._division.keep(BY_VALUE)
        elif finding == "unknown" and self._limit == math.inf:
            self._division.keep(
                "its own code can clip its gradient, which PCCL cannot check if that is sharded, sparse or of 16 bits. "
                f"{self._remedy}"
            )

    def close(self) -> None:
        for hook in self._hooks:
            hook.remove()
