"""Estimates the gradient norm and the token count of a whole optimizer step, of which this machine computes only a part.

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
"""A function that clips the gradients of the given parameters to a norm, and returns the norm that they had before."""
_NO_LIMIT = 1e30
"""A limit so large that a clipping function only measures the norm. With infinity, an overflowing norm would give NaN
gradients."""
_SAMPLED = 65536
"""The approximate number of elements that are sampled from the whole gradient, to compare the gradients of two steps."""
_FEWEST_OF_TENSOR = 256
"""The smallest number of elements that are sampled from each gradient tensor, if it has that many."""


class _Part(NamedTuple):
    """A value that this machine has computed from its `batches` batches of optimizer step number `step`."""

    step: int
    batches: int
    value: torch.Tensor


class _Window:
    """Keeps the values of this machine's recent steps, as substitutes for the parts of a step that the other machines compute."""

    def __init__(self) -> None:
        self._parts: collections.deque[_Part] = collections.deque()

    def add(self, part: _Part, divisor: float) -> list[_Part]:
        """Stores `part`, and returns as many earlier parts as are needed to fill up a whole step, which has `divisor` times its
        batches.

        A second value for the same step replaces the first."""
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
    """Estimates a sum over all batches of an optimizer step, of which this machine sees only some."""

    def __init__(self) -> None:
        self._window = _Window()

    def estimate(self, step: int, value: torch.Tensor, batches: int, divisor: float) -> torch.Tensor:
        """Returns the estimated sum over the whole step, which has `divisor` times as many batches as this machine's part.

        `value` is the sum over this machine's `batches` batches in its step number `step`. An earlier value that is not finite is
        ignored, because a GradScaler has skipped that step."""
        mean = value / batches
        if parts := self._window.add(_Part(step, batches, value), divisor):
            means = torch.stack([part.value / part.batches for part in parts])
            earlier = means.nan_to_num(math.nan, math.nan, math.nan).nanmean(0)
            mean = torch.where(earlier.isnan(), mean, earlier)
        return value + batches * (divisor - 1) * mean


def _sample_of(parameters: list[torch.Tensor], device: torch.device) -> torch.Tensor:
    """Returns evenly spaced elements of the gradients, weighted so that each tensor keeps its share of the squared norm."""
    trained = [one for one in parameters if one.requires_grad and one.numel()]
    pieces = []
    for parameter in trained:
        # The stride is odd, so that the sample reaches all columns of a matrix whose width is a power of two.
        stride = parameter.numel() // max(_FEWEST_OF_TENSOR, _SAMPLED // len(trained)) | 1
        if parameter.grad is None or parameter.grad.is_sparse:
            pieces.append(torch.zeros(math.ceil(parameter.numel() / stride), device=device))
        else:
            pieces.append(parameter.grad.detach().flatten()[::stride].to(device, torch.float32) * math.sqrt(stride))
    return torch.cat(pieces) if pieces else torch.zeros(0, device=device)


class StepNorm:
    """Estimates the norm of a whole step's gradient from the norms of partial gradients, and from how well their directions
    agree."""

    def __init__(self) -> None:
        self._squares = StepSum()
        self._samples = _Window()

    def estimate(self, step: int, norm: torch.Tensor, sample: torch.Tensor | None, batches: int, divisor: float) -> torch.Tensor:
        """Returns the estimated gradient norm of the whole step.

        `norm` is the norm of this machine's gradient, scaled as a mean over its own batches. `sample` has some elements of that
        gradient. Without it, the partial gradients are assumed to be independent."""
        squares = self._squares.estimate(step, (norm / divisor).square(), batches, divisor)
        if sample is None:
            return squares.sqrt()
        sample = torch.where(norm.isfinite(), sample, 0.0)
        earlier = [one.value for one in self._samples.add(_Part(step, batches, sample), divisor)]
        # Earlier samples have another size if a parameter has been unfrozen since.
        if not (earlier := [one for one in earlier if one.shape == sample.shape]):
            return norm
        samples = torch.stack([sample, *earlier])
        agreement = (samples.sum(0).square().sum() / samples.square().sum() - 1) / len(earlier)
        return (squares * (1 + (divisor - 1) * agreement.nan_to_num(0.0).clamp(0, 1))).sqrt()


def gradients_of(parameters: Iterable[torch.Tensor]) -> list[torch.Tensor]:
    """Returns the gradients of `parameters`, each only once. For a sharded gradient, it returns this process's shard."""
    found = {id(one.grad): one.grad for one in parameters if one.grad is not None}
    with torch.no_grad():
        return [one.to_local() if hasattr(one, "to_local") else one for one in found.values()]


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
    """Estimates the token count and the gradient norm of a whole optimizer step, while this machine computes only a part of
    it."""

    def __init__(self, has_flat_shards: bool = False) -> None:
        """Set `has_flat_shards` if the gradients are shards of FullyShardedDataParallel (FSDP1), which look like ordinary
        tensors."""
        self.has_flat_shards = has_flat_shards
        self._step = 0
        self._tokens = StepSum()
        self._unit = torch.ones(())
        """The number of tokens by which the current step's loss is divided. Gradients are multiplied by it before they are
        compared, so that those of different steps have the same scale."""
        self._norms: dict[tuple[int, int], StepNorm] = collections.defaultdict(StepNorm)
        """One norm estimator for each set of parameters that the program clips, keyed by the id of its first one and its size."""

    def end_step(self, was_divided: bool) -> None:
        self._step += 1
        self._unit = torch.ones(())
        # The history is dropped, because it would be out of date when the next divided step comes.
        if not was_divided:
            self._tokens = StepSum()
            self._norms.clear()

    def tokens(self, own: float | torch.Tensor, batches: int, divisor: float, is_common: bool = True) -> float | torch.Tensor:
        """Estimates the number of tokens in the whole step from `own`, the number in this machine's `batches`.

        The result is never zero, so a part without labels has the loss 0. `is_common` says that all processes of the machine pass
        the same `own`. Only then does the result enter the estimate of the norm, by which they must all clip equally."""
        whole = self._tokens.estimate(self._step, torch.as_tensor(own, dtype=torch.float32), batches, divisor)
        whole = torch.where(whole == 0, 1.0, whole)
        if is_common:
            self._unit = whole.mean()
        return whole if isinstance(own, torch.Tensor) else float(whole)

    def clip(self, clip: Clip, parameters: list[torch.Tensor], limit: float, batches: int, divisor: float) -> Any:
        """Clips the gradients by the estimated norm of the whole step, and returns that norm.

        The gradients must have their full scale, that of a mean over this machine's batches. Sharded gradients are not sampled,
        because all processes must get the same result."""
        own = clip(parameters, _NO_LIMIT)
        own = own.full_tensor() if hasattr(own, "full_tensor") else torch.as_tensor(own)
        # If no parameter has a gradient, `clip` returns its norm on the CPU.
        own = own.to(parameters[0].device)
        is_sharded = self.has_flat_shards or any(hasattr(one, "to_local") for one in parameters)
        unit = self._unit if self._unit.is_cpu else self._unit.to(own.device)
        sample = None if is_sharded else _sample_of(parameters, own.device) * unit
        norms = self._norms[id(parameters[0]), len(parameters)]
        whole = norms.estimate(self._step, own.detach().float() * unit, sample, batches, divisor) / unit
        if limit != math.inf:
            multiply_gradients(parameters, (limit / (whole + 1e-6)).clamp(max=1.0))
        return whole.to(own.dtype)
