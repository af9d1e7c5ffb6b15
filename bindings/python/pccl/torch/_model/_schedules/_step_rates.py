"""Changes the learning rate and the momentum during an optimizer's step, for a newcomer's warm-up and for `scale_lr`.

Schedulers and checkpoints always see the program's own values. Closures and hooks can see the rate of a warm-up, but never the
factor of `scale_lr`."""

from __future__ import annotations

import contextlib
import functools
import math
from collections.abc import Callable, Iterable
from typing import Any

import torch

from ...._serving import _tell
from ..._base._torch_private import call_first_after_step
from .._optimizer_kinds import chooses_own_rate, shorter_momentum, takes_tensor_rate
from ._schedule import hooked_layer

_JUMP = 2
"""The program's learning rate counts as having jumped if it grows by more than this factor in one step."""
_HARMLESS = 1.25
"""Jumps of the learning rate are ignored while the factor of `scale_lr` is at most this. A warm-up begins with such jumps, and
the factor is no larger then."""
_UNSEEN_STEPS = 50
"""After this many training steps without a call of the optimizer's step, the log says that `scale_lr` has no effect. A GradScaler
skips fewer steps in a row."""


def is_captured() -> bool:
    """Returns whether a CUDA graph is being captured. The rate must not be changed then, because the graph would keep it for
    ever."""
    return bool(torch.cuda.is_initialized() and torch.cuda.is_current_stream_capturing())  # type: ignore[no-untyped-call]


def can_scale(optimizer: Any) -> bool:
    """Returns whether `scale_lr` can change any parameter group of the optimizer. Logs a line if it must leave a group alone."""
    layer = hooked_layer(optimizer)
    own = [True] if layer is None else [chooses_own_rate(layer, group) for group in layer.param_groups]
    if any(own):
        reason = "is no optimizer of PyTorch" if layer is None else "chooses its own learning rate"
        _tell(f"scale_lr leaves {type(layer or optimizer).__name__} alone, because it {reason}")
    return not all(own)


