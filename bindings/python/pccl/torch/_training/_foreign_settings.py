"""Refuses a setting that belongs to another training method, and chooses the outer optimizer if the program has not."""

from __future__ import annotations

import functools
import inspect
from typing import Any

from ..._arguments import parse_enum
from ..._enums import Method, OuterOptimizer
from .._base._settings import SETTINGS
from .._trainer import Trainer

_OUTER_SETTINGS = "outer_lr", "outer_momentum", "mixing", "error_decay", "penalty", "penalty_mode", "clip_momentum"
"""The settings that the outer optimizer "auto" does not use. Each of them selects the optimizer of the method's paper."""
_ONLY_OPTIMIZERS = {
    Method.CO2: (OuterOptimizer.HEAVY_BALL, OuterOptimizer.AUTO),
    Method.GOSSIP: (OuterOptimizer.SGD, OuterOptimizer.AUTO),
}
"""The outer optimizers of the methods that do not support all of them."""


def _check_optimizer(method: type[Trainer], given: Any) -> None:
    supported = _ONLY_OPTIMIZERS.get(method._METHOD)
    if supported is None or given is None:
        return
    optimizer = parse_enum(OuterOptimizer, given, "outer_optimizer")
    if optimizer not in supported:
        choices = " or ".join(f'"{one.name.lower()}"' for one in supported)
        raise ValueError(
            f'invalid argument: {method.__name__} has no outer_optimizer "{optimizer.name.lower()}". '
            f"Pass {choices}, or leave it out"
        )


def refusing_foreign_settings[M: Trainer](method: type[M]) -> type[M]:
    """Makes a method's constructor raise TypeError for the settings of other methods, and ValueError for their optimizers.

    A setting whose value is None counts as not given."""
    construct = method.__init__
    foreign = SETTINGS.keys() - inspect.signature(method).parameters.keys()

    @functools.wraps(construct)
    def refusing(self: M, *arguments: Any, **settings: Any) -> None:
        if names := [name for name in settings if name in foreign and settings[name] is not None]:
            raise TypeError(
                f"invalid argument: {method.__name__} has no setting {' or '.join(names)}, which other methods have. "
                f"Remove it; help(pccl.torch.{method.__name__}) lists the settings of this method"
            )
        _check_optimizer(method, settings.get("outer_optimizer"))
        unset = foreign | {name for name in (*_OUTER_SETTINGS, "outer_optimizer") if settings.get(name) is None}
        given = {name: value for name, value in settings.items() if name not in unset}
        if "outer_optimizer" not in foreign and given.keys().isdisjoint(_OUTER_SETTINGS):
            given.setdefault("outer_optimizer", OuterOptimizer.AUTO)
        construct(self, *arguments, **given)

    method.__init__ = refusing  # type: ignore[assignment, method-assign]
    return method
