"""A trainer's state as a tensor of bytes in a temporary file, so that the system can reclaim its memory."""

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
    """The system cannot take back the pages of such a file system. Only Linux tells."""
    with contextlib.suppress(OSError, AttributeError), open("/proc/self/mountinfo", "rb") as mounts:
        device = os.stat(folder).st_dev
        numbers = f"{os.major(device)}:{os.minor(device)}".encode()
        return any(line.split()[2] == numbers and line.partition(b" - ")[2].startswith((b"tmpfs ", b"ramfs ")) for line in mounts)
    return False


def _folders() -> list[str]:
    """Those on a disk come first. /var/tmp is on a disk, where /tmp often is in memory."""
    chosen = [os.environ.get(name) for name in ("TMPDIR", "TEMP", "TMP")]
    folders = [chosen[0], "/var/tmp", tempfile.tempdir, *chosen[1:], "/tmp", os.curdir, "/dev/shm"]
    return sorted((folder for folder in dict.fromkeys(folders) if folder), key=_is_in_memory)


def folders_on_disk(last_resort: str = "") -> list[str]:
    """For a state that does not fit into memory."""
    return [folder for folder in (*_folders(), last_resort) if folder and not _is_in_memory(folder)]


def _without_room(first: OSError | PCCLError, folders: list[str]) -> Exception:
    """A new error. The traceback of `first` would keep the whole state in memory until the next garbage collection."""
    words = f"no temporary file can hold the trainer's state in {', '.join(folders)}: {first}. Set TMPDIR to a folder with room"
    return first._reworded(words) if isinstance(first, PCCLError) else OSError(first.errno, words)


def _filled(fill: Callable[[str], None], suffix: str = "", folders: list[str] | None = None) -> str:
    """The path of a new file in the first folder that has room. `fill` gets a path, and writes that path with `suffix`.

    The file has no folder of its own in the end: NFS and FUSE keep a removed file under a hidden name while it is open."""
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
    """The content of the file that `save` writes, as in `_filled`."""
    path = _filled(save, suffix, folders)
    try:
        with open(path, "r+b") as file, torch.device("cpu"):
            is_mapped = sys.platform != "win32"  # Windows cannot remove a mapped file
            return torch.frombuffer(mmap.mmap(file.fileno(), 0) if is_mapped else bytearray(file.read()), dtype=torch.uint8)
    finally:
        os.remove(path)


def load_with(load: Callable[[str], None], content: torch.Tensor, suffix: str) -> None:
    """The reverse of `saved_by`."""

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
    """The default group can be NCCL, whose buffers are on a GPU."""
    return host_group(timeout=None)


@waiting_for(OTHER_PROCESSES)
def gather(state: dict[str, Any]) -> list[dict[str, Any]]:
    """Gives the first process the `Participant` states of all, and the others an empty list. The bytes move in pieces."""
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

    def fill(path: str) -> None:
        with open(path, "wb") as file:
            if sys.platform == "linux":
                os.posix_fallocate(file.fileno(), 0, size)  # a full folder must fail before the first piece is taken
            for first in range(0, size, _PIECE_BYTES):
                piece = buffer[: size - first]
                dist.recv(piece, rank, group=group)
                write(piece, file)

    return saved_by(fill)
