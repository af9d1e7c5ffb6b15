"""Refuses a setting that belongs to another training method, with an error that says so."""

from __future__ import annotations

import functools
import inspect
from typing import Any

from ..._arguments import parse_enum
from ..._enums import Method, OuterOptimizer
from .._base._settings import SETTINGS
from .._trainer import Trainer

_ONLY_OPTIMIZERS = {Method.CO2: (OuterOptimizer.HEAVY_BALL, OuterOptimizer.AUTO), Method.GOSSIP: (OuterOptimizer.AUTO,)}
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
        construct(self, *arguments, **{name: value for name, value in settings.items() if name not in foreign})

    method.__init__ = refusing  # type: ignore[assignment, method-assign]
    return method
