"""Lets a newcomer train the parameters that the members' programs have unfrozen, although it has missed the step that did so."""

from __future__ import annotations

import torch


class Unfrozen:
    """Watches the parameters that were frozen when the program created its `Participant`."""

    def __init__(self, model: torch.nn.Module | None) -> None:
        self._model = model
        self._at_first = {name for name, one in self._parameters().items() if not one.requires_grad}

    def _parameters(self) -> dict[str, torch.nn.Parameter]:
        return {} if self._model is None else dict(self._model.named_parameters())

    def names(self) -> list[str]:
        return [name for name, one in self._parameters().items() if one.requires_grad and name in self._at_first]

    def unfreeze(self, names: list[str]) -> None:
        parameters = self._parameters()
        for name in parameters.keys() & names:
            parameters[name].requires_grad_(True)
