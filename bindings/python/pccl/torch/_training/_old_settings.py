"""Accepts the keywords that the training methods had in the first 2.0 release. Entries are never removed."""

from __future__ import annotations

import functools
import inspect
import warnings
from collections.abc import Container
from typing import Any, TypeVar

from ..._arguments import integer, parse_enum
from ..._enums import OuterOptimizer
from ..._old_names import attach, rename
from .._base._settings import SETTINGS
from .._trainer import Trainer

_Method = TypeVar("_Method", bound=Trainer)

_RENAMED = {"fault": "on_peer_loss", "outer_learning_rate": "outer_lr"}
_MILLISECONDS = {"round_ms": "round_s", "rejoin_ms": "rejoin_s", "exchange_wait_ms": "exchange_wait_s"}
_ONLY_OPTIMIZERS = {"CO2": (OuterOptimizer.HEAVY_BALL, OuterOptimizer.AUTO), "Gossip": (OuterOptimizer.AUTO,)}
_KNOWN = frozenset(_RENAMED).union(_MILLISECONDS, SETTINGS)


def _drop_foreign(own: Container[str], settings: dict[str, Any]) -> dict[str, Any]:
    """Removes the settings that belong to other training methods from `settings`, and returns those of them that are not None.

    Unknown names stay, so that the constructor refuses them."""
    present = _RENAMED | _MILLISECONDS
    names = [name for name in settings if name in _KNOWN and present.get(name, name) not in own]
    return {name: value for name in names if (value := settings.pop(name)) is not None}


def _suits(method: str, optimizer: Any) -> bool:
    """Returns whether `method`, CO2 or Gossip, supports this outer optimizer. The first releases ignored any that they were
    given."""
    try:
        return optimizer is None or parse_enum(OuterOptimizer, optimizer, "outer_optimizer") in _ONLY_OPTIMIZERS[method]
    except (TypeError, ValueError):
        return False


def _translate(settings: dict[str, Any]) -> None:
    """Replaces old keywords and old forms of values in `settings` by the present ones, in place."""
    for old, new in _RENAMED.items():
        rename(settings, old, new)
    for old, new in _MILLISECONDS.items():
        milliseconds = settings.pop(old, None)
        # If both keywords are given, the one in seconds wins, as it did in that release.
        if milliseconds is not None and settings.get(new) is None:
            settings[new] = integer(milliseconds, old, 0, (1 << 32) - 1) / 1000
    sharing = settings.get("share_buffers", True)
    if sharing is None or type(sharing) is int:
        settings["share_buffers"] = bool(sharing)
    if type(settings.get("weigh_by_age")) is int and settings["weigh_by_age"] == 0:
        settings["weigh_by_age"] = False


def accepting_old_settings(method: type[_Method]) -> type[_Method]:
    """Lets a method's constructor accept old keywords, and ignore the settings of other methods with a warning."""
    construct = method.__init__
    own = frozenset(inspect.signature(method).parameters)

    @functools.wraps(construct)
    def accepting(self: _Method, *arguments: Any, **settings: Any) -> None:
        foreign = _drop_foreign(own, settings)
        if method.__name__ in _ONLY_OPTIMIZERS and not _suits(method.__name__, settings.get("outer_optimizer")):
            foreign["outer_optimizer"] = settings.pop("outer_optimizer")
        _translate(settings)
        if foreign:
            what = "has no effect: it is a setting" if len(foreign) == 1 else "have no effect: they are settings"
            remedy = f"help(pccl.torch.{method.__name__}) lists the settings of this method"
            warnings.warn(f"{method.__name__}: {', '.join(foreign)} {what} of other methods. {remedy}", stacklevel=2)
        construct(self, *arguments, **settings)
        self._ignores_weights = bool(foreign.get("weighted"))

    attach(method, __init__=accepting)
    return method
