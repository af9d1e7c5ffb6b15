"""Finds the callbacks that act "every N steps", so that they get the steps which their peer has skipped."""

from __future__ import annotations

import functools
import inspect
from types import CodeType
from typing import Any


@functools.lru_cache(256)
def _names_step(kind: type, hook: Any) -> bool:
    seen, functions = set(), [hook]
    while functions:
        function = inspect.unwrap(functions.pop())
        if function in seen or not inspect.isfunction(function):
            continue
        seen.add(function)
        codes = [function.__code__]
        for code in codes:
            codes += [one for one in code.co_consts if isinstance(one, CodeType)]
            if "global_step" in code.co_names:
                return True
            scopes = function.__globals__, *map(vars, kind.__mro__)
            functions += [one for scope in scopes for name in code.co_names if inspect.isfunction(one := scope.get(name))]
    return False


def counts_steps(callback: Any, hook: str) -> bool:
    """Whether the hook names `global_step`, itself or in a method or function that it names. Any other hook works on the batch,
    and must see each one once."""
    method = getattr(callback, hook, None)
    return _names_step(type(callback), getattr(method, "__func__", method))  # type: ignore[arg-type]


def missed_steps(callbacks: list[Any], own: Any, own_step: int, run_step: int) -> list[tuple[int, list[Any]]]:
    """The steps that `own` must replay, each with its callbacks. The framework calls the earlier callbacks with `own_step`,
    and the later ones with `run_step`."""
    place = next((number for number, one in enumerate(callbacks) if one is own), len(callbacks))
    earlier, later = callbacks[:place], callbacks[place + 1 :]
    return [(step, earlier * (step > own_step) + later * (step < run_step)) for step in range(own_step, run_step + 1)]
