"""Clips the gradient of a divided step as that of the whole step, and reports a program that clips its part by itself."""

from __future__ import annotations

import functools
import math
from collections.abc import Callable, Iterable
from typing import Any, Protocol

import torch

from ..._serving import _tell
from .._state._schedule import hooked_layer
from .._state._step_rates import is_captured
from ._clip_watch import ClipWatch
from ._whole_step import WholeStep, parameters_in

BY_VALUE = "it clips each value of its gradient, and a part of a step has larger values than the whole step"


class Division(Protocol):
    """The part of `Accumulation` that clipping needs."""

    given: int
    whole: WholeStep

    @property
    def divisor(self) -> float: ...

    def keep(self, reason: str) -> None: ...


class Clipping:
    def __init__(self, division: Division) -> None:
        self._division = division
        self._remedy = ""
        self._optimizers: list[Any] = []
        self._watch: ClipWatch | None = ClipWatch()
        """It is None after its finding."""
        self._limit = math.inf
        """The last finite one to which the program has clipped through this class."""
        self._hooks: list[Any] = []

    def clip_norm(self, clip: Callable[..., Any], parameters: Any, max_norm: float, *rest: Any, **named: Any) -> Any:
        """Stands in for `clip`, which has the arguments and the result of `torch.nn.utils.clip_grad_norm_`."""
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
        """Stands in for a function that clips each value, for which there is no estimate."""
        if self._division.divisor > 1:
            self._division.keep(BY_VALUE)
        return clip(*arguments, **named)

    def watch(self, optimizers: Iterable[Any], remedy: str) -> None:
        """Looks at the gradients of their divided steps. `remedy` says how this program should clip."""
        self._remedy = remedy
        self._optimizers = list(filter(None, map(hooked_layer, optimizers)))
        self._hooks = [one.register_step_pre_hook(self._before_step) for one in self._optimizers[:1]]

    def _before_step(self, optimizer: Any, arguments: tuple[Any, ...], named: dict[str, Any]) -> Any:
        """Lightning computes and clips the gradient in the step's closure."""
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
            _tell(
                "if this program clips its gradient by its own code, a divided step cuts rare samples too hard. PCCL cannot "
                f"check that for gradients that are sharded, sparse or of 16 bits. {self._remedy}"
            )

    def close(self) -> None:
        for hook in self._hooks:
            hook.remove()
