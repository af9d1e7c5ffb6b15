"""Streams tensors to a safetensors file and back.

The safetensors package needs a local path or a second copy in memory, and all tensors at once. A bucket has no such path, and a
sharded model need not fit into one process.
"""

from __future__ import annotations

import ctypes
import json
import math
import zlib
from collections.abc import Callable, Iterator, Sequence
from typing import Any

import torch

from .._job import note_progress
from .._store import PIECE_BYTES, Store

TYPES = {
    "BOOL": torch.bool, "U8": torch.uint8, "I8": torch.int8, "U16": torch.uint16, "I16": torch.int16, "U32": torch.uint32,
    "I32": torch.int32, "U64": torch.uint64, "I64": torch.int64, "F8_E4M3": torch.float8_e4m3fn, "F8_E5M2": torch.float8_e5m2,
    "F16": torch.float16, "BF16": torch.bfloat16, "F32": torch.float32, "F64": torch.float64, "C64": torch.complex64,
}  # fmt: skip
TYPE_NAMES = {dtype: name for name, dtype in TYPES.items()}
_LONGEST_HEADER = 100_000_000


class Damaged(Exception):
    """A file is missing, or does not have the content that was written."""


def _pieces(tensor: torch.Tensor) -> Iterator[memoryview]:
    """Yields a tensor's bytes in pieces, without NumPy, which is optional. A piece is valid only until the next one is taken.

    For a contiguous tensor on the host, the pieces are views of its own memory, so writing to them fills the tensor."""
    for part in torch.split(tensor.contiguous().view(-1), PIECE_BYTES // tensor.element_size()) if tensor.numel() else ():
        note_progress()
        host = part.cpu()
        yield memoryview((ctypes.c_ubyte * host.nbytes).from_address(host.data_ptr())).cast("B")


def checksum(tensor: torch.Tensor) -> int:
    value = 0
    for piece in _pieces(tensor):
        value = zlib.crc32(piece, value)
    return value


class TensorFile:
    """A safetensors file that is produced as a stream. It calls `get` for each tensor only when that tensor is written."""

    def __init__(
        self,
        forms: dict[str, tuple[str, Sequence[int]]],
        get: Callable[[str], torch.Tensor],
        metadata: dict[str, str],
        keeps_checksums: bool = False,
    ) -> None:
        self._get = get
        self._keeps_checksums = keeps_checksums
        end = 0
        self.checksums: dict[str, int] = {}
        """The CRC-32 of each tensor. The values are valid after `content` was consumed, and only with `keeps_checksums`."""
        header: dict[str, Any] = {}
        # Tensors with larger elements come first, so that every tensor is aligned to its element size.
        for name in sorted(forms, key=lambda name: -TYPES[forms[name][0]].itemsize):
            dtype, shape = forms[name]
            begin = end
            end = end + math.prod(shape) * TYPES[dtype].itemsize
            header[name] = {"dtype": dtype, "shape": list(shape), "data_offsets": [begin, end]}
        text = json.dumps({"__metadata__": {"format": "pt", **metadata}, **header}).encode()
        text += b" " * (-len(text) % 8)
        self._head = len(text).to_bytes(8, "little") + text
        self.begins = {name: len(self._head) + entry["data_offsets"][0] for name, entry in header.items()}
        self.size = len(self._head) + end

    def content(self) -> Iterator[bytes | memoryview]:
        yield self._head
        for name in self.begins:
            self.checksums[name] = 0
            for piece in _pieces(self._get(name)):
                # Compute the checksum just before the write, which then finds the piece in the CPU's cache.
                if self._keeps_checksums:
                    self.checksums[name] = zlib.crc32(piece, self.checksums[name])
                yield piece


def read_tensor(read: Callable[[str, int, int], bytes], file: str, entry: dict[str, Any], tensor: torch.Tensor) -> torch.Tensor:
    """Reads a stored tensor into `tensor`, checks its checksum, and returns it. The caller must have checked that the file is
    long enough for the entry."""
    at = entry["begin"]
    for piece in _pieces(tensor):
        if len(content := read(file, at, at + len(piece))) != len(piece):
            raise Damaged(f"{file} ends too early")
        piece[:] = content
        at += len(piece)
    return checked(tensor, file, entry)


def checked(tensor: torch.Tensor, file: str, entry: dict[str, Any]) -> torch.Tensor:
    if "crc32" in entry and checksum(tensor) != entry["crc32"]:
        raise Damaged(f"a checksum in {file} is wrong")
    return tensor


def read_header(store: Store, file: str) -> tuple[dict[str, str], dict[str, Any]]:
    """Returns the metadata of a safetensors file, and each tensor's entry in the form that `read_tensor` takes."""
    size = store.size(file)
    try:
        head = store.read(file, 0, min(size, 1 << 16)) if size > 8 else b""
        length = int.from_bytes(head[:8], "little")
        if 0 < length <= min(size - 8, _LONGEST_HEADER):
            header = json.loads(head[8 : 8 + length] if 8 + length <= len(head) else store.read(file, 8, 8 + length))
            metadata = dict(header.pop("__metadata__", {}))
            if 8 + length + max((one["data_offsets"][1] for one in header.values()), default=0) == size:
                return metadata, {name: one | {"begin": 8 + length + one["data_offsets"][0]} for name, one in header.items()}
    except (ValueError, LookupError, TypeError, AttributeError):
        pass
    raise Damaged(f"{file} is not a complete safetensors file")
