"""Feeds the Trainer of Transformers with the batches of shared epochs. The run decides when an epoch ends, and not a count."""

from __future__ import annotations

import sys
from collections.abc import Callable
from typing import Any

from .._loop._epoch_loop import EpochLoop
from . import _transformers_private as private


class _Restart(Exception):
    """The Trainer finds the ends of its steps by a count of batches, which must begin again after a short step."""


class Feed:
    def __init__(self, trainer: Any, epochs: EpochLoop) -> None:
        self._trainer, self._epochs = trainer, epochs
        self._is_cut = False

    def __iter__(self) -> Feed:
        self._is_cut = False
        return self

    def __next__(self) -> Any:
        shared = self._epochs.shared
        if self._is_cut:
            raise _Restart
        if not shared.take():
            self._is_cut = True
            raise StopIteration
        return shared.load()

    def run_epoch(self, run: Callable[..., None], **named: Any) -> None:
        endless = {"steps_in_epoch": sys.maxsize, "num_update_steps_per_epoch": sys.maxsize, "resume_from_checkpoint": None}
        while self._epochs.has_batch():
            try:
                return run(**named | endless | {"train_dataloader": self})
            except _Restart:
                continue
        self._epochs.end_batches()
        private.end_empty_epoch(self._trainer, named)
