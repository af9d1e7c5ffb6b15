"""Declares the settings that several training methods share, with the same default. _base/_settings.py describes them."""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import Any, TypedDict

from ..._communicator import Communicator
from ..._descriptors import QuantizationOptions
from ..._enums import LossPolicy, NonFinite, OuterOptimizer, ReduceAlgorithm
from .._model._layouts._island import Island
from .._model._model import Choice


class ModelSettings(TypedDict, total=False):
    """The settings of every method."""

    communicator: Communicator | None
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


class RoundSettings(RunSettings, total=False):
    """The settings of every method that averages over all peers in fixed rounds."""

    island: Island | None
    outer_optimizer: OuterOptimizer | str | None
    quorum: int
    grace_s: float


class DenseSettings(RoundSettings, total=False):
    """The settings of every method with fixed rounds whose average is an all-reduce."""

    quantization: QuantizationOptions | None
    error_feedback: bool
    error_feedback_decay: float
    algorithm: ReduceAlgorithm | str
    on_peer_loss: LossPolicy | str


class WeightedSettings(DenseSettings, total=False):
    """The settings of every method with fixed rounds that can weight the contributions to its all-reduce."""

    weighted: bool
    round_s: float
    communication_share: float


DEFAULTS: dict[str, Any] = {
    "communicator": None,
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
    "island": None,
    "outer_optimizer": None,
    "quorum": 0,
    "grace_s": 1.0,
    "quantization": None,
    "error_feedback": False,
    "error_feedback_decay": 1.0,
    "algorithm": ReduceAlgorithm.AUTO,
    "on_peer_loss": LossPolicy.RETRY,
    "weighted": False,
    "round_s": 0.0,
    "communication_share": 0.0,
}
