"""Groups the gradients of DistributedDataParallel in the same way at every peer.

DDP reorders its buckets after the first step, so a newcomer has other buckets than the members. A parcel is a list of parameters
that depends only on the order in which the model defines them.
"""

from __future__ import annotations

import itertools
from dataclasses import dataclass
from typing import Any

import torch

from .._base._streams import current_stream

# The parcels have the sizes of DDP's own buckets. The first parcel is small, so that the network is busy early.
_FIRST_BYTES = 1 << 20
_BYTES = 25 << 20


class Bucket:
    """One of DDP's gradient buckets in one backward pass, with the future through which DDP receives the average."""

    def __init__(self, bucket: Any) -> None:
        self.buffer: torch.Tensor = bucket.buffer()
        self.parameters: list[torch.Tensor] = bucket.parameters()
        # A future synchronizes the streams of its consumers only on the devices that it names. An mps device has only one stream,
        # so it is not named.
        has_streams = current_stream(self.buffer) is not None and not self.buffer.is_mps
        devices: list[int | str | torch.device] = [self.buffer.device] if has_streams else []
        self.result: torch.futures.Future[torch.Tensor] = torch.futures.Future(devices=devices)
        self.reduced: Any = None
        """The future of the bucket's average inside the local process group. It is None if that group has only one process."""
        ends = list(itertools.accumulate(gradient.numel() for gradient in bucket.gradients()))
        spans = itertools.pairwise([0, *ends])
        self.places = {id(one): Place(self, *span) for one, span in zip(self.parameters, spans, strict=True)}


@dataclass(frozen=True)
class Place:
    """The range of elements in a DDP bucket that holds the gradient of one parameter."""

    bucket: Bucket
    begin: int
    end: int


def parcels_of(parameters: list[torch.Tensor]) -> list[list[torch.Tensor]]:
    """Divides the parameters into parcels, each of one dtype and device and about as large as a DDP bucket.

    `parameters` must be in the order of their definition. The parcels begin with the last ones, because gradients arrive in about
    the reverse order."""
    full: list[list[torch.Tensor]] = []
    filling: dict[Any, tuple[list[torch.Tensor], int]] = {}
    for parameter in reversed(parameters):
        kind = parameter.dtype, parameter.device
        parcel, size = filling.pop(kind, ([], 0))
        parcel.append(parameter)
        size += parameter.numel() * parameter.element_size()
        if size >= (_BYTES if full else _FIRST_BYTES):
            full.append(parcel)
        else:
            filling[kind] = parcel, size
    return full + [parcel for parcel, _ in filling.values()]


class Packed:
    """The gradients of one parcel (a group of parameters) as one flat tensor.

    The tensor is a view of a DDP bucket if the gradients are adjacent there, and otherwise a copy."""

    def __init__(self, places: list[Place]) -> None:
        runs = places[:1]
        for place in places[1:]:
            if place.bucket is runs[-1].bucket and place.begin == runs[-1].end:
                runs[-1] = Place(place.bucket, runs[-1].begin, place.end)
            else:
                runs.append(place)
        self._parts = [run.bucket.buffer[run.begin : run.end] for run in runs]
        self.tensor = self._parts[0] if len(runs) == 1 else torch.cat(self._parts)

    def unpack(self) -> None:
        """Writes the values back to the buckets, if the tensor is a copy."""
        if len(self._parts) > 1:
            pieces = self.tensor.split([len(part) for part in self._parts])  # type: ignore[no-untyped-call]
            for part, values in zip(self._parts, pieces, strict=True):
                part.copy_(values)
