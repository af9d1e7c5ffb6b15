"""Gives the C++ trainer the values of tensors whose memory it cannot use directly, without keeping copies of them.

AutoDiLoCo asks for ranges of the trained tensors, which pass through one staging buffer, the slot. Frozen tensors have a copy
only while a peer joins."""

from __future__ import annotations

import weakref
from collections.abc import Callable
from typing import Any

import torch

from ... import _pccl
from ..._enums import Method
from ..._tensors import view
from .._base._boxes import Box, boxes_of_range
from ._model import Mirror, Model
from ._program_state import Hooks

_SLOT_BYTES = 8 << 20
_KEPT_BYTES = 1 << 20
"""Frozen tensors keep their host copies if they have fewer bytes than this in total, so that newcomers need not wait for a
step."""

Piece = tuple[Any, Box, torch.Tensor]
"""One region to copy: the `Mirror` of a model's tensor, the region of its values, and a host tensor of that region's shape."""


def copy_pieces(pieces: list[Piece], to_model: bool) -> None:
    for mirror, box, host in pieces:
        own = box.of(mirror.values)
        # Inference mode is needed because either tensor can be an inference tensor.
        with torch.inference_mode():
            own.copy_(host, non_blocking=own.is_cuda) if to_model else host.copy_(own, non_blocking=own.is_cuda)
    for device in {mirror.values.device for mirror, _, _ in pieces if mirror.values.is_cuda}:
        torch.cuda.current_stream(device).synchronize()


def description_of(model: Model) -> _pccl.Setup:
    count, first_line = model.optional()
    optional = _pccl.OptionalParameters(count=count, first_line=first_line)
    return _pccl.Setup(definition=model.definition(), optional_parameters=optional)


def open_library(model: Model, communicator: Any, method: Method, settings: dict[str, Any]) -> _pccl.Trainer:
    """Makes the C++ trainer for this model, and registers the model's tensors with it."""
    model.fetch(lambda *_: None)
    for mirror in model.trained:
        mirror.update()
    named = [(mirror.key, mirror.library_view()) for mirror in model.trained]
    library = _pccl.Trainer(communicator, method, named, settings | {"frozen": model.frozen_entries()})
    library.explain_closing("It is not in the run, because it or its communicator was closed. Make a new trainer")
    library.set_up(description_of(model))
    library.queue_on(0, None)  # The staging buffer comes from PyTorch, later.
    # The last element says whether the tensor may differ between members. Buffers may, and frozen parameters may not.
    library.share([(mirror.key, mirror.library_view(), mirror.kind == "buffer") for mirror in model.given])
    return library


class Copies:
    """Copies values between the model and the C++ trainer on demand, for the tensors whose memory the trainer cannot use."""

    def __init__(self, model: Model, hooks: Hooks, copy: Callable[[list[Piece], bool], None] = copy_pieces) -> None:
        self._model = model
        self._copy = copy
        self._slot = torch.empty(0, device="cpu")
        # The hook holds a weak reference, because Python's garbage collector cannot see references that the C++ trainer holds.
        me = weakref.proxy(self)
        self._hook = hooks.of(lambda runs, to_model: me._move(runs, to_model))
        self._library: Any = None
        self._moved: dict[str, Mirror] = {}
        self._frozen: list[Mirror] = []

    def fetch(self, library: Any) -> None:
        """Makes the model's present values available to the C++ trainer `library`. Call it before a call that can use the
        tensors."""
        model = self._model
        model.fetch(library.relocate)
        frozen = [mirror for mirror in model.given if mirror.staged and mirror.kind == "frozen"]
        if sum(mirror.memory.nbytes for mirror in frozen) >= _KEPT_BYTES:
            self._frozen = frozen
        elif self._frozen:
            self._frozen = []
            library.offer_tensors(True)
        moved = {mirror.key: mirror for mirror in model.trained if mirror.is_stale}
        for mirror in moved.values():
            mirror.release(library.relocate)
        if moved.keys() != (self._moved.keys() if library is self._library else set()):
            if not len(self._slot):
                self._slot = torch.empty(_SLOT_BYTES, dtype=torch.uint8, device="cpu", pin_memory=model.trained[0].tensor.is_cuda)
            library.move_by_ranges(list(moved), view(self._slot, "slot", writable=True), self._hook)
        self._library = library
        self._moved = moved

    def _move(self, runs: list[tuple[str, int, int, int]], to_model: bool) -> None:
        pieces = []
        for name, first, count, at in runs:
            mirror = self._moved[name]
            for box in boxes_of_range(mirror.local.shape, first, count):
                size = box.size * mirror.dtype.itemsize
                pieces.append((mirror, box, self._slot[at : at + size].view(mirror.dtype).view(box.shape)))
                at += size
        self._copy(pieces, to_model)

    def tend_frozen(self) -> None:
        """Makes host copies of the frozen tensors while a newcomer wants them, and frees the copies otherwise.

        Call it after each call of the C++ trainer."""
        if not self._frozen or self._library.closed:
            return
        frozen = [mirror for mirror in self._frozen if mirror.kind == "frozen"]
        is_filled = all(mirror.is_resident for mirror in frozen)
        if not self._library.offer_tensors(is_filled):
            if is_filled:
                self._library.offer_tensors(False)
            for mirror in frozen:
                mirror.release(self._library.relocate)
        elif not is_filled:
            self._model.update_frozen()
            self._library.offer_tensors(True)
