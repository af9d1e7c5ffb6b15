"""Keeps the final model when a program starts again from the last checkpoint of a finished run.

That checkpoint has PCCL's state from before the last average, and the final values. Loading the state replaces the model, and the
peer makes the last round again, usually without some of the members. The final values then replace the result.

A state of a release before 2.4.0 has at most their checksums, so they are looked for in the model that the program has loaded.
"""

from __future__ import annotations

import ctypes
import json
import operator
import zlib
from collections.abc import Iterator
from typing import Any

import torch

from .._island import Island
from .._model import Mirror, Model, local_part
from .._state import _state_bytes
from .._state._encoding import _type_of, bytes_of
from .._training._role import Role


def _memory(data: torch.Tensor) -> Any:
    """Valid while `data` exists. NumPy is optional."""
    return (ctypes.c_char * data.numel()).from_address(data.data_ptr())


def _checksums(mirror: Mirror) -> Iterator[int]:
    """The checksum of the tensor, then those of its roundings to 16 bits, in which a model's file can store it."""
    own = mirror.local.dtype
    for dtype in (own, torch.float16, torch.bfloat16) if own in (torch.float32, torch.float64) else (own,):
        data = bytes_of(mirror.local.to(dtype))
        yield zlib.crc32(_memory(data))


class FinalModel:
    def __init__(self, role: Role) -> None:
        self._role = role
        self._final: dict[str, list[int]] = {}
        self._kept: dict[str, torch.Tensor] = {}
        self._iterates: list[torch.Tensor] = []
        self.is_always_loaded = False
        """A framework loads the module of the same checkpoint. Another program can rely on PCCL's state alone."""

    def __bool__(self) -> bool:
        return bool(self._kept)

    @property
    def is_whole(self) -> bool:
        """One tensor is not enough, because its value may never have changed. A model's file need not have outside parameters."""
        return bool(self) and self._final.keys() <= self._kept.keys() | {one.name for one in self._role.model.outside}

    def _tensors(self) -> list[tuple[str | None, torch.Tensor]]:
        """The copies of a schedule-free optimizer have no names."""
        model = self._role.model
        names = {one.name for one in model.trained} | model.thawing.keys() | model.restored
        named = [(one.name, local_part(one.tensor)) for one in model.catalogue if one.name in names]
        return [*named, *((None, one) for one in self._role.context.iterates.copies())]

    def describe(self) -> str:
        return json.dumps([(name, str(one.dtype), one.shape) for name, one in self._tensors()])

    def save(self) -> torch.Tensor:
        """The bytes of the tensors of `describe`, in a mapped file."""

        def fill(path: str) -> None:
            with open(path, "wb") as file:
                for _, tensor in self._tensors():
                    data = bytes_of(tensor)
                    file.write(_memory(data))
                file.write(b"\0")  # an empty file cannot be mapped

        return _state_bytes.saved_by(fill)

    def load(self, description: str, content: torch.Tensor) -> None:
        for name, dtype, shape in json.loads(description):
            values = torch.empty(shape, dtype=_type_of(dtype), device="cpu")
            values.view(-1).view(torch.uint8).copy_(content[: values.nbytes])
            content = content[values.nbytes :]
            if name is None:
                self._iterates.append(values)
            else:
                self._kept[name] = values

    def share(self, island: Island) -> None:
        """Only the state of the first replica has the values. All replicas call this."""
        self._kept, self._iterates = island.share_object((self._kept, self._iterates))

    def restore(self) -> None:
        for mirror in self._role.model.catalogue:
            if mirror.name in self._kept:
                local_part(mirror.tensor).copy_(self._kept[mirror.name])
        if self._kept:
            for tensor, values in zip(self._role.context.iterates.copies(), self._iterates, strict=False):
                tensor.copy_(values)
            self._role.model.restored = frozenset(self._kept)
            self._role.context.masters.tell()
        self.forget()

    def forget(self) -> None:
        self._final = {}
        self._kept = {}
        self._iterates = []

    # ---- States without the final values

    def guess(self, checksums: str) -> None:
        """Before the state is loaded: copies the tensors of the model that have the final values."""
        self._final = json.loads(checksums)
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
        if sum(one.local.numel() for one in rounded) > sum(tensor.numel() for tensor in self._kept.values()):
            self._add(rounded)

    def _missing(self) -> list[Mirror]:
        names = self._final.keys() - self._kept.keys()
        return [one for one in self._fetched().catalogue if one.name in names] if names else []

    def _fetched(self) -> Model:
        self._role.model.reshard()
        self._role.fetch()
        return self._role.model

    def _add(self, mirrors: list[Mirror]) -> None:
        self._kept |= {mirror.name: mirror.local.to("cpu", copy=True) for mirror in mirrors}
        if self._kept and not self._iterates:  # a program can load its optimizer last
            self._iterates = [one.to("cpu", copy=True) for one in self._role.context.iterates.copies()]
