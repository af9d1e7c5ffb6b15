"""Moves a model's tensors to the C++ trainer before its calls, and back after them. `_role` decides which calls are made."""

from __future__ import annotations

import enum
from collections.abc import Callable
from typing import Any

import torch

from ..._tensors import view
from .._model._copies import Copies
from .._model._model import Model, local_part
from .._model._places import Places
from .._model._program_state import Hooks
from ._context import Context
from ._record import Phase
from ._status import TrainerStatus

Call = Callable[[], tuple[Any, ...]]
"""A function that makes one call of the C++ trainer, and returns the fields of the trainer's status."""


class Access(enum.Enum):
    """The preparation of the model's tensors that a call of the C++ trainer needs."""

    NONE = enum.auto()
    """The call does not use the tensors."""
    IN_PLACE = enum.auto()
    """The C++ trainer works on the tensors' own memory, so nothing is copied."""
    COPIES = enum.auto()
    """The tensors that the C++ trainer cannot use directly are copied before the call, and back after it."""
    SEARCH = enum.auto()
    """The tensors are first looked up in the model by name, in case one was replaced, and then copied as with COPIES."""


class Tensors:
    """Gives the model's values to the C++ trainer before a call, and writes the results back to the model after it."""

    def __init__(self, model: Model, context: Context, hooks: Hooks, library: Callable[[], Any]) -> None:
        """Takes `library` as a function that returns the present C++ trainer, because a join can replace it during a call."""
        self._model = model
        self._context = context
        self._hooks = hooks
        self.library = library
        self._copies = Copies(model, hooks)
        self.places = Places(model)
        self._asked: set[str] = set()
        """The names of the unfrozen parameters that the C++ trainer has already been asked to add to the averages."""
        self.written: list[tuple[str, int, int]] | None = None
        """The ranges (tensor name, first element, count) that the last call has changed, or None if it can have changed any."""
        self.is_in_call = False
        """Whether a call of the C++ trainer that uses the tensors is in progress. A signal handler can save during such a
        call."""

    def forget_requests(self) -> None:
        """Forgets which unfrozen parameters were announced, because a new C++ trainer knows of none of them."""
        self._asked = set()

    def leave_to_parts(self) -> None:
        """Stops copying whole tensors, because a `Recut` has replaced the C++ trainer, and its shards copy the regions they
        need."""
        self._model.by_ranges = True
        self._copies = Copies(self._model, self._hooks)
        self.fetch_without_copies()

    def fetch_without_copies(self) -> None:
        """Notes where the tensors are now and frees their stale copies, in a process that gives them to no C++ trainer."""
        self._model.fetch(lambda *_: None)
        for mirror in self._model.trained + self._model.given:
            if mirror.is_stale:
                mirror.release(lambda *_: None)

    def fetch(self, look: bool) -> None:
        """Gives the C++ trainer the tensors' present values, and asks it to average the parameters that the program has unfrozen.

        With `look`, the tensors are first looked up in the model by name."""
        model = self._model
        library = self.library()
        self.places.forget()
        if look:
            model.refresh()
        self.fetch_without_copies() if self._model.is_recut else self._copies.fetch(library)
        if (new := model.thawing.keys() - self._asked) and library.phase() == Phase.TRAINING:
            with self._hooks:
                library.thaw([place for place, mirror in enumerate(model.catalogue) if mirror.name in new])
            self._asked |= new
            self.take_thawed()

    def take_thawed(self) -> bool:
        """Marks as trained the unfrozen parameters that the C++ trainer has begun to average. Returns whether there were any."""
        if names := self.library().take_thawed():
            self._model.arrange(names)
        return bool(names)

    def call(self, call: Call, access: Access) -> TrainerStatus:
        """Makes a call of the C++ trainer, writes its result to the model, and returns the status.

        If `access` needs copies, the caller must call `fetch` first."""
        if access is Access.NONE:
            status = TrainerStatus._of(*call())
            self._copies.tend_frozen()
            return status
        self._context.prepare_writes()
        iterates = self._context.iterates
        iterates.remember()
        # If the call fails, all tensors are written back, because it may have changed any of them.
        received = True
        try:
            self.is_in_call = True
            with self._hooks:
                status = TrainerStatus._of(*call())
            received = status.state_received
        finally:
            self.is_in_call = False
            has_thawed = self.take_thawed()
            if access is not Access.IN_PLACE or has_thawed:
                self.places.forget()
                self._model.put(received)
            iterates.carry()
        self._copies.tend_frozen()
        moves_ranges = self._context.traits.moves_ranges
        written = self.library().take_written() if moves_ranges or self._model.is_recut else None
        is_partial = moves_ranges and not (has_thawed or received or access is Access.SEARCH)
        self.written = written if is_partial else None
        return TrainerStatus._of(*self.library().status()) if has_thawed else status

    def tell_masters(self) -> None:
        """Updates the optimizers' master weights and calls the program's hooks, if the last call can have changed the parameters.

        The shards of an island always do so, because a hook can communicate, and the shards are written at different steps."""
        context = self._context
        if self.written != [] or (context.island and context.island.parts > 1):
            context.masters.tell(keeps_rest=context.traits.applies_on_arrival)

    def outer_parameters(self, copied: dict[str, torch.Tensor]) -> dict[str, torch.Tensor]:
        """Returns float32 copies of the outer parameters in host memory. Those that `copied` lacks are read from the C++
        trainer."""
        model = self._model
        numbers = {name: number for number, name in enumerate(model.names())}
        out = {}
        for mirror in model.catalogue:
            if mirror.name in copied and mirror.name not in model.restored:
                out[mirror.name] = copied[mirror.name].to("cpu", torch.float32, copy=True).contiguous()
            elif mirror.name in numbers and mirror.name not in model.restored:
                tensor = torch.empty(mirror.memory.shape, dtype=torch.float32, device="cpu")
                out[mirror.name] = tensor
                self.library().outer_parameters(numbers[mirror.name], view(tensor, mirror.name, writable=True))
            elif mirror.name in numbers or mirror.name in model.expected or mirror.name in model.thawing:
                out[mirror.name] = local_part(mirror.tensor).to("cpu", torch.float32, copy=True).contiguous()
        return out
