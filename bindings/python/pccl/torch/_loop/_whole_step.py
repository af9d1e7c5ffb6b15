"""Gives a machine's part of a divided step the values of the whole step.

Guarantee: a machine's samples enter its update linearly. A value that scales the whole gradient, such as its norm or its number
of tokens, is estimated for the whole step. Nothing here waits for a GPU.
"""

from __future__ import annotations

import collections
import math
from collections.abc import Callable, Iterable
from typing import Any, NamedTuple

import torch

from .._base._torch_private import multiply_each

Clip = Callable[[list[torch.Tensor], float], Any]
"""Clips the gradients of the parameters to a norm, and returns the norm that they had before."""
_NO_LIMIT = 1e30
"""A clipping function only measures with this limit. Infinity would turn a norm that overflows into gradients of NaN."""
_SAMPLED = 65536
_FEWEST_OF_TENSOR = 256
"""The elements in the sample of a whole gradient, and the fewest from each of its tensors."""


class _Part(NamedTuple):
    step: int
    batches: int
    value: torch.Tensor


class _Window:
    """The values of this machine's last steps. They stand in for the parts that the other machines compute."""

    def __init__(self) -> None:
        self._parts: collections.deque[_Part] = collections.deque()

    def add(self, part: _Part, divisor: float) -> list[_Part]:
        """Returns the earlier parts that complete a whole step. A second value for one step replaces the first."""
        missing = part.batches * (divisor - 1)
        parts = self._parts
        if parts and parts[-1].step == part.step:
            parts.pop()
        while parts and sum(one.batches for one in parts) - parts[0].batches >= missing:
            parts.popleft()
        earlier = list(parts)
        parts.append(part)
        return earlier


class StepSum:
    """Estimates a sum over the batches of a whole step."""

    def __init__(self) -> None:
        self._window = _Window()

    def estimate(self, step: int, value: torch.Tensor, batches: int, divisor: float) -> torch.Tensor:
        """`value` is the sum over this machine's `batches` in its step number `step`. The whole step has `divisor` times as many.

        An earlier value that is not finite is ignored, because a GradScaler has left that step out."""
        mean = value / batches
        if parts := self._window.add(_Part(step, batches, value), divisor):
            means = torch.stack([part.value / part.batches for part in parts])
            earlier = means.nan_to_num(math.nan, math.nan, math.nan).nanmean(0)
            mean = torch.where(earlier.isnan(), mean, earlier)
        return value + batches * (divisor - 1) * mean


def _sample_of(parameters: list[torch.Tensor], device: torch.device) -> torch.Tensor:
    """Evenly spaced elements of the gradients. They are weighted so that each tensor keeps its share of the squared norm."""
    trained = [one for one in parameters if one.requires_grad and one.numel()]
    pieces = []
    for parameter in trained:
        stride = parameter.numel() // max(_FEWEST_OF_TENSOR, _SAMPLED // len(trained)) | 1  # an odd one meets all columns
        if parameter.grad is None or parameter.grad.is_sparse:
            pieces.append(torch.zeros(math.ceil(parameter.numel() / stride), device=device))
        else:
            pieces.append(parameter.grad.detach().flatten()[::stride].to(device, torch.float32) * math.sqrt(stride))
    return torch.cat(pieces) if pieces else torch.zeros(0, device=device)


class StepNorm:
    """Estimates the norm of a whole step's gradient from the norms of its parts, and from how far the parts agree."""

    def __init__(self) -> None:
        self._squares = StepSum()
        self._samples = _Window()

    def estimate(self, step: int, norm: torch.Tensor, sample: torch.Tensor | None, batches: int, divisor: float) -> torch.Tensor:
        """`norm` is that of this machine's gradient at its full scale. Without a `sample`, the parts count as independent."""
        squares = self._squares.estimate(step, (norm / divisor).square(), batches, divisor)
        if sample is None:
            return squares.sqrt()
        sample = torch.where(norm.isfinite(), sample, 0.0)
        earlier = [one.value for one in self._samples.add(_Part(step, batches, sample), divisor)]
        if not (earlier := [one for one in earlier if one.shape == sample.shape]):  # a parameter can have thawed
            return norm
        samples = torch.stack([sample, *earlier])
        agreement = (samples.sum(0).square().sum() / samples.square().sum() - 1) / len(earlier)
        return (squares * (1 + (divisor - 1) * agreement.nan_to_num(0.0).clamp(0, 1))).sqrt()


