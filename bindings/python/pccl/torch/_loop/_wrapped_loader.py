"""Passes the batches that the run assigns through a wrapper of a DataLoader, such as those of timm and Lightning Fabric."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from torch.utils.data import DataLoader

from .._base._launcher import of_sharing
from ._data_order import base_loader, length_of

_MOST_LAYERS = 3


def _holders(wrapper: Any, layers: int) -> Iterator[tuple[Any, str]]:
    """Yields each object and attribute name under which `wrapper` holds a DataLoader, searching at most `layers` levels deep."""
    for name, value in getattr(wrapper, "__dict__", {}).items():
        if isinstance(value, DataLoader):
            yield wrapper, name
        elif layers > 1 and hasattr(type(value), "__iter__"):
            yield from _holders(value, layers - 1)


class _StandIn:
    """Temporarily replaces the DataLoader inside a wrapper, and yields the batches in `waiting`.

    Its iteration ends as soon as no batch is waiting, so that a wrapper that reads ahead releases the batch that it holds."""

    def __init__(self, loader: Any, waiting: list[Any]) -> None:
        self._loader = loader
        self._waiting = waiting

    def __getattr__(self, name: str) -> Any:
        return getattr(self._loader, name)

    def __len__(self) -> int:
        return len(self._loader)

    def __iter__(self) -> Iterator[Any]:
        while self._waiting:
            yield self._waiting.pop()


class WrappedLoader:
    """Finds the DataLoader (`inner`) in the program's loader object, and applies that object's processing to single batches."""

    def __init__(self, given: Any) -> None:
        self._given = DataLoader(given, None) if isinstance(given, range) else given  # type: ignore[arg-type]
        self.inner = self._given
        self._waiting: list[Any] = []
        self._batches: Iterator[Any] = iter(())
        is_loader = isinstance(base_loader(self.inner), DataLoader)
        self._places = [] if is_loader else list(_holders(given, _MOST_LAYERS))
        """The objects and attribute names under which the wrapper holds its DataLoader. The list is empty if there is no
        wrapper."""
        if not is_loader:
            if len({id(getattr(*place)) for place in self._places}) != 1:
                raise self._refusal("is no DataLoader, and does not hold exactly one")
            self.inner = getattr(*self._places[0])
            if length_of(given) not in (None, length_of(self.inner)):
                raise self._refusal("has another length than its DataLoader")

    def _refusal(self, why: str) -> ValueError:
        return of_sharing(
            ValueError(
                f"invalid argument: epochs cannot be shared, because the loader, a {type(self._given).__name__}, {why}. "
                "Pass a DataLoader and change its batches in the loop, or pass loader=range(steps), epochs=1 "
                "and draw them yourself"
            )
        )

    def wrap(self, batch: Any) -> Any:
        """Returns `batch` as the program's wrapper would deliver it, for example moved to a GPU or normalized."""
        if not self._places:
            return batch
        self._waiting[:] = [batch]
        nothing = object()
        try:
            for place in self._places:
                setattr(*place, _StandIn(self.inner, self._waiting))
            if (wrapped := next(self._batches, nothing)) is nothing and self._waiting:
                self._batches = iter(self._given)
                wrapped = next(self._batches, nothing)
        finally:
            for place in self._places:
                setattr(*place, self.inner)
        if wrapped is nothing or self._waiting:
            raise self._refusal("does not give one batch for each of its DataLoader")
        return wrapped

    def begin_epoch(self) -> None:
        self._batches = iter(())
