"""Validates the arguments of a `Participant`, and holds them for the components that need them."""

from __future__ import annotations

import math
from dataclasses import dataclass
from numbers import Real
from typing import Any

from ..._arguments import flag, integer, optional_path, shown
from .._base._launcher import of_sharing
from .._model._schedules._step_rates import can_scale
from ._data_order import is_stream, length_of

MOST_BATCHES = 65535
"""The largest number of accumulated batches per step that a run can divide among its machines."""

ENDLESS = 1 << 32
"""The number of batches in an epoch of a loader without a length, unless a pass over its stream ends before."""

UNKNOWN_LENGTH = ENDLESS // 2
"""The number of batches in a run that only a number of passes over a stream ends. That number is added, so that runs with other
numbers have other lengths."""


def length_of_run(steps: int, per_step: int, batches: int | None) -> dict[str, Any]:
    """Returns the arguments of `Participant` for a run of `steps` steps with `per_step` batches each.

    `batches` is the number of batches in an epoch, or None if the loader has no length."""
    if batches is None:
        return {"epochs": steps * per_step / ENDLESS, "_epoch_batches": ENDLESS}
    return {"epochs": steps / max(1, math.ceil(batches / per_step))}


def length_of_passes(passes: float) -> dict[str, Any]:
    """Returns the arguments of `Participant` for a run of so many passes over a stream without a length."""
    if passes != int(passes) or passes >= UNKNOWN_LENGTH // 2:
        raise ValueError(f"invalid argument: epochs is {passes}, and the stream has no length. Pass a whole number, or max_steps")
    return length_of_run(UNKNOWN_LENGTH + int(passes), 1, None) | {"_most_passes": int(passes)}


