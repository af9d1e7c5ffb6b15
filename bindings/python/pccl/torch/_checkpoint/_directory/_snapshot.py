"""The content of one process's checkpoint, and the buffers that keep it unchanged while a background job writes it."""

from __future__ import annotations

import collections
import contextlib
import ctypes
import mmap
import os
import sys
import weakref
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import Any

import torch

from .... import _pccl
from ..._model._state_bytes import folders_on_disk, saved_by
from .._budget import SMALL_BYTES
from .._job import Job, note_progress
from ._background_copy import BackgroundCopy, Pairs
from ._shards import Shard

_HUGE_PAGE_BYTES = 2 << 20
_FILE_BYTES = 256 << 20
_PIECE_BYTES = 16 << 20
_MOST_THREADS = 8
_MOST_CLONED_BYTES = 64 << 20
"""A snapshot takes at most this much memory of a GPU, for the tensors that can change before the optimizer's next step."""

_mappings: weakref.WeakValueDictionary[int, mmap.mmap] = weakref.WeakValueDictionary()
"""The memory mappings behind large snapshot buffers, by their address, so that their pages can be freed early."""


class Staging:
    """Host buffers for snapshots. Each save reuses them, because the first write to new memory takes several times as long as a
    copy."""

    def __init__(self, is_in_file: bool = False, total: int = _FILE_BYTES, last_resort: str = "") -> None:
        """With `is_in_file`, the buffers are mapped from temporary files, whose pages the system can reclaim.

        `total` is the size of all buffers, if it is known. The files go into the folder `last_resort` if no temporary folder is
        on a disk with enough space."""
        self.last_resort = last_resort
        self.is_in_file = is_in_file and hasattr(os, "posix_fallocate")
        self._file_bytes = min(total, _FILE_BYTES)
        self._buffers: dict[str, torch.Tensor] = {}
        self._rest = torch.empty(0, dtype=torch.uint8, device="cpu")

    def room(self, name: str, size: int) -> torch.Tensor:
        """Returns the buffer with this name as `size` bytes. It is allocated if it does not exist or has another size."""
        if name not in self._buffers or len(self._buffers[name]) != size:
            with torch.inference_mode(False), torch.device("cpu"):
                self._buffers[name] = self._from_file(size) if self.is_in_file else _allocate(size)
        return self._buffers[name]

    @property
    def size(self) -> int:
        return sum(map(len, self._buffers.values()))

    def drop_except(self, prefix: str) -> None:
        """Frees the buffers in memory whose names do not begin with `prefix`. The system gets their pages back at once, even if a
        cancelled job still refers to the tensors."""
        for name in [name for name in self._buffers if not self.is_in_file and not name.startswith(prefix)]:
            if memory := _mappings.get(self._buffers.pop(name).data_ptr()):
                memory.madvise(mmap.MADV_DONTNEED)

    def _from_file(self, size: int) -> torch.Tensor:
        def reserve(path: str) -> None:
            with open(path, "wb") as file:
                os.posix_fallocate(file.fileno(), 0, max(size, self._file_bytes))

        if len(self._rest) < size:
            try:
                self._rest = saved_by(reserve, folders=folders_on_disk(self.last_resort))
            except OSError:
                if (_pccl.available_memory() or 0) < size + _FILE_BYTES:
                    raise
                return _allocate(size)
        room = self._rest[:size]
        self._rest = self._rest[size + -size % 64 :]
        return room

    def prepare(self, sizes: dict[str, int]) -> None:
        for name, size in sizes.items():
            note_progress()
            ctypes.memset(self.room(name, size).data_ptr(), 0, 0 if self.is_in_file else size)


def set_aside(tensors: list[torch.Tensor]) -> list[torch.Tensor]:
    """Returns host copies of the tensors. Large copies go into a temporary file, because the memory budget allows only one copy
    of the state, and saves use that."""
    if (total := sum(one.nbytes + 64 for one in tensors)) <= SMALL_BYTES:
        return [one.detach().to("cpu", copy=True) for one in tensors]
    staging = Staging(True, total)
    rooms = [staging.room(str(number), one.nbytes).view(one.dtype).view(one.shape) for number, one in enumerate(tensors)]
    return [room.copy_(one.detach()) for room, one in zip(rooms, tensors, strict=True)]


