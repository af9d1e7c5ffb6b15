"""Keeps a trainer's state as a tensor of bytes that maps a temporary file, so that the system can reclaim its memory."""

from __future__ import annotations

import contextlib
import errno
import functools
import mmap
import os
import sys
import tempfile
from collections.abc import Callable
from typing import IO, Any

import torch
import torch.distributed as dist

from ..._errors import PCCLError, Reason
from .._base._groups import OTHER_PROCESSES, host_group, waiting_for
from . import _dcp

_PIECE_BYTES = 4 << 20


def _is_in_memory(folder: str) -> bool:
    """Returns whether the folder is on a tmpfs or ramfs, whose pages the system cannot reclaim. Outside Linux it returns
    False."""
    with contextlib.suppress(OSError, AttributeError), open("/proc/self/mountinfo", "rb") as mounts:
        device = os.stat(folder).st_dev
        numbers = f"{os.major(device)}:{os.minor(device)}".encode()
        return any(line.split()[2] == numbers and line.partition(b" - ")[2].startswith((b"tmpfs ", b"ramfs ")) for line in mounts)
    return False


def _folders() -> list[str]:
    """Returns the folders for temporary files, with those on a disk first. /var/tmp is on a disk, while /tmp often is in
    memory."""
    chosen = [os.environ.get(name) for name in ("TMPDIR", "TEMP", "TMP")]
    folders = [chosen[0], "/var/tmp", tempfile.tempdir, *chosen[1:], "/tmp", os.curdir, "/dev/shm"]
    return sorted((folder for folder in dict.fromkeys(folders) if folder), key=_is_in_memory)


def folders_on_disk(last_resort: str = "") -> list[str]:
    """Returns the temporary folders that are on a disk, for a state that does not fit into memory. `last_resort` comes last."""
    return [folder for folder in (*_folders(), last_resort) if folder and not _is_in_memory(folder)]


def _without_room(first: OSError | PCCLError, folders: list[str]) -> Exception:
    """Returns a new error that says that none of the folders can hold the state.

    `first` is not raised again, because its traceback would keep the whole state in memory until the next garbage collection."""
    words = f"no temporary file can hold the trainer's state in {', '.join(folders)}: {first}. Set TMPDIR to a folder with room"
    return first._reworded(words) if isinstance(first, PCCLError) else OSError(first.errno, words)


def _filled(fill: Callable[[str], None], suffix: str = "", folders: list[str] | None = None) -> str:
    """Lets `fill` write a new file in the first folder that has enough space, and returns the file's path.

    `fill` gets a path, and must write to that path plus `suffix`. The file is then moved out of its private folder. That folder
    could not be removed later, because NFS and FUSE keep a removed file under a hidden name while it is open."""
    failure = None
    folders = _folders() if folders is None else folders
    for folder in folders:
        try:
            with tempfile.TemporaryDirectory(prefix="pccl-", dir=folder) as private:
                fill(path := os.path.join(private, "state"))
                os.chmod(path + suffix, 0o600)
                os.replace(path + suffix, kept := f"{private}.state{suffix}")
                return kept
        except (OSError, PCCLError) as error:
            if isinstance(error, PCCLError) and error._reason != Reason.CHECKPOINT_NOT_WRITTEN:
                raise
            failure = failure or _without_room(error, folders)
    raise failure or OSError(errno.ENOSPC, "the trainer's state does not fit into memory. Set TMPDIR to a folder on a disk")


def saved_by(save: Callable[[str], None], suffix: str = "", folders: list[str] | None = None) -> torch.Tensor:
    """Returns the bytes of the temporary file that `save` writes, as a tensor that maps the file where the system allows it.

    `save` gets a path, and must write to that path plus `suffix`."""
    path = _filled(save, suffix, folders)
    try:
        with open(path, "r+b") as file, torch.device("cpu"):
            # Windows cannot remove a mapped file, so the file is read into memory there.
            is_mapped = sys.platform != "win32"
            return torch.frombuffer(mmap.mmap(file.fileno(), 0) if is_mapped else bytearray(file.read()), dtype=torch.uint8)
    finally:
        os.remove(path)


def load_with(load: Callable[[str], None], content: torch.Tensor, suffix: str) -> None:
    """Writes the bytes `content` to a temporary file, and calls `load` with the file's path without `suffix`."""

    def fill(path: str) -> None:
        with open(path + suffix, "wb") as file:
            write(content, file)

    path = _filled(fill, suffix)
    try:
        load(path.removesuffix(suffix))
    finally:
        os.remove(path)


def write(content: torch.Tensor, file: IO[bytes]) -> None:
    for piece in torch.split(content.reshape(-1), _PIECE_BYTES):
        file.write(piece.cpu().contiguous().numpy().data)


@functools.lru_cache(maxsize=1)
def group_on_hosts(_world: Any) -> Any:
    """Returns a cached process group of all processes for tensors in host memory.

    The default group cannot serve, because it can be NCCL, whose buffers are on a GPU. `_world` is only the key of the cache."""
    return host_group(timeout=None)


@waiting_for(OTHER_PROCESSES)
def gather(state: dict[str, Any]) -> list[dict[str, Any]]:
    """Gathers the `Participant` states of all processes at rank 0, and returns an empty list at the other ranks.

    Large byte tensors are sent in pieces."""
    group = group_on_hosts(dist.group.WORLD)
    is_first = dist.get_rank() == 0
    state = state | {"method": _dcp.of_owner(state["method"], None), "by_process": {}}
    places = [("method", "pccl"), *(("final_values", owner) for owner in state.get("final_values", {}))]
    small = state | {key: dict(state[key]) for key, _ in places}
    large = {(key, name): small[key].pop(name) for key, name in places if name in small[key]}
    parts: list[Any] = [None] * dist.get_world_size()
    own = small, {place: content.numel() for place, content in large.items()}
    dist.gather_object(own, parts if is_first else None, group=group)
    if not is_first:
        for content in large.values():
            for piece in content.split(_PIECE_BYTES):
                dist.send(piece, 0, group=group)
        return []
    for rank, (other, sizes) in enumerate(parts[1:], 1):
        for (key, name), size in sizes.items():
            other[key][name] = _receive(rank, size, group)
    return [state] + [other for other, _ in parts[1:]]


def _receive(rank: int, size: int, group: Any) -> torch.Tensor:
    buffer = torch.empty(min(size, _PIECE_BYTES), dtype=torch.uint8, device="cpu")
    has_begun = False

    def fill(path: str) -> None:
        nonlocal has_begun
        # The pieces that were received are gone, so another folder cannot take over.
        if has_begun:
            raise RuntimeError("the trainer's state cannot be gathered: a temporary folder is full. Set TMPDIR to one with room")
        with open(path, "wb") as file:
            if sys.platform == "linux":
                # Reserve the space now, because a full folder must fail before the first piece is received.
                os.posix_fallocate(file.fileno(), 0, size)
            has_begun = True
            for first in range(0, size, _PIECE_BYTES):
                piece = buffer[: size - first]
                dist.recv(piece, rank, group=group)
                write(piece, file)

    return saved_by(fill)