def _with_epochs(given: dict[str, Any]) -> dict[str, Any]:
    """Returns the arguments of `Participant` with the epochs that its `max_steps` amounts to."""
    for other in ("epochs", "total_steps"):
        if given[other] is not None:
            raise TypeError(f"invalid argument: both max_steps and {other} are given. Pass one of them")
    steps = integer(given["max_steps"], "max_steps", 1, ENDLESS // 2)
    per_step = 1 if given["accumulation"] is None else batches_of(given["accumulation"])
    loaders = listed(given["loader"])
    length = length_of_run(steps, per_step, length_of(loaders[0]) if loaders else None)
    return given | length | {"loader": loaders or range(ENDLESS)}


def listed(things: Any) -> list[Any]:
    return [] if things is None else list(things) if isinstance(things, list | tuple) else [things]


def batches_of(accumulation: Any) -> int:
    """Validates the argument `accumulation` of `Participant`, a number or an Accelerator, and returns its batches per step."""
    if hasattr(accumulation, "sync_gradients"):
        return integer(accumulation.gradient_accumulation_steps, "gradient_accumulation_steps", 1, MOST_BATCHES)
    if not hasattr(type(accumulation), "__index__"):
        raise TypeError(f"invalid argument: accumulation is {shown(accumulation)}. Pass a number of batches, or an Accelerator")
    return integer(accumulation, "accumulation", 1, MOST_BATCHES)


def check_epochs(epochs: Any, total_steps: int | None, loaders: list[Any]) -> None:
    if isinstance(epochs, bool) or not isinstance(epochs, Real):
        raise TypeError(f"invalid argument: epochs is {shown(epochs)}. Pass a number")
    if not 0 < float(epochs) < 2**40:
        raise ValueError(f"invalid argument: epochs is {epochs}. Pass a positive number below 2^40")
    if total_steps is not None:
        raise TypeError("invalid argument: both epochs and total_steps are given. Pass one of them")
    if len(loaders) != 1:
        raise of_sharing(
            TypeError(
                f"invalid argument: epochs needs one DataLoader, and {len(loaders)} were given. "
                + ("Combine their data sets, or share no epochs" if loaders else "Pass loader=, or use total_steps")
            )
        )


def check_scaling(epochs: float | None, optimizers: list[Any]) -> None:
    if epochs is None:
        raise ValueError("invalid argument: scale_lr needs shared epochs. Pass epochs= and loader=, or leave scale_lr out")
    if not optimizers:
        raise TypeError("invalid argument: scale_lr needs the program's optimizer. Pass optimizer=")


@dataclass(frozen=True)
class Options:
    """The validated arguments of a `Participant`, whose docstring describes them."""

    optimizers: list[Any]
    schedulers: list[Any]
    loaders: list[Any]
    epochs: float | None
    epoch_batches: int | None
    """The number of batches in an epoch, if that is not the loader's length."""
    most_passes: int | None
    """The number of passes over a stream without a length after which the run ends."""
    max_steps: int | None
    has_loader: bool
    scale_lr: bool
    accumulation: Any
    stated_batches: int | None
    """The number of batches per optimizer step that the argument `accumulation` specifies, or None if it was not given."""
    divide_accumulation: bool
    """Whether the run may divide the batches of a step among its machines. It is true only if `scale_lr` is true as well."""
    total_steps: int | None
    checkpoint_dir: str | None
    export_each_save: bool | None
    vary_data: bool
    warmup_steps: int
    average_outside: bool
    different_data: bool

    @property
    def scales_rate(self) -> bool:
        """Returns whether the program asks for `scale_lr`, and has an optimizer whose learning rate PCCL can scale."""
        return self.scale_lr and any(map(can_scale, self.optimizers))

    @classmethod
    def checked(cls, given: dict[str, Any], is_of_framework: bool) -> Options:
        """Validates `given`, the arguments of `Participant` by name, and returns them as `Options`.

        `is_of_framework` is true if a callback for Lightning or Transformers creates the participant."""
        has_loader = bool(listed(given["loader"]))
        given = given if given["max_steps"] is None else _with_epochs(given)
        epochs = given["epochs"]
        optimizers = listed(given["optimizer"])
        loaders = listed(given["loader"])
        if flag(given["different_data"], "different_data") and epochs is not None:
            raise ValueError("invalid argument: sites with different_data cannot share epochs or max_steps. Pass total_steps")
        if epochs is not None:
            check_epochs(epochs, given["total_steps"], loaders)
            if given["_epoch_batches"] is None and is_stream(loaders[0]) and length_of(loaders[0]) is None:
                given = given | length_of_passes(epochs)
                epochs = given["epochs"]
        can_scale_rate = epochs is not None and bool(optimizers)
        scale_lr = can_scale_rate if given["scale_lr"] is None else flag(given["scale_lr"], "scale_lr")
        if scale_lr:
            check_scaling(epochs, optimizers)
        stated = None if given["accumulation"] is None else batches_of(given["accumulation"])
        if stated and (epochs is None or is_of_framework):
            raise TypeError("invalid argument: accumulation is for a loop of your own with shared epochs. Leave it out")
        if (directory := optional_path(given["checkpoint_dir"], "checkpoint_dir")) == "":
            raise ValueError("invalid argument: checkpoint_dir is empty. Pass a path or a URL, or None to save nothing")
        if directory and is_of_framework:
            raise TypeError("invalid argument: a callback has no checkpoint_dir. Use the checkpoints of its framework")
        exports = given["export_each_save"]
        return cls(
            optimizers=optimizers,
            schedulers=listed(given["scheduler"]),
            loaders=loaders,
            epochs=epochs,
            epoch_batches=given["_epoch_batches"],
            most_passes=given["_most_passes"],
            max_steps=given["max_steps"],
            has_loader=has_loader,
            scale_lr=scale_lr,
            accumulation=given["accumulation"],
            stated_batches=stated,
            divide_accumulation=flag(given["divide_accumulation"], "divide_accumulation") and scale_lr,
            total_steps=None if given["total_steps"] is None else integer(given["total_steps"], "total_steps"),
            checkpoint_dir=directory,
            export_each_save=None if exports is None else flag(exports, "export_each_save"),
            vary_data=flag(given["vary_data"], "vary_data"),
            warmup_steps=integer(given["warmup_steps"], "warmup_steps"),
            average_outside=flag(given["average_outside"], "average_outside"),
            different_data=given["different_data"],
        )
