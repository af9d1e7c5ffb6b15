"""Gives Lightning's callbacks the steps that their peer has skipped, and all peers one moving average of the weights."""

from __future__ import annotations

import math
from fractions import Fraction
from typing import Any

import torch

from .._loop._loop_state import Loop
from .._model import local_part
from .._state._changed_buffers import pack, unpack
from .._training._role import Role
from . import _lightning_private as private
from ._replay import Skipped, counts_steps, replay_steps

_REPLAYED = {"Callback", "LambdaCallback"}
"""Lightning's other callbacks measure or save, which a skipped step must not do again."""
_MOST_SHARED = 8_000_000
"""Elements of an average. It travels without quantization, which would make each validation of a larger model slow."""


def _is_replayed(callback: Any) -> bool:
    kinds = private.kinds_of(callback)
    if kinds <= _REPLAYED or hasattr(callback, "pccl_replay"):
        return counts_steps(callback, "on_train_batch_end")
    return "WeightAveraging" in kinds


def replay(trainer: Any, own: Any, skipped: Skipped, per_step: Fraction, module: Any, outputs: Any, *batch: Any) -> None:
    """The trainer has the run's step. One step adds `per_step` to its `global_step`."""
    counting = [one for one in trainer.callbacks if one is own or _is_replayed(one)]
    present = trainer.global_step

    def call(callback: Any, hook: str, step: int) -> None:
        private.set_global_step(trainer, present - math.floor((skipped.run_step - step) * per_step))
        getattr(callback, hook)(trainer, module, *[outputs] * (hook == "on_train_batch_end"), *batch)

    try:
        replay_steps(counting, own, "on_train_batch_end", skipped.own_step, skipped.run_step, call)
    finally:
        private.set_global_step(trainer, present)


class SharedAverages:
    """The models of WeightAveraging accompany the run's model. A peer offers its own once it has seen half of the run."""

    def __init__(self, trainer: Any, loop: Loop, role: Role, missed: int) -> None:
        self._models = [private.average_of(one) for one in trainer.callbacks if "WeightAveraging" in private.kinds_of(one)]
        self._loop = loop
        self._role = role
        self._offers_from = 2 * missed
        self._buffers = role.buffers
        if self._buffers is None or not all(self._models) or sum(one.numel() for one in self._tensors()) > _MOST_SHARED:
            self._models = []
        elif self._models:
            self._buffers.send_further(self._offer)

    def __bool__(self) -> bool:
        return bool(self._models)

    def _tensors(self) -> list[torch.Tensor]:
        return [one for model in self._models for one in model.state_dict().values() if torch.is_tensor(one)]

    def _offer(self) -> bytes:
        offers = self._loop.position.step >= self._offers_from and self._role.status.world_size > 1
        return pack(list(map(local_part, self._tensors()))) if offers else b""

    def take(self) -> None:
        """After all callbacks have had the last step."""
        if self._buffers is not None and (received := self._buffers.take_further()):
            unpack(received, list(map(local_part, self._tensors())))

    def close(self) -> None:
        if self._buffers is not None:
            self._buffers.send_further(bytes)
