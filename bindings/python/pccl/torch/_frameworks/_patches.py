"""Replaces functions of a framework where it has no hook. Each framework has one table of these patches.

Guarantee: a name that the framework lacks gives an error or a warning. An object with patches can be pickled.
"""

from __future__ import annotations

import contextlib
import functools
import operator
import warnings
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

from .._base import _versions


class Patch(NamedTuple):
    stage: str
    """The patches of a stage are applied together."""
    owner: str
    """The attributes that lead there from the trainer, or a name for the results of `find`."""
    name: str
    wrapper: str
    """A function of the handler. It gets the trainer, the original function, and the arguments of each call."""
    is_required: bool = False
    find: Callable[[Any], list[Any]] | None = None

    def __str__(self) -> str:
        return ".".join(filter(None, ["" if self.find else "Trainer", self.owner, self.name]))

    def owners_in(self, trainer: Any) -> list[Any]:
        if self.find:
            return self.find(trainer)
        try:
            return [operator.attrgetter(self.owner)(trainer) if self.owner else trainer]
        except AttributeError:
            return [None]


@dataclass(eq=False)
class _Wrapped:
    wrapper: Callable[..., Any] | None
    """None after the undoing, if the program has wrapped this function in turn."""
    original: Callable[..., Any]

    def __call__(self, *arguments: Any, **named: Any) -> Any:
        return self.wrapper(self.original, *arguments, **named) if self.wrapper else self.original(*arguments, **named)

    def undo(self, owner: Any, name: str) -> None:
        self.wrapper = None
        if vars(owner).get(name) is self:
            delattr(owner, name)
            if getattr(owner, name, None) != self.original:
                setattr(owner, name, self.original)


class Applied(list[tuple[_Wrapped, Any, str]]):
    def undo(self) -> None:
        while self:
            wrapped, owner, name = self.pop()
            wrapped.undo(owner, name)


def _as_method(wrapper: Callable[..., Any], original: Callable[..., Any]) -> Callable[..., Any]:
    return functools.wraps(original)(lambda self, *arguments, **named: wrapper(self, original, *arguments, **named))


@dataclass(frozen=True)
class Table:
    framework: str
    version: Callable[[], str]
    rows: Sequence[Patch]

    def missing(self, stage: str, trainer: Any) -> list[Patch]:
        rows = (row for row in self.rows if row.stage == stage)
        return [row for row in rows if not all(hasattr(owner, row.name) for owner in row.owners_in(trainer))]

    def apply(self, stage: str, trainer: Any, handler: Any) -> Applied:
        """Replaces an earlier patch of the same function. Those of a class stay for the life of the process."""
        if missing := self.missing(stage, trainer):
            is_fatal = any(row.is_required for row in missing)
            effect = f"The callback needs that for {stage}" if is_fatal else f"The callback's {stage} may be wrong"
            words = _versions.lacks(self.framework, self.version(), list(map(str, missing)), effect)
            if is_fatal:
                raise RuntimeError(words)
            warnings.warn(words, RuntimeWarning, stacklevel=3)
        applied = Applied()
        for row in (row for row in self.rows if row.stage == stage):
            for owner in (one for one in row.owners_in(trainer) if hasattr(one, row.name)):
                wrapper = getattr(handler, row.wrapper)
                if isinstance(owner, type):
                    setattr(owner, row.name, _as_method(wrapper, getattr(owner, row.name)))
                    continue
                if isinstance(earlier := vars(owner).get(row.name), _Wrapped):
                    earlier.undo(owner, row.name)
                setattr(owner, row.name, wrapped := _Wrapped(functools.partial(wrapper, trainer), getattr(owner, row.name)))
                applied.append((wrapped, owner, row.name))
        return applied


@contextlib.contextmanager
def replaced(thing: Any, name: str, value: Any) -> Iterator[None]:
    """For a setting. A function needs a row in a table."""
    had_own = name in vars(thing)
    own = vars(thing).get(name)
    setattr(thing, name, value)
    try:
        yield
    finally:
        setattr(thing, name, own) if had_own else delattr(thing, name)
