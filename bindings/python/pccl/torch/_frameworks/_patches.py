"""Replaces functions of a framework where it has no hook. Each framework has one table of these patches.

Guarantee: a name that the framework lacks gives an error. An object with patches can be pickled.
"""

from __future__ import annotations

import contextlib
import functools
import operator
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

from .._base import _versions
from .._base._launcher import refusal


class Patch(NamedTuple):
    """Describes one function of a framework that the callback replaces by a wrapper."""

    stage: str
    """The name of the group of patches that are applied together with this one."""
    owner: str
    """The dotted path from the trainer to the object that has the function; it is empty for the trainer itself.

    If `find` is set, this is only a name for messages."""
    name: str
    wrapper: str
    """The name of the replacing function on the handler that `Table.apply` receives.

    It is called with the trainer, the original function, and the arguments of each call."""
    find: Callable[[Any], list[Any]] | None = None
    """An optional function that returns the objects to patch for a trainer, in place of the path in `owner`."""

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
    """The callable that replaces a patched function on one object."""

    wrapper: Callable[..., Any] | None
    """The replacing function, or None once the patch is undone.

    Calls then go straight to the original, which matters if the program has put its own wrapper around this object."""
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
    """The patches that are in place, each with its object and its attribute name, so that they can be undone."""

    def undo(self) -> None:
        while self:
            wrapped, owner, name = self.pop()
            wrapped.undo(owner, name)


def _as_method(wrapper: Callable[..., Any], original: Callable[..., Any]) -> Callable[..., Any]:
    return functools.wraps(original)(lambda self, *arguments, **named: wrapper(self, original, *arguments, **named))


@dataclass(frozen=True)
class Table:
    """All patches of one framework."""

    framework: str
    version: Callable[[], str]
    rows: Sequence[Patch]

    def missing(self, stage: str, trainer: Any) -> list[Patch]:
        rows = (row for row in self.rows if row.stage == stage)
        return [row for row in rows if not all(hasattr(owner, row.name) for owner in row.owners_in(trainer))]

    def apply(self, stage: str, trainer: Any, handler: Any) -> Applied:
        """Applies the patches of `stage` with the functions of `handler`, and returns an object that undoes them.

        On an instance, a patch replaces an earlier one of the same function. A patch of a class stays for the life of the
        process."""
        if missing := self.missing(stage, trainer):
            effect = f"The callback needs that for {stage}"
            raise refusal(RuntimeError(_versions.lacks(self.framework, self.version(), list(map(str, missing)), effect)))
        applied = Applied()
        for row in (row for row in self.rows if row.stage == stage):
            for owner in row.owners_in(trainer):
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
    """Sets an attribute of `thing` to `value` for the duration of the block.

    Use this only for settings: to replace a framework's function, add a `Patch` to its table."""
    had_own = name in vars(thing)
    own = vars(thing).get(name)
    setattr(thing, name, value)
    try:
        yield
    finally:
        setattr(thing, name, own) if had_own else delattr(thing, name)
