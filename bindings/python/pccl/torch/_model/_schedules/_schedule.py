"""Inspects and advances learning rate schedulers, for a peer that jumps to the run's step."""

from __future__ import annotations

import inspect
import itertools
import warnings
from collections.abc import Callable, Iterable, Iterator
from types import SimpleNamespace
from typing import Any

import torch

from ..._base._introspection import all_objects
from ..._base._signatures import signature_of
from ..._base._torch_private import has_step_hooks
from .._masters import layers_of

_STEP_FIRST = r".*lr_scheduler\.step\(\)"
"""Matches the warning that PyTorch gives when a scheduler steps before its optimizer has made a step."""


class _Calls:
    """A fake scheduler that only counts the calls of `step`."""

    count = 0

    def step(self) -> None:
        self.count += 1


def steps_per_step(scheduler: Any) -> int:
    """Returns how many steps the real scheduler makes for each step of Accelerate's wrapper, or 1 if there is no wrapper.

    It finds out by stepping a copy of the wrapper. If the copy makes no step, a training engine steps the scheduler once."""
    if unwrapped(scheduler) is scheduler:
        return 1
    probe = object.__new__(type(scheduler))
    calls = _Calls()
    vars(probe).update(vars(scheduler), scheduler=calls, optimizers=[], gradient_state=SimpleNamespace(sync_gradients=True))
    probe.step()
    return max(1, calls.count)


def unwrapped(scheduler: Any) -> Any:
    """Returns the scheduler inside a wrapper of Accelerate, or `scheduler` itself if it is no such wrapper."""
    return scheduler.scheduler if hasattr(scheduler, "split_batches") and hasattr(scheduler, "scheduler") else scheduler


def steps_by_itself(scheduler: Any) -> bool:
    """Returns whether the scheduler can step without an argument. Some need a metric, or the number of the epoch as in timm."""
    try:
        signature_of(scheduler.step).bind()
    except (TypeError, AttributeError):
        return False
    return not hasattr(scheduler, "patience")


def has_length(scheduler: Any, steps: int) -> bool:
    """Returns whether the scheduler's settings show a schedule that ends after `steps` steps, or that is constant until then."""
    own = unwrapped(scheduler)
    steps = steps * steps_per_step(scheduler)
    if not type(own).__module__.startswith("torch."):
        return False
    if not isinstance(own, torch.optim.lr_scheduler.LambdaLR):
        return any(getattr(own, name, None) == steps for name in ("T_max", "total_steps", "total_iters"))
    # Only a plain function is safe to call here, because a callable object can count its calls.
    if not inspect.isfunction(getattr(factor := own.lr_lambdas[0], "func", factor)):
        return False
    try:
        factors = [float(factor(steps * sixteenth // 16)) for sixteenth in range(17)]
    # The function can fail for these steps, for example if it indexes a table of epochs.
    except Exception:
        return False
    falls = all(one > later >= 0 for one, later in itertools.pairwise(factors[8:]))
    return (falls and 4 * factors[8] > max(factors) > 100 * factors[16]) or len(set(factors)) == 1


def _with_inner(scheduler: Any, depth: int = 4) -> Iterator[Any]:
    yield scheduler
    for value in getattr(scheduler, "__dict__", {}).values() if depth else ():
        for one in value.values() if isinstance(value, dict) else value if isinstance(value, list | tuple) else [value]:
            if hasattr(type(one), "step") and not isinstance(one, torch.optim.Optimizer):
                yield from _with_inner(one, depth - 1)


def other_schedulers(optimizers: list[Any], known: list[Any]) -> list[Any]:
    """Returns the PyTorch schedulers of these optimizers that are not in `known` or within one of its objects.

    It searches all Python objects, because an optimizer does not list its schedulers."""
    kinds: set[Any] = {torch.optim.lr_scheduler.LRScheduler}
    while derived := {one for kind in kinds for one in kind.__subclasses__()} - kinds:
        kinds |= derived
    layers = {id(layer) for optimizer in optimizers for layer in layers_of(optimizer)}
    passed = {id(one) for thing in known for one in _with_inner(thing)}
    ids = set(map(id, kinds))
    found = all_objects(lambda kind: id(kind) in ids) if layers else []
    return [one for one in found if id(getattr(one, "optimizer", None)) in layers and id(one) not in passed]


def hooked_layer(optimizer: Any) -> Any:
    """Returns the innermost object among an optimizer and its wrappers that accepts step hooks, or None."""
    return next((layer for layer in reversed([*layers_of(optimizer)]) if has_step_hooks(layer)), None)


class Updates:
    """Watches the optimizers through step hooks, to notice when a GradScaler has skipped their update."""

    def __init__(self, optimizers: Iterable[Any]) -> None:
        self._overflows: dict[int, Any] = {}
        """The `found_inf` of each optimizer whose step was called, by the optimizer's id. A fused optimizer gets that tensor from
        the GradScaler, and skips the update itself."""
        self._hooks = [layer.register_step_post_hook(self._note) for layer in filter(None, map(hooked_layer, optimizers))]

    def _note(self, optimizer: Any, *_: Any) -> None:
        self._overflows[id(optimizer)] = getattr(optimizer, "found_inf", None)

    def were_made(self) -> bool:
        """Returns whether an optimizer has updated the model since `forget`, or True if none can be watched. It can wait for a
        GPU."""
        return not self._hooks or not all(self._overflows.values())

    def forget(self) -> None:
        self._overflows.clear()

    def close(self) -> None:
        for hook in self._hooks:
            hook.remove()


def set_entry(group: dict[str, Any], key: str, value: Any) -> None:
    """Sets `group[key]` to `value`. A tensor is written in place, as schedulers do, because a CUDA graph keeps its address."""
    own = group.get(key)
    if torch.is_tensor(own) and value is not None and own.numel() == (new := torch.as_tensor(value, dtype=own.dtype)).numel():
        own.detach().copy_(new.reshape(own.shape))
    # A tuple such as Adam's betas is set element by element, because it can contain tensors.
    elif isinstance(own, tuple) and isinstance(value, tuple) and len(own) == len(value):
        entries = {str(number): one for number, one in enumerate(own)}
        for number, one in enumerate(value):
            set_entry(entries, str(number), one)
        group[key] = tuple(entries.values())
    else:
        group[key] = value


def advance(scheduler: Any, steps: int, step: Callable[[], object] | None = None) -> None:
    """Moves a scheduler as `steps` calls of `step` would, which is the scheduler's own method by default.

    A negative number moves it back. A scheduler that needs a value for each step, such as a metric, stays where it is."""
    if unwrapped(scheduler) is not scheduler:
        return advance(scheduler.scheduler, steps * steps_per_step(scheduler))
    if steps == 0 or hasattr(scheduler, "patience") or not (step or steps_by_itself(scheduler)):
        return
    # Going back replays the schedule from its start, because most schedulers compute each rate from the previous one.
    if steps < 0 and hasattr(scheduler, "last_epoch"):
        steps = max(scheduler.last_epoch + steps, 0) + 1
        scheduler.last_epoch = -1
        for group in scheduler.optimizer.param_groups:
            set_entry(group, "lr", group.get("initial_lr", group["lr"]))
    # The filter is added only once, because each change of the filters makes Python show all warnings again.
    if not any(getattr(pattern, "pattern", None) == _STEP_FIRST for _, pattern, *_ in warnings.filters):
        warnings.filterwarnings("ignore", _STEP_FIRST)
    for _ in range(steps):
        (step or scheduler.step)()
