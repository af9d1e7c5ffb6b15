"""Keeps the final model when a program starts again from the last checkpoint of a finished run.

That checkpoint has the final model, and PCCL's state from before the last average. Loading the state replaces the model, and the
peer makes the last round again, usually without some of the members.
"""

from __future__ import annotations

from typing import Any

import torch

from ._role import Role

_SAMPLE_COUNT = 8


class FinalModel:
    def __init__(self, role: Role) -> None:
        self._role = role
        self._kept: list[tuple[torch.Tensor, torch.Tensor]] = []
        self.is_always_loaded = False
        """A framework loads the model of the same checkpoint. Another program can rely on PCCL's state alone."""

    def __bool__(self) -> bool:
        return bool(self._kept)

    def sample(self) -> torch.Tensor:
        """A few values of each trained tensor, by which `keep` recognizes the model."""
        parts = [mirror.local.flatten()[:_SAMPLE_COUNT].to("cpu", torch.float32) for mirror in self._role.model.trained]
        return torch.cat([torch.empty(0, dtype=torch.float32, device="cpu"), *parts])

    def keep(self, state: dict[str, Any], total_steps: int | None) -> None:
        """Before `state` is loaded: copies the model, if it is the final one of a run that has no steps left."""
        self._kept = []
        if "iterates" not in state or total_steps is None or state["steps"] < total_steps:  # only `finish` adds that key
            return
        if self.is_always_loaded or ("final" in state and torch.equal(state["final"].cpu(), self.sample())):
            tensors = [*(mirror.local for mirror in self._role.model.trained), *self._role.iterates.copies()]
            self._kept = [(one, one.to("cpu", copy=True)) for one in tensors]

    def forget(self) -> None:
        self._kept = []

    def restore(self) -> None:
        for tensor, values in self._kept:
            tensor.copy_(values)
        self.forget()
