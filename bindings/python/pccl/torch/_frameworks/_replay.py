"""Finds the callbacks that act "every N steps", and calls them for the steps that this peer has skipped.

A callback asks for that with its attribute `pccl_replay`. Programs written for PCCL 2.3.0 and 2.4.0 lack the attribute, so the
rest of this module guesses it from the bytecode of their hooks."""

from __future__ import annotations

import contextlib
import dis
import functools
import inspect
import itertools
import warnings
from collections.abc import Callable, Iterator
from types import CodeType
from typing import Any, NamedTuple

_FRAMEWORKS = ("transformers.", "lightning.", "pytorch_lightning.")
_OPENING_HOOKS = {"on_step_end": "on_step_begin", "on_train_batch_end": "on_train_batch_start"}
_WRITES = {"STORE_ATTR", "STORE_SUBSCR", "STORE_GLOBAL", "STORE_DEREF", "append", "extend", "pop", "update"}


class Skipped(NamedTuple):
    """A jump in the step count: the framework's loop has counted to `own_step`, and must continue from the run's `run_step`."""

    own_step: int
    run_step: int

    @property
    def steps(self) -> int:
        """The number of skipped steps. It is negative if the run has gone back, for example to a checkpoint."""
        return self.run_step - self.own_step


class Skips:
    """Detects the steps that this peer skips, by comparing the run's step with the one after the previous call."""

    def __init__(self, step: int) -> None:
        self._step = step

    def take(self, run_step: int, own_steps: int = 1) -> Skipped:
        """Returns the jump since the last call, given that the framework's loop has made `own_steps` itself.

        Call it after each step of that loop, whatever the training method."""
        skipped = Skipped(self._step + own_steps, run_step)
        self._step = run_step
        return skipped


def _is_modulo(instruction: dis.Instruction) -> bool:
    return instruction.opname == "BINARY_MODULO" or instruction.argrepr == "%"


def _line_of(instruction: Any) -> int:
    return instruction.positions.lineno or 0


@functools.lru_cache(256)
def _words(kind: type, hook: Any) -> set[str]:
    words: set[str] = set()
    seen = set()
    functions = [hook]
    while functions:
        function = inspect.unwrap(functions.pop())
        if function in seen or not inspect.isfunction(function):
            continue
        seen.add(function)
        codes = [function.__code__]
        for code in codes:
            codes += [one for one in code.co_consts if isinstance(one, CodeType)]
            words.update(code.co_names)
            words.update("%" for one in dis.get_instructions(code) if _is_modulo(one))
            scopes = function.__globals__, *map(vars, kind.__mro__)
            functions += [one for scope in scopes for name in code.co_names if inspect.isfunction(one := scope.get(name))]
    return words


def _function_of(owner: Any, hook: str) -> Any:
    method = getattr(owner, hook, None)
    return getattr(method, "__func__", method)


def words_of(owner: Any, hook: str) -> set[str]:
    """Returns the names used in the method `hook` of `owner`, and in the methods and functions that it refers to.

    The set also has "%" if any of them uses that operator."""
    return _words(type(owner), _function_of(owner, hook))  # type: ignore[arg-type]


def _outside_test(hook: Any) -> list[dis.Instruction]:
    """Returns the instructions of a hook that run whatever the result of its `step % N` test is.

    They are those before the first `%`, and those after all branches unless a branch returns."""
    code = list(dis.get_instructions(inspect.unwrap(hook)))
    if (test := next(filter(_is_modulo, code), None)) is None:
        return []
    # Python moves the exception handlers behind the rest, where their jumps would hide the end of the branches.
    starts = (number for number, one in enumerate(code) if one.opname == "PUSH_EXC_INFO" and one.offset > test.offset)
    first_handler = next(starts, len(code))
    code, handlers = code[:first_handler], code[first_handler:]
    joined = max((one.argval for one in code if "JUMP" in one.opname), default=0)
    returns = any(one.opname.startswith("RETURN") and one.offset < joined for one in code)
    tail = [one for one in code if 0 < joined <= one.offset and not returns]
    outside = [one for one in handlers if _line_of(one) < _line_of(test) or (tail and _line_of(one) > _line_of(tail[0]))]
    return [*itertools.takewhile(lambda one: one is not test, code), *tail, *outside]


def _is_of_program(hook: Any) -> bool:
    return hook is not None and not (getattr(hook, "__module__", None) or "").startswith(_FRAMEWORKS)


@functools.lru_cache(256)
def _works_on_each_batch(name: str, hook: Any) -> bool:
    """Returns whether a hook changes some state outside its `step % N` test, and warns if so.

    Such a hook works on every batch, so it is not called for skipped steps."""
    if works := any(_WRITES & {one.opname, str(one.argval)} for one in _outside_test(hook)):
        warnings.warn(
            f"{name} can miss a multiple of global_step: it gets each batch once, and this peer skips steps. "
            "Give it the attribute pccl_replay: True to get the skipped steps too, or False",
            stacklevel=2,
        )
    return works


def counts_steps(callback: Any, hook: str) -> bool:
    """Returns whether this hook of `callback` acts every N steps, and so must be called for skipped steps too.

    Any other hook works on the batch, and must see each batch exactly once."""
    if hasattr(callback, "pccl_replay"):
        return bool(callback.pccl_replay)
    if not words_of(callback, hook) >= {"global_step", "%"}:
        return False
    own = _function_of(callback, hook)
    return not _is_of_program(own) or not _works_on_each_batch(type(callback).__name__, own)


def is_paired(callback: Any, hook: str) -> bool:
    """Returns whether each call of the step-end `hook` can need a call of the matching step-begin hook before it.

    This applies only to a callback for which `counts_steps` is true."""
    hooks = _function_of(callback, hook), _function_of(callback, _OPENING_HOOKS[hook])
    return not hasattr(callback, "pccl_replay") and all(map(_is_of_program, hooks))


@contextlib.contextmanager
def _keeping_numbers(callback: Any) -> Iterator[None]:
    """Restores the callback's int and float attributes after the block.

    A skipped step has no batch and takes no time, so its step-begin hook must not change a count or a start time."""
    attributes = getattr(callback, "__dict__", {})
    numbers = {name: value for name, value in attributes.items() if type(value) in (int, float)}
    yield
    attributes.update(numbers)


def replay_steps(
    callbacks: list[Any], own: Any, hook: str, own_step: int, run_step: int, call: Callable[[Any, str, int], None]
) -> None:
    """Calls `call(callback, hook, global_step)` on the callbacks for each step that this peer has skipped.

    `own` is PCCL's callback. The framework itself calls the callbacks before `own` with `own_step`, and those after it with
    `run_step`, so these calls are left out. A callback's step-begin and step-end hooks keep alternating."""
    place = next((number for number, one in enumerate(callbacks) if one is own), len(callbacks))

    def open_step(callback: Any, steps_before: int) -> None:
        if is_paired(callback, hook):
            with _keeping_numbers(callback):
                call(callback, _OPENING_HOOKS[hook], steps_before)

    for step in range(own_step, run_step + 1):
        for earlier in callbacks[:place] if step > own_step else ():
            open_step(earlier, step - 1)
            call(earlier, hook, step)
        for later in callbacks[place + 1 :] if step < run_step else ():
            call(later, hook, step)
            open_step(later, step)
