"""Finds the ranges in which the tensors of several processes differ, from checksums that each computes where its tensors are.

The checksum of a block is the sum of its words times random weights, modulo 2^64. Words have at most 32 bits, so two different
blocks have the same checksum with a probability of at most 2^-33, and of about 2^-64 if low bits differ.
"""

from __future__ import annotations

import functools

import torch

_BLOCK_WORDS = 1 << 14
# This many blocks are summed at a time, which bounds the temporary memory to 32 MiB.
_SLAB_BLOCKS = 1 << 8


@functools.cache
def _weights(device: torch.device) -> torch.Tensor:
    generator = torch.Generator("cpu").manual_seed(0)
    return torch.randint(-(2**63), 2**63 - 1, (_BLOCK_WORDS,), generator=generator, device="cpu").to(device)


def _words(tensor: torch.Tensor) -> torch.Tensor:
    return tensor.view(-1).view(torch.int16 if tensor.element_size() == 2 else torch.int32)


def checksums(tensor: torch.Tensor) -> torch.Tensor:
    """Returns one int64 checksum for each block of a contiguous floating-point tensor, on the tensor's device."""
    words = _words(tensor)
    weights = _weights(tensor.device)
    whole = len(words) - len(words) % _BLOCK_WORDS
    rows = words[:whole].view(-1, _BLOCK_WORDS)
    slabs = [rows[first : first + _SLAB_BLOCKS] for first in range(0, len(rows), _SLAB_BLOCKS)]
    if whole != len(words):
        slabs.append(words[whole:][None])
    return torch.cat([slab.to(torch.int64).mul_(weights[: slab.shape[1]]).sum(1) for slab in slabs])


def digest(tensor: torch.Tensor) -> int:
    """Returns one checksum of a dense tensor of any type and layout."""
    plain = tensor.detach() if type(tensor.detach()) is torch.Tensor else torch.empty(tensor.shape, device="cpu").copy_(tensor)
    flat = plain.resolve_conj().resolve_neg().contiguous().view(-1)
    sums = checksums(flat.view(torch.uint8).short() if flat.element_size() == 1 else flat).tolist() if len(flat) else []
    return hash(tuple(sums))


def ranges_of(tensor: torch.Tensor, differs: list[bool]) -> list[torch.Tensor]:
    """Returns byte views of the tensor's blocks for which `differs` is true. Adjacent blocks form one view."""
    edges = [i for i, (before, now) in enumerate(zip([False, *differs], [*differs, False], strict=True)) if before != now]
    words = _words(tensor)
    spans = zip(edges[::2], edges[1::2], strict=True)
    return [words[begin * _BLOCK_WORDS : end * _BLOCK_WORDS].view(torch.uint8) for begin, end in spans]
