"""Completes the constructor of a training method: its common settings, its docstring, and the check of its arguments."""

from __future__ import annotations

import difflib
import functools
import inspect
from typing import Any, get_args, get_type_hints

from ..._arguments import parse_enum
from ..._enums import Method, OuterOptimizer
from .._base._settings import SETTINGS, with_documented_settings
from ._common_settings import DEFAULTS
from ._trainer import Trainer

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


def _signature_of(method: type[Trainer], shared: dict[str, Any]) -> inspect.Signature:
    """Returns the signature of the method's constructor, in which each of the `shared` settings is a parameter of its own."""
    instance, *own, _ = (signature := inspect.signature(method.__init__)).parameters.values()
    common = [
        inspect.Parameter(name, inspect.Parameter.KEYWORD_ONLY, default=DEFAULTS[name], annotation=kind.__forward_arg__)
        for name, kind in shared.items()
    ]
    return signature.replace(parameters=[instance, *sorted(own + common, key=lambda one: list(SETTINGS).index(one.name))])


def training_method[M: Trainer](method: type[M]) -> type[M]:
    """Makes a method's constructor raise TypeError for the settings of other methods, and ValueError for their optimizers.

    A setting whose value is None counts as not given. If the program has chosen no outer optimizer, it gets "auto"."""
    construct = method.__init__
    [group] = get_args(get_type_hints(construct)["common"])
    signature = _signature_of(method, group.__annotations__)
    defaults = {name: DEFAULTS[name] for name in group.__annotations__}
    foreign = SETTINGS.keys() - signature.parameters.keys()

    @functools.wraps(construct)
    def refusing(self: M, *arguments: Any, **settings: Any) -> None:
        if names := [name for name in settings if name in foreign and settings[name] is not None]:
            raise TypeError(
                f"invalid argument: {method.__name__} has no setting {' or '.join(names)}, which other methods have. "
                f"Remove it; help(pccl.torch.{method.__name__}) lists the settings of this method"
            )
        for name in sorted(settings.keys() - SETTINGS.keys()):
            guesses = "".join(f". Did you mean '{one}'?" for one in difflib.get_close_matches(name, signature.parameters, 1))
            raise TypeError(f"{method.__name__}.__init__() got an unexpected keyword argument '{name}'{guesses}")
        _check_optimizer(method, settings.get("outer_optimizer"))
        unset = foreign | {name for name in (*_OUTER_SETTINGS, "outer_optimizer") if settings.get(name) is None}
        given = {name: value for name, value in settings.items() if name not in unset}
        if "outer_optimizer" not in foreign and given.keys().isdisjoint(_OUTER_SETTINGS):
            given.setdefault("outer_optimizer", OuterOptimizer.AUTO)
        construct(self, *arguments, **defaults | given)

    vars(refusing)["__signature__"] = signature
    method.__init__ = refusing  # type: ignore[assignment, method-assign]
    return with_documented_settings(method)
