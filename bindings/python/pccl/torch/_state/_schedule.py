"""The learning rate of a peer that takes over the run's step."""

from __future__ import annotations

import inspect
import itertools
import warnings
from collections.abc import Callable, Iterable, Iterator
from types import SimpleNamespace
from typing import Any

import torch

from .._base._torch_private import has_step_hooks
from .._masters import all_objects, layers_of

_STEP_FIRST = r".*lr_scheduler\.step\(\)"
"""PyTorch expects a step of the optimizer before the first one of a scheduler."""


class _Calls:
    """Stands in for a scheduler."""

    count = 0

    def step(self) -> None:
        self.count += 1


def steps_per_step(scheduler: Any) -> int:
    """How often a wrapper of Accelerate steps its scheduler: a copy of it makes a step. If it makes none, an engine makes one."""
    if unwrapped(scheduler) is scheduler:
        return 1
    probe = object.__new__(type(scheduler))
    calls = _Calls()
    vars(probe).update(vars(scheduler), scheduler=calls, optimizers=[], gradient_state=SimpleNamespace(sync_gradients=True))
    probe.step()
    return max(1, calls.count)


def unwrapped(scheduler: Any) -> Any:
    return scheduler.scheduler if hasattr(scheduler, "split_batches") and hasattr(scheduler, "scheduler") else scheduler


def steps_by_itself(scheduler: Any) -> bool:
    """False if each step needs a value from the program: a metric, or the number of the epoch as in timm."""
    try:
        inspect.signature(scheduler.step).bind()
    except (TypeError, AttributeError):
        return False
    return not hasattr(scheduler, "patience")


def has_length(scheduler: Any, steps: int) -> bool:
    """Whether its settings show a schedule that ends after this many steps, or that is constant until then."""
    own = unwrapped(scheduler)
    steps = steps * steps_per_step(scheduler)
    if not type(own).__module__.startswith("torch."):
        return False
    if not isinstance(own, torch.optim.lr_scheduler.LambdaLR):
        return any(getattr(own, name, None) == steps for name in ("T_max", "total_steps", "total_iters"))
    if not inspect.isfunction(getattr(factor := own.lr_lambdas[0], "func", factor)):  # an object can count its calls
        return False
    try:
        factors = [float(factor(steps * sixteenth // 16)) for sixteenth in range(17)]
    except Exception:  # such as a table of epochs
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
    """PyTorch's schedulers of these optimizers that are not within a known object. An optimizer does not list them."""
    kinds: set[Any] = {torch.optim.lr_scheduler.LRScheduler, torch.optim.lr_scheduler.ReduceLROnPlateau}
    while derived := {one for kind in kinds for one in kind.__subclasses__()} - kinds:
        kinds |= derived
    layers = {id(layer) for optimizer in optimizers for layer in layers_of(optimizer)}
    passed = {id(one) for thing in known for one in _with_inner(thing)}
    ids = set(map(id, kinds))
    found = all_objects(lambda kind: id(kind) in ids) if layers else []
    return [one for one in found if id(getattr(one, "optimizer", None)) in layers and id(one) not in passed]


def hooked_layer(optimizer: Any) -> Any:
    """The innermost of an optimizer and its wrappers that takes hooks, or None."""
    return next((layer for layer in reversed([*layers_of(optimizer)]) if has_step_hooks(layer)), None)


class Updates:
    """Notices that a GradScaler has left a step of the optimizers out."""

    def __init__(self, optimizers: Iterable[Any]) -> None:
        self._overflows: dict[int, Any] = {}
        """Of each optimizer that was called. A fused one gets a tensor, and leaves the step out itself."""
        self._hooks = [layer.register_step_post_hook(self._note) for layer in filter(None, map(hooked_layer, optimizers))]

    def _note(self, optimizer: Any, *_: Any) -> None:
        self._overflows[id(optimizer)] = getattr(optimizer, "found_inf", None)

    def were_made(self) -> bool:
        """Since `forget`. It can wait for a device."""
        return not self._hooks or not all(self._overflows.values())

    def forget(self) -> None:
        self._overflows.clear()

    def close(self) -> None:
        for hook in self._hooks:
            hook.remove()


def set_entry(group: dict[str, Any], key: str, value: Any) -> None:
    """Writes a tensor in place, as schedulers do: a CUDA graph keeps its address."""
    own = group.get(key)
    if torch.is_tensor(own) and value is not None and own.numel() == (new := torch.as_tensor(value, dtype=own.dtype)).numel():
        own.detach().copy_(new.reshape(own.shape))
    elif isinstance(own, tuple) and isinstance(value, tuple) and len(own) == len(value):  # betas
        entries = {str(number): one for number, one in enumerate(own)}
        for number, one in enumerate(value):
            set_entry(entries, str(number), one)
        group[key] = tuple(entries.values())
    else:
        group[key] = value


def advance(scheduler: Any, steps: int, step: Callable[[], object] | None = None) -> None:
    """Moves a scheduler as that many calls of `step` would, which is its own by default. One that needs a value stays."""
    if unwrapped(scheduler) is not scheduler:
        return advance(scheduler.scheduler, steps * steps_per_step(scheduler))
    if steps == 0 or hasattr(scheduler, "patience") or not (step or steps_by_itself(scheduler)):
        return
    if steps < 0 and hasattr(scheduler, "last_epoch"):  # most schedulers compute a rate from the one before
        steps = max(scheduler.last_epoch + steps, 0) + 1
        scheduler.last_epoch = -1
        for group in scheduler.optimizer.param_groups:
            set_entry(group, "lr", group.get("initial_lr", group["lr"]))
    # Each change of the filters makes Python show all warnings again.
    if not any(getattr(pattern, "pattern", None) == _STEP_FIRST for _, pattern, *_ in warnings.filters):
        warnings.filterwarnings("ignore", _STEP_FIRST)
    for _ in range(steps):
        (step or scheduler.step)()