def gradients_of(parameters: Iterable[torch.Tensor]) -> list[torch.Tensor]:
    """Each gradient comes once. A sharded one is represented by this process's part."""
    found = {id(one.grad): one.grad for one in parameters if one.grad is not None}
    with torch.no_grad():
        return [one.to_local() if hasattr(one, "to_local") else one for one in found.values()]


def parameters_in(optimizers: Iterable[Any]) -> list[torch.Tensor]:
    return [one for optimizer in optimizers for group in getattr(optimizer, "param_groups", ()) for one in group["params"]]


def multiply_gradients(parameters: Iterable[torch.Tensor], factor: float | torch.Tensor) -> None:
    kinds: dict[tuple[torch.device, torch.dtype], list[torch.Tensor]] = collections.defaultdict(list)
    with torch.no_grad():
        for gradient in gradients_of(parameters):
            if gradient.is_sparse:
                gradient.mul_(factor)
            else:
                kinds[gradient.device, gradient.dtype].append(gradient)
        for (device, _), gradients in kinds.items():
            multiply_each(gradients, factor.to(device) if isinstance(factor, torch.Tensor) else factor)


class WholeStep:
    """The estimates of one machine, for as long as its steps are divided."""

    def __init__(self, has_flat_shards: bool = False) -> None:
        """With `has_flat_shards`, the gradients are shards of the older FSDP, which look like ordinary tensors."""
        self.has_flat_shards = has_flat_shards
        self._step = 0
        self._tokens = StepSum()
        self._unit = torch.ones(())
        """The tokens by which the present step's loss is divided. Times this number, the parts of all steps are comparable."""
        self._norms: dict[tuple[int, int], StepNorm] = collections.defaultdict(StepNorm)
        """A program can clip several sets of parameters. The key is the first of a set, and its size."""

    def end_step(self, was_divided: bool) -> None:
        self._step += 1
        self._unit = torch.ones(())
        if not was_divided:  # the values would be old when the next divided step comes
            self._tokens = StepSum()
            self._norms.clear()

    def tokens(self, own: float | torch.Tensor, batches: int, divisor: float, is_common: bool = True) -> float | torch.Tensor:
        """Estimates the tokens of the whole step. The result is not zero, so a part without labels has the loss 0.

        Unless `own` is common to the machine's processes, it stays out of the norm, by which they must all clip alike."""
        whole = self._tokens.estimate(self._step, torch.as_tensor(own, dtype=torch.float32), batches, divisor)
        whole = torch.where(whole == 0, 1.0, whole)
        if is_common:
            self._unit = whole.mean()
        return whole if isinstance(own, torch.Tensor) else float(whole)

    def clip(self, clip: Clip, parameters: list[torch.Tensor], limit: float, batches: int, divisor: float) -> Any:
        """Clips by the estimated norm of the whole step, and returns that norm. The gradients must have their full scale.

        Shards give no sample, because their processes must all get the same result."""
        own = clip(parameters, _NO_LIMIT)
        own = own.full_tensor() if hasattr(own, "full_tensor") else torch.as_tensor(own)
        own = own.to(parameters[0].device)  # without any gradient, the norm is on the processor
        is_sharded = self.has_flat_shards or any(hasattr(one, "to_local") for one in parameters)
        unit = self._unit if self._unit.is_cpu else self._unit.to(own.device)
        sample = None if is_sharded else _sample_of(parameters, own.device) * unit
        norms = self._norms[id(parameters[0]), len(parameters)]
        whole = norms.estimate(self._step, own.detach().float() * unit, sample, batches, divisor) / unit
        if limit != math.inf:
            multiply_gradients(parameters, (limit / (whole + 1e-6)).clamp(max=1.0))
        return whole.to(own.dtype)
