"""Packs the module buffers that accompany the run's model in AutoDiLoCo.synchronize. Constant ones, such as masks, are not
sent."""

from __future__ import annotations

import ctypes
import struct
import zlib
from collections.abc import Callable

import torch

from ._encoding import bytes_of
from ._model import Model

_HEAD = struct.Struct("<QQQ")
"""The header before each packed buffer: its index among the persistent buffers, the number of those, and its size in bytes."""


def _wire_type(tensor: torch.Tensor) -> torch.dtype:
    return torch.float32 if tensor.dtype in (torch.float16, torch.bfloat16) else tensor.dtype


def _content(tensor: torch.Tensor) -> bytes:
    copy = bytes_of(tensor.to(_wire_type(tensor)))
    return ctypes.string_at(copy.data_ptr(), len(copy))


def pack(tensors: list[torch.Tensor], is_sent: Callable[[int, bytes], bool] = lambda *_: True) -> bytes:
    parts = []
    for place, content in enumerate(map(_content, tensors)):
        if content and is_sent(place, content):
            parts += [_HEAD.pack(place, len(tensors), len(content)), content]
    return b"".join(parts)


def unpack(saved: bytes, own: list[torch.Tensor]) -> None:
    """Copies the buffers that `pack` has serialized in `saved` into the tensors `own`.

    It does nothing if a tensor was removed at one peer, because the indices then differ."""
    found = []
    end = 0
    while end < len(saved):
        place, count, size = _HEAD.unpack_from(saved, end)
        end += _HEAD.size + size
        if count != len(own) or size != own[place].numel() * _wire_type(own[place]).itemsize:
            return
        found.append((own[place], bytearray(saved[end - size : end])))
    for tensor, content in found:
        with torch.inference_mode(tensor.is_inference()):
            tensor.copy_(torch.frombuffer(content, dtype=_wire_type(tensor)).reshape(tensor.shape))


class ChangedBuffers:
    """Serializes the module buffers that have changed since the trainer was made, and loads those of another peer."""

    def __init__(self, model: Model) -> None:
        self._model = model
        self._constant = {place: zlib.crc32(_content(one)) for place, one in enumerate(model.persistent_buffers())}
        """The checksums of the buffers that have never changed, by their index."""
        self._further: Callable[[], bytes] = bytes
        self._received = b""

    def send_further(self, further: Callable[[], bytes]) -> None:
        """Registers a function that returns additional bytes, such as a framework's values, to be sent with the buffers."""
        self._further = further

    def _has_changed(self, place: int, content: bytes) -> bool:
        if self._constant.get(place) != zlib.crc32(content):
            self._constant.pop(place, None)
        return place not in self._constant

    def save(self) -> bytes:
        buffers = pack(self._model.persistent_buffers(), self._has_changed)
        further = self._further()
        return len(buffers).to_bytes(8, "little") + buffers + further if buffers or further else b""

    def load(self, saved: bytes) -> None:
        if saved:
            end = 8 + int.from_bytes(saved[:8], "little")
            unpack(saved[8:end], self._model.persistent_buffers())
            self._received = saved[end:]

    def take_further(self) -> bytes:
        received = self._received
        self._received = b""
        return received
