"""The buffers that accompany the run's model in AutoDiLoCo.synchronize. Constant ones, such as masks, are not sent."""

from __future__ import annotations

import ctypes
import struct
import zlib

import torch

from .._model import Model
from ._encoding import bytes_of

_HEAD = struct.Struct("<QQQ")
"""Precedes each buffer: its place among the persistent ones, their number, and its bytes."""


def _wire_type(tensor: torch.Tensor) -> torch.dtype:
    return torch.float32 if tensor.dtype in (torch.float16, torch.bfloat16) else tensor.dtype


def _content(tensor: torch.Tensor) -> bytes:
    copy = bytes_of(tensor.to(_wire_type(tensor)))
    return ctypes.string_at(copy.data_ptr(), len(copy))


class ChangedBuffers:
    def __init__(self, model: Model) -> None:
        self._model = model
        self._constant = {place: zlib.crc32(_content(one)) for place, one in enumerate(model.persistent_buffers())}

    def save(self) -> bytes:
        own, parts = self._model.persistent_buffers(), []
        for place, content in enumerate(map(_content, own)):
            if self._constant.get(place) != zlib.crc32(content):
                self._constant.pop(place, None)
                parts += [_HEAD.pack(place, len(own), len(content)), content]
        return b"".join(parts)

    def load(self, saved: bytes) -> None:
        """Does nothing if a buffer was removed at one peer, because the places then differ."""
        own, found, end = self._model.persistent_buffers(), [], 0
        while end < len(saved):
            place, count, size = _HEAD.unpack_from(saved, end)
            end += _HEAD.size + size
            if count != len(own) or size != own[place].numel() * _wire_type(own[place]).itemsize:
                return
            found.append((own[place], bytearray(saved[end - size : end])))
        for tensor, content in found:
            with torch.inference_mode(tensor.is_inference()):
                tensor.copy_(torch.frombuffer(content, dtype=_wire_type(tensor)).reshape(tensor.shape))
