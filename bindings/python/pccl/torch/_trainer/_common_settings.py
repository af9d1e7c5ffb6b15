"""Declares the settings that all training methods have. _base/_settings.py describes them."""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import Any, TypedDict

from ..._enums import NonFinite
from .._model._model import Choice


class ModelSettings(TypedDict, total=False):
    """The settings of every method."""

    non_finite: NonFinite | str
    state_file: str | os.PathLike[str] | None
    share_buffers: Choice
    share_frozen: bool | str
    masters: Any
    find_masters: bool
    on_parameters_changed: Callable[[], object] | None
    leave: bool
    name: str | None


class RunSettings(ModelSettings, total=False):
    """The settings of every method that communicates."""

    min_peers: int
    verify_every: int
    optimize_topology: bool
    rejoin_s: float


DEFAULTS: dict[str, Any] = {
    "non_finite": NonFinite.LEAVE_OUT,
    "state_file": None,
    "share_buffers": True,
    "share_frozen": True,
    "masters": None,
    "find_masters": False,
    "on_parameters_changed": None,
    "leave": True,
    "name": None,
    "min_peers": 1,
    "verify_every": 1,
    "optimize_topology": False,
    "rejoin_s": 600.0,
}
