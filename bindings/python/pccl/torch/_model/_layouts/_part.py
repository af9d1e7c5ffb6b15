"""Presents one shard of the run's sharding plan as a `Model`, which looks exactly like that of a process that holds this
shard."""

from __future__ import annotations

import copy
from collections.abc import Callable
from typing import Any

import torch

from .... import _pccl
from ..._base._boxes import Box
from .._model import Mirror, Model
from ._cut import Cut
from ._holders import Holders


class PartMirror(Mirror):
    """The region of one tensor that belongs to a shard of the run. Its `memory` is always a copy, and `local` has a shape but no
    data."""

    def __init__(self, whole: Mirror, box: Box, holders: Holders | None) -> None:
        """Describes the region `box` of `whole`. If `holders` is None, the region's memory is never copied from or to a model."""
        vars(self).update(vars(whole))
        self._whole = whole
        self.box = box
        self._holders = holders
        self.local = torch.empty(box.shape, dtype=self.dtype, device="meta")
        self.staged = True
        self.detached = False
        self.dormant = False
        self.is_stale = True
        self.is_resident = False
        self.memory = self._staging()

    def fetch(self, relocate: Callable[[str, _pccl.View], None], by_ranges: bool = False) -> None:
        if self.kind == "trained" and self.dtype != self._whole.dtype:
            self.dtype = self._whole.dtype
            self.is_resident = True
            self.release(relocate)
        self.is_stale = True
        if self.kind == "trained" and not by_ranges:
            self.update()

    def update(self) -> None:
        if self.is_stale and self._holders:
            self._holders.copy([(self.name, self.box, self.memory)], writes=False)
        self.is_stale = False
        self.is_resident = True

    def put(self) -> None:
        if not self.is_stale and self._holders:
            self._holders.copy([(self.name, self.box, self.memory)], writes=True)

    def content(self) -> str:
        self.update()
        content = Mirror(self.name, self.kind, self.memory).content()
        self.release(lambda *_: None)
        return content


def model_with(model: Model, boxes: dict[str, Box], holders: Holders | None, by_ranges: bool) -> Model:
    part = copy.copy(model)
    part.by_ranges = by_ranges
    part.trained = []
    part.thawing = {}
    part._all = {name: PartMirror(one, boxes[name], holders) for name, one in model._all.items()}
    part.outside = [PartMirror(one, boxes[one.name], holders) for one in model.outside]
    part._nothing = Mirror("nothing", "trained", torch.zeros(1, device="cpu"))
    if holders:
        part._contents = {name: f", content {part._all[name].content()}" for name in model._contents}
    part.arrange([name for name in model.names() if name in boxes and boxes[name].size] or ["nothing"])
    return part


def part_of(model: Model, cut: Cut, number: int, holders: Holders, by_ranges: bool) -> Model:
    boxes = {name: cut.box(index, mirror, number) for index, (name, mirror) in enumerate(holders.mirrors.items())}
    return model_with(model, boxes, holders, by_ranges)


def by_name(mirrors: list[Any], dense: torch.Tensor) -> dict[str, torch.Tensor]:
    """Splits a flat float32 buffer of a snapshot into one view for each parameter, and returns the views by name."""
    values = torch.split(dense.view(torch.float32), [one.local.numel() for one in mirrors])
    return {one.name: own.view(one.local.shape) for one, own in zip(mirrors, values, strict=True)}
