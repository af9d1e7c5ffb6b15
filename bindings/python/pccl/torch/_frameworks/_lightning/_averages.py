"""Keeps the averaged models of Lightning's WeightAveraging callbacks equal at all peers."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import torch

from ..._model._changed_buffers import ChangedBuffers, pack, unpack
from ..._model._model import local_part
from ..._model._program_state import ProgramState, Scope
from ..._trainer._calls import RunCalls
from . import _private as private

_MOST_AT_VALIDATIONS = 8_000_000
"""The largest number of elements of the averages that the peers also exchange at each validation.

They are sent without quantization, which would make each validation of a larger model slow."""


class SharedAverages:
    """Gives a newcomer the averages of a member, and gives all peers that finish together the averages of one of them.

    Create it before the join."""

    def __init__(
        self,
        trainer: Any,
        calls: RunCalls,
        carry: Callable[[Callable[[], dict[str, torch.Tensor]]], None],
        program: ProgramState,
        buffers: ChangedBuffers | None,
    ) -> None:
        models = (private.average_of(one) for one in trainer.callbacks if "WeightAveraging" in private.kinds_of(one))
        self._models = [one for one in models if one is not None]
        self._calls = calls
        self._buffers = buffers
        self._final: list[torch.Tensor] = []
        """Copies that the end of the run overwrites. The callbacks can update their averages once more after that."""
        self._has_had_others = False
        """Whether the run has had another peer. If not, this peer keeps even the last update of its averages."""
        if self._models:
            carry(self._by_name)
            program.add("averages", Scope.END, self._copy_for_end)
            if buffers is not None and sum(one.numel() for one in self._tensors()) <= _MOST_AT_VALIDATIONS:
                buffers.send_further(self._offer)

    def __bool__(self) -> bool:
        return bool(self._models)

    def _by_name(self) -> dict[str, torch.Tensor]:
        states = enumerate(model.state_dict() for model in self._models)
        return {
            f"average {number}.{name}": one for number, state in states for name, one in state.items() if torch.is_tensor(one)
        }

    def _tensors(self) -> list[torch.Tensor]:
        return list(map(local_part, self._by_name().values()))

    def _offer(self) -> bytes:
        return pack(self._tensors()) if self._calls.status.world_size > 1 else b""

    def _copy_for_end(self) -> list[torch.Tensor]:
        self._final = [one.to("cpu", copy=True) for one in self._tensors()]
        return self._final

    def take(self) -> None:
        """Copies received averages into the callbacks. Call it after all callbacks have seen the last step."""
        if self._buffers is not None and (received := self._buffers.take_further()):
            unpack(received, self._tensors())
        self._has_had_others |= self._calls.status.world_size > 1
        if self._final and self._has_had_others:
            for own, final in zip(self._tensors(), self._final, strict=True):
                with torch.inference_mode(own.is_inference()):
                    own.copy_(final)
        self._final = []

    def close(self) -> None:
        if self._buffers is not None:
            self._buffers.send_further(bytes)
