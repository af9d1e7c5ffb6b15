"""Keeps the final model when a program starts again from the last checkpoint of a finished run.

That checkpoint has the final model, and PCCL's state from before the last average. Loading the state replaces the model, and the
peer makes the last round again, usually without some of the members.
"""

from __future__ import annotations

import ctypes
import json
import zlib
from typing import Any

import torch

from ._encoding import bytes_of
from ._model import Mirror
from ._role import Role


def _checksum(mirror: Mirror) -> int:
    data = bytes_of(mirror.local)
    return zlib.crc32((ctypes.c_char * data.numel()).from_address(data.data_ptr()))  # NumPy is optional


class FinalModel:
    def __init__(self, role: Role) -> None:
        self._role = role
        self._kept: list[tuple[torch.Tensor, torch.Tensor]] = []
        self.is_always_loaded = False
        """A framework loads the model of the same checkpoint. Another program can rely on PCCL's state alone."""

    def __bool__(self) -> bool:
        return bool(self._kept)

    def checksums(self) -> str:
        """The text by which `keep` recognizes the model."""
        return json.dumps({mirror.name: _checksum(mirror) for mirror in self._role.model.trained})

    def keep(self, state: dict[str, Any], total_steps: int | None) -> None:
        """Before `state` is loaded: copies the model, if it is the final one of a run that has no steps left."""
        self._kept = []
        if "iterates" not in state or total_steps is None or state["steps"] < total_steps:  # only `finish` adds that key
            return
        model, final = self._role.model, json.loads(state.get("final", "{}"))
        model.reshard()
        self._role._fetch()
        mirrors = [mirror for mirror in model.catalogue if mirror.kind == "trained" or mirror.name in final]  # some have thawed
        if self.is_always_loaded or (final and final == {one.name: _checksum(one) for one in mirrors if one.name in final}):
            tensors = [*(mirror.local for mirror in mirrors), *self._role.iterates.copies()]
            self._kept = [(one, one.to("cpu", copy=True)) for one in tensors]

    def forget(self) -> None:
        self._kept = []

    def restore(self) -> None:
        for tensor, values in self._kept:
            tensor.copy_(values)
        if self._kept:
            self._role._masters.tell()
        self.forget()
