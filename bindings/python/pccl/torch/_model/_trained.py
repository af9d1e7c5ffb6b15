"""Finds the tensors that a program's optimizers train: parameters in and outside the module, and the optimizers' copies of
them."""

from __future__ import annotations

import warnings
from collections import Counter
from typing import Any

import torch

from .._base._launcher import refusal
from ._masters import layers_of, masters_of
from ._model import _AVERAGED, Model, local_part
from ._optimizer_state import parameters_in

_MOST_FROZEN = 1 << 25
"""If the optimizers hold more frozen elements than this, and more than are trained, those are taken for the base model of an
adapter. Such a model is not expected to be trained later."""


def held_by(optimizers: list[Any]) -> list[torch.Tensor]:
    return list({id(one): one for one in parameters_in(optimizers)}.values())


def of_program(model: object, optimizers: list[Any]) -> list[torch.Tensor]:
    """Returns the tensors that the program trains: those of its module, or those of its optimizers if it has no module."""
    parameters = model.parameters() if isinstance(model, torch.nn.Module) else held_by(optimizers)
    return [one for one in parameters if one.requires_grad and not torch.nn.parameter.is_lazy(one)]


def outside(model: torch.nn.Module, optimizers: list[Any]) -> list[tuple[str, torch.Tensor]]:
    """Returns the trained parameters that the optimizers have and the module lacks, each with a generated name.

    The optimizers' master weights (float32 copies of the module's parameters) are not among them."""
    own = {id(one): one for one in model.parameters()}
    held = held_by([one for one in optimizers if masters_of(one) is None])
    stepped = {id(one) for one in held}
    unheld = Counter(one.numel() for key, one in own.items() if one.requires_grad and key not in stepped)
    others = [one for one in held if id(one) not in own and one.requires_grad]
    if unheld and (not stepped & own.keys() or unheld == Counter(one.numel() for one in others)):
        return []
    if any(one.dtype not in _AVERAGED for one in others):
        cause = "the optimizer has parameters outside the module that cannot be averaged, because they lack 16 or 32 bits"
        raise refusal(TypeError(f"invalid argument: {cause}. Convert them, or pass average_outside=False"))
    return [(f"optimizer parameter {number}", one) for number, one in enumerate(others)]


def expected(model: torch.nn.Module, optimizers: list[Any], every: bool) -> list[torch.Tensor]:
    """Returns the frozen parameters that the program may train later: those that an optimizer holds, or all if `every` is
    true."""
    held = {id(one) for one in held_by(optimizers)}
    candidates = [one for one in model.parameters() if every or id(one) in held]
    frozen = [one for one in candidates if not one.requires_grad and one.dtype in _AVERAGED]
    most = max(_MOST_FROZEN, sum(one.numel() for one in model.parameters() if one.requires_grad))
    return list(frozen) if every or sum(one.numel() for one in frozen) <= most else []


def has_own_outside(model: Model) -> bool:
    """Returns whether the optimizers train a parameter outside the module that the run does not average."""
    return any(one.local.numel() and one not in model.trained for one in model.outside)


class Iterates:
    """Moves the iterates of schedule-free optimizers along when an average changes the parameters.

    Such an optimizer steps its own copy `z` of each parameter, which must move as far as the parameter does."""

    def __init__(self, optimizers: list[Any], warns: bool) -> None:
        self._warns = warns
        # The list is not copied, because the caller can add optimizers to it later.
        self._optimizers = optimizers
        self._before: list[tuple[torch.Tensor, torch.Tensor, torch.Tensor]] = []

    def _pairs(self) -> list[tuple[torch.Tensor, torch.Tensor]]:
        layers = [list(layers_of(optimizer))[-1] for optimizer in self._optimizers]
        free = {id(one): one for one in layers if hasattr(one, "train") and hasattr(one, "eval") and hasattr(one, "state")}
        states = [(one, optimizer.state.get(one, {})) for optimizer in free.values() for one in held_by([optimizer])]
        return [(local_part(one), local_part(state["z"])) for one, state in states if torch.is_tensor(state.get("z"))]

    def copies(self) -> list[torch.Tensor]:
        return [z for _, z in self._pairs()]

    def remember(self) -> None:
        self._before = [(parameter, parameter.clone(), z) for parameter, z in self._pairs()]
        if self._before and self._warns:
            self._warns = False
            warnings.warn(
                "a schedule-free optimizer has a momentum of its own, and a large outer momentum on the averages can make it "
                'diverge. Set outer_optimizer="auto"',
                RuntimeWarning,
                stacklevel=5,
            )

    def carry(self) -> None:
        """Moves each `z` as far as its parameter has moved since `remember`."""
        before = self._before
        self._before = []
        for parameter, old, z in before:
            moved = z + (parameter - old).to(z.dtype)
            z.copy_(torch.where(moved.isfinite(), moved, parameter.to(z.dtype)))
