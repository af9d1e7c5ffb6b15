"""Keeps the final model when a program starts again from the last checkpoint of a finished run.

That checkpoint has the final model, and PCCL's state from before the last average. Loading the state replaces the model, and the
peer makes the last round again, usually without some of the members.
"""

from __future__ import annotations

import ctypes
import json
import operator
import zlib
from collections.abc import Iterator
from typing import Any

import torch

from .._model import Mirror, Model
from .._state._encoding import bytes_of
from .._training._role import Role


def _checksums(mirror: Mirror) -> Iterator[int]:
    """The checksum of the tensor, then those of its roundings to 16 bits, in which a model's file can store it."""
    own = mirror.local.dtype
    for dtype in (own, torch.float16, torch.bfloat16) if own in (torch.float32, torch.float64) else (own,):
        data = bytes_of(mirror.local.to(dtype))
        yield zlib.crc32((ctypes.c_char * data.numel()).from_address(data.data_ptr()))  # NumPy is optional


def _copy(tensor: torch.Tensor) -> tuple[torch.Tensor, torch.Tensor]:
    return tensor, tensor.to("cpu", copy=True)


class FinalModel:
    def __init__(self, role: Role) -> None:
        self._role = role
        self._final: dict[str, list[int]] = {}
        self._kept: dict[str, tuple[torch.Tensor, torch.Tensor]] = {}
        self._iterates: list[tuple[torch.Tensor, torch.Tensor]] = []
        self.is_always_loaded = False
        """A framework loads the module of the same checkpoint. Another program can rely on PCCL's state alone."""

    def __bool__(self) -> bool:
        return bool(self._kept)

    @property
    def is_whole(self) -> bool:
        """One tensor is not enough, because its value may never have changed. A model's file need not have outside parameters."""
        return bool(self) and self._final.keys() <= self._kept.keys() | {one.name for one in self._role.model.outside}

    def checksums(self) -> str:
        """The text by which `keep` recognizes the model."""
        return json.dumps({mirror.name: list(_checksums(mirror)) for mirror in self._role.model.trained})

    def keep(self, state: dict[str, Any], total_steps: int | None) -> None:
        """Before `state` is loaded: copies the tensors that have the final values of a run without steps left."""
        self.forget()
        if "iterates" not in state or total_steps is None or state["steps"] < total_steps:  # only `finish` adds that key
            return
        self._final = json.loads(state.get("final", "{}"))
        self.recognize()
        if self.is_always_loaded:
            self._recognize_roundings()
        if self.is_always_loaded and not self._kept:  # the state has no checksums, or the file has yet another precision
            model = self._fetched()
            trained = [one for one in model.catalogue if one.kind == "trained" or one.name in self._final]  # some have thawed
            self._add([one for one in trained if one not in model.outside])

    def recognize(self) -> None:
        """A program can load its model before or after PCCL's state, and its file can lack some trained tensors."""
        self._add([one for one in self._missing() if next(_checksums(one)) == self._final[one.name][0]])

    def _recognize_roundings(self) -> None:
        """Only if most of the file has 16 bits. Otherwise a match is the first value of a tensor that has moved little."""
        rounded = [one for one in self._missing() if any(map(operator.eq, _checksums(one), self._final[one.name]))]
        if sum(one.local.numel() for one in rounded) > sum(tensor.numel() for tensor, _ in self._kept.values()):
            self._add(rounded)

    def _missing(self) -> list[Mirror]:
        names = self._final.keys() - self._kept.keys()
        return [one for one in self._fetched().catalogue if one.name in names] if names else []

    def _fetched(self) -> Model:
        self._role.model.reshard()
        self._role._fetch()
        return self._role.model

    def _add(self, mirrors: list[Mirror]) -> None:
        self._kept |= {mirror.name: _copy(mirror.local) for mirror in mirrors}
        if self._kept and not self._iterates:  # a program can load its optimizer last
            self._iterates = [_copy(one) for one in self._role.iterates.copies()]

    def forget(self) -> None:
        self._final, self._kept, self._iterates = {}, {}, []

    def restore(self) -> None:
        for tensor, values in (*self._kept.values(), *self._iterates):
            tensor.copy_(values)
        if self._kept:
            self._role.restored = frozenset(self._kept)
            self._role._masters.tell()
        self.forget()
