"""Finds the callbacks that act "every N steps", so that they get the steps which their peer has skipped."""

from __future__ import annotations

import dis
import functools
import inspect
from types import CodeType
from typing import Any


@functools.lru_cache(256)
def _words(kind: type, hook: Any) -> set[str]:
    words: set[str] = set()
    seen, functions = set(), [hook]
    while functions:
        function = inspect.unwrap(functions.pop())
        if function in seen or not inspect.isfunction(function):
            continue
        seen.add(function)
        codes = [function.__code__]
        for code in codes:
            codes += [one for one in code.co_consts if isinstance(one, CodeType)]
            words.update(code.co_names)
            words.update("%" for one in dis.get_instructions(code) if one.opname == "BINARY_MODULO" or one.argrepr == "%")
            scopes = function.__globals__, *map(vars, kind.__mro__)
            functions += [one for scope in scopes for name in code.co_names if inspect.isfunction(one := scope.get(name))]
    return words


def words_of(owner: Any, hook: str) -> set[str]:
    """The names in a hook and in the methods and functions that it names, and "%" if they use that operator."""
    method = getattr(owner, hook, None)
    return _words(type(owner), getattr(method, "__func__", method))  # type: ignore[arg-type]


def counts_steps(callback: Any, hook: str) -> bool:
    """Any other hook works on the batch, and must see each one once."""
    return words_of(callback, hook) >= {"global_step", "%"}


def missed_steps(callbacks: list[Any], own: Any, own_step: int, run_step: int) -> list[tuple[int, list[Any]]]:
    """The steps that `own` must replay, each with its callbacks. The framework calls the earlier callbacks with `own_step`,
    and the later ones with `run_step`."""
    place = next((number for number, one in enumerate(callbacks) if one is own), len(callbacks))
    earlier, later = callbacks[:place], callbacks[place + 1 :]
    return [(step, earlier * (step > own_step) + later * (step < run_step)) for step in range(own_step, run_step + 1)]
