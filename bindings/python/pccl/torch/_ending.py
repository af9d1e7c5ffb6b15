"""Gives the peers that finish at one step the same buffers. Members that continue make no call, so this uses messages."""

from __future__ import annotations

import contextlib
import time
import warnings
from typing import Any

import torch

from .._communicator import Communicator
from .._errors import PCCLError
from ._island import Island

_NOTICE_TAG, _VALUES_TAG = 2**63 - 4, 2**63 - 5
_LOOK_S, _PIECE_S, _PIECE_BYTES = 0.05, 60.0, 4 << 20


def make_equal(entry: Communicator | Island, tensors: list[torch.Tensor], step: int, wait_s: float) -> None:
    """Replaces the tensors by those of the first peer that finishes at `step`. It waits `wait_s` for the members to finish."""
    communicator = entry.communicator if isinstance(entry, Island) else entry
    if communicator is not None and tensors:
        try:
            _take_from_first(communicator, tensors, step, wait_s)
        except (PCCLError, TimeoutError) as error:
            warnings.warn(f"this peer ends with its own buffers, such as batch statistics: {error}", RuntimeWarning, stacklevel=2)
    if isinstance(entry, Island) and entry.replicas > 1:
        values = entry.share_object(_bytes_of(tensors) if entry.replica == 0 else None)
        _write(tensors, values)


def _bytes_of(tensors: list[torch.Tensor]) -> torch.Tensor:
    parts = [one.cpu().contiguous().reshape(-1).view(torch.uint8) for one in tensors]
    return torch.cat(parts) if parts else torch.zeros(0, dtype=torch.uint8, device="cpu")


def _write(tensors: list[torch.Tensor], values: torch.Tensor) -> None:
    sizes = [one.numel() * one.element_size() for one in tensors]
    if sum(sizes) != len(values):
        return
    for tensor, part in zip(tensors, torch.split(values, sizes) if sizes else [], strict=True):
        new = part.clone().view(tensor.dtype).reshape(tensor.shape)
        if not torch.equal(new, tensor.cpu()):
            with torch.inference_mode(tensor.is_inference()):
                tensor.copy_(new)


def _take_from_first(communicator: Communicator, tensors: list[torch.Tensor], step: int, wait_s: float) -> None:
    own, members = communicator.peer_id(), communicator.members()
    if len(members) == 1:
        return
    values = _bytes_of(tensors)
    word, posts = f"{step} {len(values)}".encode(), []
    for other in members:
        with contextlib.suppress(PCCLError):  # it has left already
            posts += [communicator.post(other, word, tag=_NOTICE_TAG, timeout=wait_s)] if other != own else []
    words: dict[Any, bytes] = {own: word}
    end = time.monotonic() + wait_s
    while time.monotonic() < end and not words.keys() >= set(communicator.members()):
        if message := communicator.receive(_NOTICE_TAG, timeout=_LOOK_S):
            words[message.sender] = bytes(message.data)
    while message := communicator.receive(_NOTICE_TAG, timeout=0):  # its sender can have delivered everything, and left
        words[message.sender] = bytes(message.data)
    for post in posts:
        post.wait()
    first, *others = [one for one in members if words.get(one) == word]
    for piece in torch.split(values, _PIECE_BYTES):
        if first == own:
            posts = []
            for other in others:
                with contextlib.suppress(PCCLError):
                    posts.append(communicator.post(other, piece, tag=_VALUES_TAG, timeout=_PIECE_S))
            for post in posts:
                post.wait()
        else:
            piece.copy_(torch.frombuffer(_await_piece(communicator, first, len(piece)), dtype=torch.uint8))
    _write(tensors, values)


def _await_piece(communicator: Communicator, sender: Any, size: int) -> bytearray:
    end = time.monotonic() + _PIECE_S
    while time.monotonic() < end:
        is_member = sender in communicator.members()  # first, because it leaves as soon as it has delivered
        message = communicator.receive(_VALUES_TAG, timeout=_LOOK_S)
        if message and message.sender == sender and len(data := bytearray(message.data)) == size:
            return data
        if not message and not is_member:
            break
    raise TimeoutError("the peer that should send them has not done so")
