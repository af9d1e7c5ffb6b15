"""Replaces methods of a framework's objects for a time, where the framework has no hook."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any


@contextlib.contextmanager
def replaced(thing: Any, name: str, value: Any) -> Iterator[None]:
    own = vars(thing).get(name)
    setattr(thing, name, value)
    try:
        yield
    finally:
        delattr(thing, name) if own is None else setattr(thing, name, own)


def wrap(thing: Any, name: str, wrapper: Callable[..., Any]) -> None:
    """Until `unwrap`, `wrapper` gets the method and the arguments of each call. Unlike `replaced`, this can be pickled."""
    unwrap(thing, name)
    setattr(thing, name, _Wrapped(wrapper, getattr(thing, name)))


def unwrap(thing: Any, name: str) -> None:
    if isinstance(wrapped := vars(thing).get(name), _Wrapped):
        delattr(thing, name)
        if getattr(thing, name, None) != wrapped.method:
            setattr(thing, name, wrapped.method)


@dataclass(frozen=True)
class _Wrapped:
    wrapper: Callable[..., Any]
    method: Callable[..., Any]

    def __call__(self, *arguments: Any, **named: Any) -> Any:
        return self.wrapper(self.method, *arguments, **named)