def _allocate(size: int) -> torch.Tensor:
    if sys.platform != "linux" or size < _HUGE_PAGE_BYTES:
        return torch.empty(size, dtype=torch.uint8)
    memory = mmap.mmap(-1, size, flags=mmap.MAP_PRIVATE)
    with contextlib.suppress(OSError):
        # Otherwise each page would be copied on its next write after a DataLoader has forked its workers.
        memory.madvise(mmap.MADV_DONTFORK)
        memory.madvise(mmap.MADV_HUGEPAGE)
    _mappings[(tensor := torch.frombuffer(memory, dtype=torch.uint8)).data_ptr()] = memory
    return tensor


def _is_plain_memory(tensor: torch.Tensor) -> bool:
    return type(tensor) is torch.Tensor and tensor.is_cpu and tensor.is_contiguous() and not (tensor.is_conj() or tensor.is_neg())


def _with_memory(tensor: torch.Tensor) -> torch.Tensor:
    """Returns the values as a plain tensor. It copies a tensor subclass, such as the state of a low-bit optimizer, because that
    can lack memory of its own."""
    if type(plain := tensor.detach()) is torch.Tensor:
        return plain.resolve_conj().resolve_neg()
    (copy := torch.empty(tensor.shape, dtype=tensor.dtype, device="cpu")).copy_(plain)
    return copy


def _copy_all(pairs: list[tuple[torch.Tensor, torch.Tensor]]) -> None:
    """Copies the second tensor of each pair into the first, in several independent threads.

    PyTorch's own threads would synchronize after each tensor, so all would wait while an all-reduce occupies one core."""
    pieces = collections.deque((*pair, at) for pair in pairs for at in range(0, pair[0].nbytes, _PIECE_BYTES))

    def work() -> None:
        with contextlib.suppress(IndexError):
            while True:
                target, source, at = pieces.popleft()
                ctypes.memmove(target.data_ptr() + at, source.data_ptr() + at, min(_PIECE_BYTES, source.nbytes - at))
                note_progress()

    threads = min(os.cpu_count() or 1, _MOST_THREADS, sum(target.nbytes for target, _ in pairs) // _PIECE_BYTES)
    jobs = [Job(work) for _ in range(threads - 1)]
    try:
        work()
    finally:
        for job in jobs:
            job.result()


@dataclass
class Snapshot:
    """The manifest and the tensors that one process writes to a checkpoint."""

    manifest: dict[str, Any] = field(default_factory=dict)
    tensors: dict[str, Shard] = field(default_factory=dict)
    frozen: dict[str, Shard] = field(default_factory=dict)
    """The frozen parameters, which stay in the program's memory and are not copied. The writer checks that they have not
    changed."""
    aliases: dict[str, str] = field(default_factory=dict)
    """Maps each further name of a tied tensor to the first name, under which the tensor is stored."""
    finite: list[str] = field(default_factory=list)
    """The names of the tensors that must have only finite values. A save fails if one has an infinity or a NaN."""
    copies: list[Callable[[], None]] = field(default_factory=list)
    """Each of these functions waits for a copy in the background. The writer must call them before it reads the tensors."""

    @property
    def size(self) -> int:
        return sum(one.values.nbytes for one in self.tensors.values())

    def read_in_place(self) -> None:
        """Prepares to write the program's own tensors without a copy. It replaces `copy_to` if the program waits for the save.

        It waits for the queued work of each device, so that the writing thread does not read values that are not computed yet."""
        self.tensors = {name: replace(one, values=_with_memory(one.values)) for name, one in self.tensors.items()}
        for values in {one.values.device: one.values for one in self.tensors.values() if one.values.numel()}.values():
            values[(0,) * values.ndim].cpu()

    def copy_to(self, staging: Staging, background: BackgroundCopy | None = None) -> None:
        """Copies the tensors to the staging buffers. With `background`, those on a GPU can follow later."""
        plain = []
        later: Pairs = {}
        clones: Pairs = {}
        clone_room = _MOST_CLONED_BYTES
        trained = set(self.finite)
        for name, shard in self.tensors.items():
            if (values := shard.values).numel():
                room = staging.room(name, values.nbytes).view(values.dtype).view(values.shape)
                self.tensors[name] = replace(shard, values=room)
                if _is_plain_memory(values):
                    plain.append((room, values))
                elif background and name in trained and background.takes(name, values):
                    later[name] = room, values
                elif background and values.nbytes <= clone_room and (clone := background.clone(values)) is not None:
                    clones[name] = room, clone
                    clone_room -= values.nbytes
                else:
                    room.copy_(values)
        if background and (later or clones):
            self.copies.append(background.begin(later, clones))
        _copy_all(plain)