class StepRates:
    """Replaces the learning rate and the momentum for the duration of each optimizer step, through hooks.

    It applies the factor of `scale_lr` and a newcomer's warm-up, which raises the rate to that of the schedule in `steps` equal
    parts. A newcomer needs the warm-up because the first steps of Adam are large: it has no estimate of the gradients' size
    yet."""

    def __init__(self, optimizers: Iterable[Any], steps: int, done: int = 0) -> None:
        self.steps = steps
        self.done = done
        self._factor = 1.0
        self._exponent = 1.0
        self._is_idle = done >= steps
        self._scales = False
        """Whether `scale_lr` changes the next step. While nothing is changed, the hooks read only this flag and `_is_idle`, so
        torch.compile needs no graph break."""
        self.has_jumped = False
        """Whether the program's learning rate has jumped up, as at a restart of its schedule. The factor of `scale_lr` is then
        not applied until the run's factor is back at 1."""
        self._last_rates: dict[int, float] = {}
        self._peak_rates: dict[int, float] = {}
        self.for_sgd = 1.0
        """The largest exponent by which `scale_lr` may shorten the momentum of SGD, as computed for the last parameter group. It
        grows as the rate decays, because half of the peak rate is as stable with a momentum that remembers half as long."""
        self._unseen_steps = 0
        self._replaced: list[tuple[dict[str, Any], str, Any, Any]] = []
        """The entries that are replaced at present. Each has the parameter group, the key, the program's value, and the value
        used."""
        self._tensors: dict[int, torch.Tensor] = {}
        self._writers: set[int] = set()
        """The ids of the optimizers whose step sets its own learning rate or momentum. `scale_lr` leaves them alone."""
        self._hooks = []
        for layer in filter(None, map(hooked_layer, optimizers)):
            self._hooks += [layer.register_step_pre_hook(self._before), call_first_after_step(layer, self._after_scaling)]
            self._hooks.append(layer.register_step_post_hook(self._after))
            with contextlib.suppress(AttributeError):  # a wrapper can have only the hooks of the step
                # This hook restores the program's values before a save, in case an error has interrupted the step.
                self._hooks.append(layer.register_state_dict_pre_hook(self.restore))
        if self._hooks:
            self._begin_untraced, self._end_untraced = map(torch.compiler.disable, (self._begin, self._end))

    def follow(self, factor: float, exponent: float) -> None:
        """Sets the factor of the learning rate and the exponent of the momentum for the next steps."""
        self._factor = factor
        self._exponent = exponent
        self._scales = factor != 1 or exponent != 1
        self.has_jumped &= factor > 1
        self._is_idle = self.done >= self.steps and not self._scales

    def count_step(self) -> None:
        self.restore()
        self.done += 1
        self._unseen_steps += self._scales
        if self._scales and self._unseen_steps == _UNSEEN_STEPS:
            _tell(
                f"scale_lr has no effect at this peer: the optimizer's step was not called in {_UNSEEN_STEPS} steps. "
                "Pass the optimizer that trains the model, and keep its step out of a CUDA graph"
            )

    def _before(self, optimizer: Any, arguments: tuple[Any, ...], named: dict[str, Any]) -> Any:
        return None if self._is_idle else self._begin_untraced(optimizer, arguments, named, torch.compiler.is_compiling())

    def _after_scaling(self, optimizer: Any, *_: Any) -> None:
        if self._scales:
            self._end_untraced(optimizer)

    def _after(self, optimizer: Any, *_: Any) -> None:
        if not self._is_idle:
            self._end_untraced(optimizer)

    def _begin(self, optimizer: Any, arguments: tuple[Any, ...], named: dict[str, Any], is_compiled: bool) -> Any:
        if is_captured():
            return None
        self._unseen_steps = 0
        (replace := functools.partial(self._replace, optimizer, is_compiled))()
        if not self._scales:
            return None
        if callable(named.get("closure")):
            named = named | {"closure": functools.partial(self._call_closure, named["closure"], replace)}
        elif len(arguments) > 1 and callable(arguments[1]):
            arguments = (arguments[0], functools.partial(self._call_closure, arguments[1], replace), *arguments[2:])
        return arguments, named

    def _call_closure(self, closure: Callable[..., Any], replace: Callable[[], None], /, *arguments: Any, **named: Any) -> Any:
        """Calls the optimizer's closure with the program's own rates restored, because Lightning runs the whole `training_step`
        in it."""
        self.restore()
        result = closure(*arguments, **named)
        replace()
        return result

    def _replace(self, optimizer: Any, is_compiled: bool) -> None:
        # Values can still be replaced here: the last step can have raised an error, and a step can call that of its base class.
        self.restore()
        for group in optimizer.param_groups:
            entries = {}
            rate = group.get("lr")
            if rate is not None and self.done < self.steps:
                rate = rate * (self.done + 1) / self.steps
                entries["lr"] = rate
            if self._scales and id(optimizer) not in self._writers and not chooses_own_rate(optimizer, group):
                entries = {"lr": rate * self._factor_for(group)} | shorter_momentum(
                    optimizer, group, self._exponent, self.for_sgd
                )
                if torch.is_tensor(rate) or (is_compiled and takes_tensor_rate(optimizer, group)):
                    entries["lr"] = self._in_tensor(group, entries["lr"])
            self._replaced += [(group, key, group[key], used) for key, used in entries.items()]
            group.update(entries)

    def _factor_for(self, group: dict[str, Any]) -> float:
        """Returns the factor for the group's learning rate, which is 1 if the program's rate has jumped. Also updates `for_sgd`.

        The peer looks for a jump itself, because the run would notice it a round too late. A rate on a GPU is not read, because
        that would stall each step."""
        self.for_sgd = 1.0
        if getattr(group["lr"], "is_cpu", True):
            last = self._last_rates.get(id(group), math.inf)
            self._last_rates[id(group)] = float(group["lr"])
            self.has_jumped |= self._factor > _HARMLESS and float(group["lr"]) > _JUMP * last
            peak = max(self._peak_rates.get(id(group), 0.0), rate := float(group["lr"]))
            self._peak_rates[id(group)] = peak
            # The limit has only three values, because torch.compile compiles the step again for each new one.
            self.for_sgd = 2.0 if peak >= 2 * rate else 1.5 if peak >= 1.5 * rate else 1.0
        return 1.0 if self.has_jumped else self._factor

    def _in_tensor(self, group: dict[str, Any], rate: Any) -> torch.Tensor:
        """Returns `rate` in a tensor that is reused for this parameter group.

        torch.compile would compile the step again for each new number, and for each new tensor."""
        new = torch.as_tensor(rate, device=getattr(rate, "device", "cpu")).detach()
        return self._tensors.setdefault(id(group), new).copy_(new)

    def _end(self, optimizer: Any) -> None:
        """Restores the program's values after a step, and stops scaling an optimizer whose step has overwritten them.

        A value that the step has computed from a scaled one would otherwise be scaled again in every step."""
        has_written = any(group[key] is not used for group, key, _, used in self._replaced)
        if has_written and self._scales and id(optimizer) not in self._writers:
            self._writers.add(id(optimizer))
            _tell(f"scale_lr leaves {type(optimizer).__name__} alone, because its step sets its own learning rate or momentum")
        self.restore()

    def restore(self, *_: Any) -> None:
        for group, key, own, _used in self._replaced:
            group[key] = own
        self._replaced = []

    def close(self) -> None:
        self.restore()
        for hook in self._hooks:
            hook.remove()
