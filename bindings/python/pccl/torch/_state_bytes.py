"""A trainer's state as a tensor of bytes in a temporary file, so that the system can reclaim its memory."""

from __future__ import annotations

import functools
import mmap
import os
import tempfile
from typing import IO, Any

import torch
import torch.distributed as dist

_PIECE_BYTES = 4 << 20


def temporary_folder() -> tempfile.TemporaryDirectory[str]:
    """Without TMPDIR it is in /var/tmp, which is on a disk where /tmp often is in memory."""
    on_disk = not os.environ.get("TMPDIR") and os.access("/var/tmp", os.W_OK)
    return tempfile.TemporaryDirectory(prefix="pccl-", dir="/var/tmp" if on_disk else None)


def mapped(file: IO[bytes]) -> torch.Tensor:
    """The content of a file that is open for reading and writing. It stays valid when the file is closed and removed."""
    with torch.device("cpu"):
        return torch.frombuffer(mmap.mmap(file.fileno(), 0), dtype=torch.uint8)


def write(content: torch.Tensor, file: IO[bytes]) -> None:
    for piece in torch.split(content.reshape(-1), _PIECE_BYTES):
        file.write(piece.cpu().contiguous().numpy().data)


@functools.lru_cache(maxsize=1)
def _group_on_hosts(_world: Any) -> Any:
    """The default group can be NCCL, whose buffers are on a GPU."""
    return dist.new_group(backend="gloo")


def gather(state: dict[str, Any]) -> list[dict[str, Any]]:
    """Gives the first process the `Participant` states of all, and the others an empty list. The bytes move in pieces."""
    group, is_first = _group_on_hosts(dist.group.WORLD), dist.get_rank() == 0
    method = dict(state["method"])
    content = method.pop("pccl", None)
    parts: list[Any] = [None] * dist.get_world_size()
    own = (state | {"method": method}, 0 if content is None else content.numel())
    dist.gather_object(own, parts if is_first else None, group=group)
    if not is_first:
        for piece in () if content is None else content.split(_PIECE_BYTES):
            dist.send(piece, 0, group=group)
        return []
    for rank, (other, size) in enumerate(parts):
        if rank and size:
            other["method"]["pccl"] = _receive(rank, size, group)
    return [state] + [other for other, _ in parts[1:]]


def _receive(rank: int, size: int, group: Any) -> torch.Tensor:
    buffer = torch.empty(min(size, _PIECE_BYTES), dtype=torch.uint8, device="cpu")
    with temporary_folder() as folder, open(os.path.join(folder, "state"), "w+b") as file:
        for first in range(0, size, _PIECE_BYTES):
            piece = buffer[: size - first]
            dist.recv(piece, rank, group=group)
            write(piece, file)
        file.flush()
        return mapped(file)
