"""Preserves the final model when a program starts again from the last checkpoint of a finished run.

That checkpoint has PCCL's state from before the last average, and the final parameter values. Loading the state replaces the
model, and the peer repeats the last round, usually without some of the members. The final values then replace the result.

A state from a release before 2.4.0 has at most checksums of the final values. The values are then looked for in the model that
the program has loaded.
"""

from __future__ import annotations

import ctypes
import json
import operator
import zlib
from collections.abc import Callable, Iterator
from typing import Any

import torch

from .._model import _state_bytes
from .._model._encoding import _type_of, bytes_of
from .._model._layouts._island import Island
from .._model._masters import Masters
from .._model._model import Mirror, Model, local_part
from .._model._trained import Iterates


def _memory(data: torch.Tensor) -> Any:
    """Returns a ctypes view of a byte tensor's memory, which is valid while `data` exists. It avoids NumPy, which is optional."""
    return (ctypes.c_char * data.numel()).from_address(data.data_ptr())


def _checksums(mirror: Mirror) -> Iterator[int]:
    """Yields the checksum of a tensor, and then those of its float16 and bfloat16 roundings, which a model file can contain."""
    own = mirror.local.dtype
    for dtype in (own, torch.float16, torch.bfloat16) if own in (torch.float32, torch.float64) else (own,):
        data = bytes_of(mirror.local.to(dtype))
        yield zlib.crc32(_memory(data))


class FinalModel:
    """Holds the final parameter values of a finished run, and writes them back into the model after a restarted peer's end."""

    def __init__(self, model: Model, iterates: Iterates, masters: Masters, fetch: Callable[[], None]) -> None:
        self._model = model
        self._copies = iterates.copies
        self._masters = masters
        self._fetch = fetch
        self._final: dict[str, list[int]] = {}
        """The checksums of the final values by tensor name. Only a state from a release before 2.4.0 has them."""
        self._kept: dict[str, torch.Tensor] = {}
        """Host copies of the final values by tensor name."""
        self._iterates: list[torch.Tensor] = []
        """The final values of the parameter copies that a schedule-free optimizer keeps."""
        self.is_always_loaded = False
        """Whether the model's weights are always loaded from the same checkpoint as PCCL's state, as a framework does. A
        hand-written loop can load PCCL's state alone."""

    def __bool__(self) -> bool:
        return bool(self._kept)

    @property
    def is_whole(self) -> bool:
        """Returns whether the final values of all trained tensors are known.

        One matching tensor proves nothing, because it may never have changed. Parameters outside the module are not required,
        because a model file need not have them."""
        return bool(self) and self._final.keys() <= self._kept.keys() | {one.name for one in self._model.outside}

    def _tensors(self) -> list[tuple[str | None, torch.Tensor]]:
        """Returns the tensors of the final model with their names.

        The parameter copies of a schedule-free optimizer have None."""
        model = self._model
        names = {one.name for one in model.trained} | model.thawing.keys() | model.restored
        named = [(one.name, local_part(one.tensor)) for one in model.catalogue if one.name in names]
        return [*named, *((None, one) for one in self._copies())]

    def describe(self) -> str:
        return json.dumps([(name, str(one.dtype), one.shape) for name, one in self._tensors()])

    def save(self) -> torch.Tensor:
        """Returns the bytes of the tensors that `describe` lists, as one tensor that is backed by a memory-mapped file."""

        def fill(path: str) -> None:
            with open(path, "wb") as file:
                for _, tensor in self._tensors():
                    data = bytes_of(tensor)
                    file.write(_memory(data))
                # One extra byte is written, because an empty file cannot be mapped.
                file.write(b"\0")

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
        """Sends the final values from the first replica, whose checkpoint alone has them, to the others.

        All replicas must call it."""
        self._kept, self._iterates = island.share_object((self._kept, self._iterates))

    def restore(self) -> None:
        for mirror in self._model.catalogue:
            if mirror.name in self._kept:
                local_part(mirror.tensor).copy_(self._kept[mirror.name])
        if self._kept:
            for tensor, values in zip(self._copies(), self._iterates, strict=False):
                tensor.copy_(values)
            self._model.restored = frozenset(self._kept)
            self._masters.tell()
        self.forget()

    def forget(self) -> None:
        self._final = {}
        self._kept = {}
        self._iterates = []

    # ---- States without the final values

    def guess(self, checksums: str) -> None:
        """Copies those tensors of the current model that appear to have the final values, for an old checkpoint that lacks them.

        It must be called before PCCL's state is loaded, which overwrites the model."""
        self._final = json.loads(checksums)
        self.recognize()
        if self.is_always_loaded:
            self._recognize_roundings()
        # If nothing has matched, the state has no checksums, or the model file has yet another precision.
        if self.is_always_loaded and not self._kept:
            model = self._fetched()
            # A tensor with a checksum counts even if it is frozen now, because it can have been unfrozen during the run.
            trained = [one for one in model.catalogue if one.kind == "trained" or one.name in self._final]
            self._add([one for one in trained if one not in model.outside])

    def recognize(self) -> None:
        """Copies the model's tensors whose checksums match those of the final values.

        It can be called repeatedly, because a program can load its model before or after PCCL's state. The model file can also
        lack some trained tensors."""
        self._add([one for one in self._missing() if next(_checksums(one)) == self._final[one.name][0]])

    def _recognize_roundings(self) -> None:
        """Copies the tensors that match the final values after rounding to 16 bits, but only if most of the model matches that
        way. Otherwise the file does not have 16 bits, and a match is just the initial value of a tensor that has moved little."""
        rounded = [one for one in self._missing() if any(map(operator.eq, _checksums(one), self._final[one.name]))]
        if sum(one.local.numel() for one in rounded) > sum(tensor.numel() for tensor in self._kept.values()):
            self._add(rounded)

    def _missing(self) -> list[Mirror]:
        names = self._final.keys() - self._kept.keys()
        return [one for one in self._fetched().catalogue if one.name in names] if names else []

    def _fetched(self) -> Model:
        self._model.reshard()
        self._fetch()
        return self._model

    def _add(self, mirrors: list[Mirror]) -> None:
        self._kept |= {mirror.name: mirror.local.to("cpu", copy=True) for mirror in mirrors}
        # Each call tries this again, because a schedule-free optimizer has no copies until it is loaded, which can happen last.
        if self._kept and not self._iterates:
            self._iterates = [one.to("cpu", copy=True) for one in self._copies()]
