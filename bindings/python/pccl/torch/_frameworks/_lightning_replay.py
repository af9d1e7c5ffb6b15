"""Calls Lightning's callbacks for the steps that this peer has skipped, and shares a moving average of the weights among
peers."""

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
"""The Lightning base classes of a program's own callbacks, which can be called for skipped steps.

Lightning's built-in callbacks, except WeightAveraging, measure or save, which a skipped step must not repeat."""
_MOST_SHARED = 8_000_000
"""The largest number of elements of a weight average that the peers share.

The average is sent without quantization, which would make each validation of a larger model slow."""


def _is_replayed(callback: Any) -> bool:
    kinds = private.kinds_of(callback)
    if kinds <= _REPLAYED or hasattr(callback, "pccl_replay"):
        return counts_steps(callback, "on_train_batch_end")
    return "WeightAveraging" in kinds


def replay(trainer: Any, own: Any, skipped: Skipped, per_step: Fraction, module: Any, outputs: Any, *batch: Any) -> None:
    """Calls `on_train_batch_end` for each skipped step on the callbacks that act every N steps.

    The trainer must already be at the run's step. One step adds `per_step` to its `global_step`."""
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
    """Sends the averaged models of WeightAveraging callbacks along with the run's model, so that all peers have the same ones.

    A peer offers its own only once it has taken part in half of the run's steps so far."""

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
        """Copies a received average into the WeightAveraging callbacks. Call it after all callbacks have seen the last step."""
        if self._buffers is not None and (received := self._buffers.take_further()):
            unpack(received, list(map(local_part, self._tensors())))

    def close(self) -> None:
        if self._buffers is not None:
            self._buffers.send_further(bytes)
