"""The facts about a trainer that are fixed when it is made."""

from __future__ import annotations

import functools
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from ... import _pccl
from ..._enums import Method, OuterOptimizer
from .._model._masters import Masters
from .._model._trained import Iterates
from ._traits import Traits


@dataclass(frozen=True)
class Context:
    """The facts about a trainer that are fixed when it is made, such as its method, settings and communicator."""

    method: Method
    traits: Traits
    settings: dict[str, Any]
    """The settings of the training method, under the names that the C++ trainer uses."""
    communicator: _pccl.Communicator | None
    island: Any
    """The `Island` of this process, or None."""
    masters: Masters
    takes_any_cut: bool
    """Whether the trainer can join a run that divides the model into other shards than this machine's processes hold."""
    before_writes: list[Callable[[], None]] = field(default_factory=list)
    """The trainer calls these functions before each call that can write the parameters."""

    def prepare_writes(self) -> None:
        for wait in self.before_writes:
            wait()

    @functools.cached_property
    def is_auto(self) -> bool:
        """Returns whether the outer optimizer is "auto", with which the C++ trainer chooses the outer step itself."""
        return self.settings.get("outer_optimizer") == OuterOptimizer.AUTO

    @functools.cached_property
    def file_suffix(self) -> str:
        """The end of the names of this process's checkpoint files."""
        return "" if self.island is None else f".part{self.island.part}of{self.island.parts}"

    @functools.cached_property
    def iterates(self) -> Iterates:
        is_chosen = self.settings.get("outer_optimizer") not in (OuterOptimizer.AUTO, OuterOptimizer.SGD)
        return Iterates(self.masters.optimizers, warns=is_chosen and self.settings.get("outer_momentum", 0) > 0.5)
