"""Converts snapshots of a trainer's state between this machine's shards and the run's. See src/train/checkpoint/snapshot.h."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import torch

from .... import _pccl
from ...._tensors import view
from .._model import Model
from ._holders import Holders
from ._part import PartMirror, by_name

Allocator = Callable[[str, int, bool], "torch.Tensor | None"]
"""A function that returns a byte buffer for one part of a snapshot, or None to skip that part. Its arguments are the part's name,
its size in bytes, and whether it is dense, which means that it has one float for each parameter element."""


def for_library(room: Allocator) -> Callable[[str, int, bool], _pccl.View | None]:
    """Wraps an allocator so that it returns the memory views that the C++ trainer takes, instead of tensors."""

    def viewed(name: str, size: int, is_dense: bool) -> _pccl.View | None:
        memory = room(name, size, is_dense)
        return view(memory, name, writable=True) if memory is not None and size else None

    return viewed


class State:
    """A snapshot of the C++ trainer's state in host tensors, as named parts."""

    def __init__(self, wants: Callable[[str], bool] = lambda _: True, allocate: Callable[[str, int], Any] | None = None) -> None:
        self.wants = wants
        self._allocate = allocate or (lambda _, size: torch.zeros(size, dtype=torch.uint8, device="cpu"))
        self.dense: dict[str, Any] = {}
        """The parts with one float for each parameter element, by name. The value is None for a part that `wants` has refused."""
        self.opaque: dict[str, torch.Tensor] = {}
        """The parts whose bytes only the C++ trainer interprets, by name."""

    def room(self, name: str, size: int, is_dense: bool) -> torch.Tensor | None:
        """Allocates, records and returns the buffer for one part of the snapshot. A dense part has one float for each
        parameter, so it is large. It is skipped, with the result None, if the function `wants` refuses its name."""
        memory = self._allocate(f"outer.{name}", size) if self.wants(name) or not is_dense else None
        (self.dense if is_dense else self.opaque)[name] = memory  # type: ignore[assignment]
        return memory

    def load_into(self, library: _pccl.Trainer, is_resharded: bool = True) -> None:
        """Loads this snapshot into a C++ trainer. A dense part can be a list with the bytes of each parameter, where None means
        zeros."""

        def viewed(name: str, part: Any) -> list[_pccl.View | None]:
            pieces = part if isinstance(part, list) else [part]
            return [None if one is None else view(one, name, writable=False) for one in pieces]

        opaque = {name: view(one, name, writable=False) for name, one in self.opaque.items()}
        library.load_snapshot({name: viewed(name, part) for name, part in self.dense.items()}, opaque, is_resharded)


def dense_bytes(model: Model) -> int:
    return 4 * sum(one.local.numel() for one in model.trained)


def _copy(holders: Holders, part: Model, name: str, dense: torch.Tensor, writes: bool) -> None:
    for mirror, values in zip(part.trained, by_name(part.trained, dense).values(), strict=True):
        if isinstance(mirror, PartMirror):
            holders.copy([(mirror.name, mirror.box, values)], writes, name)


def gather(holders: Holders, model: Model, state: State, parts: list[Model], load: Callable[[int, State], None]) -> None:
    """Converts the processes' own snapshots into one snapshot for each shard of the run. All processes must call it.

    The first process calls `load` with the number and the snapshot of each shard."""

    def work() -> None:
        for number, part in enumerate(parts):
            own = State()
            own.opaque = state.opaque
            for name in [*state.dense, *(["left"] if "unsent" in state.opaque and "left" not in state.dense else [])]:
                own.room(name, dense_bytes(part), True)
                _copy(holders, part, name, own.dense[name], writes=False)
            load(number, own)

    holders.stores = {name: by_name(model.trained, dense) for name, dense in state.dense.items()}
    # Only some processes may have the buffer "left". In the others, it equals the outer parameters.
    holders.stores.setdefault("left", holders.stores["parameters"])
    try:
        holders.together("load", work)
    finally:
        holders.stores = {}


def scatter(holders: Holders, model: Model, room: Allocator, parts: list[Model], take: Callable[[], list[State]]) -> None:
    """Converts the snapshots of the run's shards, which `take` returns, into each process's own snapshot. This reverses `gather`.

    An error of the allocator `room` is raised only at the end, so that all processes still make the same collective calls."""
    failures = []

    def make_room(told: tuple[str, bytes | None]) -> None:
        name, content = told
        try:
            memory = room(name, dense_bytes(model) if content is None else len(content), content is None)
        except Exception as error:
            return failures.append(error)
        if memory is not None and content is None:
            holders.stores[name] = by_name(model.trained, memory.zero_() if model.trained == [model._nothing] else memory)
        elif memory is not None and content:
            memory.copy_(torch.frombuffer(bytearray(content), dtype=torch.uint8))

    def work() -> None:
        states = take()
        # The sorted order handles "left" before "parameters" is removed, which a shard without "left" uses in its place.
        for name in sorted({name for state in states for name in state.dense}):
            holders.tell((name, None))
            make_room((name, None))
            for part, state in zip(parts, states, strict=True):
                if (dense := state.dense.pop(name, state.dense["parameters"] if name == "left" else None)) is not None:
                    _copy(holders, part, name, dense, writes=True)
        for name, content in states[0].opaque.items():
            holders.tell(told := (name, bytes(content.tolist())))
            make_room(told)

    try:
        holders.together("save", work, make_room)
    finally:
        holders.stores = {}
    if failures:
        raise failures[0]
