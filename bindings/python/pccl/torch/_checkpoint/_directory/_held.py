"""Keeps a checkpoint's tensors between their check and their loading, without exhausting the host's memory.

Files on a disk are mapped, so the system can reclaim their pages. Files of a remote store are read once, into memory if the
budget allows that, and otherwise into a temporary file."""

from __future__ import annotations

import contextlib
import itertools
import math
import mmap
from collections.abc import Callable, Sequence
from typing import Any

import torch

from .._budget import SMALL_BYTES
from .._store import Store
from ._snapshot import Staging
from ._tensor_file import TYPES, checked, read_tensor

_NO_RESERVE = getattr(mmap, "MAP_NORESERVE", 0x4000)
"""Without this flag, Linux refuses a private mapping that is larger than its memory."""


class Held:
    """A cache of the tensors that were read from a checkpoint and have passed their checksums."""

    def __init__(self, store: Store, staging: Staging) -> None:
        self._store = store
        self._staging = staging
        self._numbers = itertools.count()
        self._files: dict[str, mmap.mmap | None] = {}
        self._tensors: dict[tuple[str, int, int], torch.Tensor] = {}

    def room(self, shape: Sequence[int], dtype: torch.dtype) -> torch.Tensor:
        """Returns a new, uninitialized host tensor in the staging memory."""
        if not (size := math.prod(shape) * dtype.itemsize):
            return torch.empty(list(shape), dtype=dtype, device="cpu")
        return self._staging.room(str(next(self._numbers)), size).view(dtype).view(list(shape))

    def _map(self, file: str) -> mmap.mmap | None:
        if not self._store.is_remote and hasattr(mmap, "MAP_POPULATE") and self._store.size(file) > SMALL_BYTES:
            with open(self._store.address(file), "rb") as opened, contextlib.suppress(OSError):
                return mmap.mmap(opened.fileno(), 0, mmap.MAP_PRIVATE | _NO_RESERVE)
        return None

    def tensor(self, file: str, entry: dict[str, Any], read: Callable[[str, int, int], bytes]) -> torch.Tensor:
        """Returns the tensor of a manifest entry, which is read and checked only once. Raises `Damaged` if its checksum is wrong.
        The caller must have checked that the file is long enough for the entry."""
        shape = entry["shape"]
        dtype = TYPES[entry["dtype"]]
        count = math.prod(entry["shape"])
        if file not in self._files:
            self._files[file] = self._map(file)
        if (key := (file, entry["begin"], count)) not in self._tensors:
            if (mapped := self._files[file]) is not None and count:
                self._tensors[key] = checked(torch.frombuffer(mapped, dtype=dtype, count=count, offset=key[1]), file, entry)
            else:
                self._tensors[key] = read_tensor(read, file, entry, self.room(shape, dtype))
        return self._tensors[key].view(shape) if count else self.room(shape, dtype)
