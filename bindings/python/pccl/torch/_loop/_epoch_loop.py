"""Connects a `Participant` to its shared epochs: the join, the waits for batches, and the loops of the program."""

from __future__ import annotations

import enum
import json
from collections.abc import Iterator
from typing import Any

from .._state._program_state import Scope
from ._shared_epochs import SharedEpochs


class _Owner(enum.Enum):
    """Who moves to the next epoch."""

    BATCHES = enum.auto()
    EPOCHS = enum.auto()


class EpochLoop:
    def __init__(self, peer: Any, shared: SharedEpochs) -> None:
        self._peer, self.shared = peer, shared
        self._owner = _Owner.BATCHES
        self._saved: dict[str, Any] | None = None
        peer.total_steps = shared.total_steps
        peer._role.program.add("run's epochs", Scope.RUN, lambda: peer._epochs._describe(peer._loop.scheduled_at))
        peer._role.program.add("epochs", Scope.PEER, lambda: json.dumps(peer._epochs._describe(peer.steps)))

    def _describe(self, step: int) -> dict[str, Any]:
        return self.shared.describe() | {"step": step, "counts": self._peer._loop.pacer.counts()}

    def load(self, text: str) -> bool:
        """Takes the part "epochs" of a checkpoint. Returns whether the schedulers can take its progress."""
        self._saved = saved = json.loads(text)
        self.shared.assume(saved)
        self.shared.position = saved["position"]
        self._peer.total_steps = self.shared.total_steps
        return self.shared.fits_schedule(saved)

    def begin(self) -> None:
        """After the join."""
        peer, shared, run = self._peer, self.shared, self._peer._loop.received.parts
        source, status = self._saved, peer.status
        peer._loop.pacer.recount(source["counts"] if source and shared.fits_schedule(source) else None)
        if "run's epochs" in run and status.inner_steps != shared.position:
            shared.assume(source := run["run's epochs"])
            if "schedule" in run and shared.fits_schedule(source) and peer._loop.schedules.load(run["schedule"], source["step"]):
                peer._loop.pacer.recount(source["counts"])
        shared.position, shared.seed = status.inner_steps, status.seed
        self._enter_run_epoch(source or self._describe(peer.steps))
        peer._loop.data.begin_epoch(0, 0, lambda: None)  # it restores the random numbers of a checkpoint

    def await_first_batch(self) -> None:
        """An epoch that ends without a batch for a newcomer is not one of its program."""
        while self.shared.position and not self.has_batch() and self._peer.in_run and not self.shared.is_over:
            self._enter_run_epoch(self._describe(self._peer.steps))

    def _enter_run_epoch(self, source: dict[str, Any]) -> None:
        peer, shared = self._peer, self.shared
        shared.begin_epoch(shared.run_epoch)
        peer.total_steps = shared.total_steps
        peer.steps = peer._loop.scheduled_at = shared.step_after(shared.total_steps)
        peer._loop.pacer.align(source["counts"], (source["epoch"], source["step"]), (shared.epoch, peer.steps))
        peer._loop.pacer.begin_epoch()

    def take_position(self, position: int) -> None:
        """For a peer that does not train."""
        self.shared.position = position
        self.shared.epoch = self.shared.run_epoch
        self._peer.steps = self.shared.step_after(self.shared.total_steps)

    def wait(self, status: Any) -> Any:
        """Until the program has a batch, the epoch has ended, or the peer must end. Returns the last status."""
        shared = self.shared
        while True:
            shared.seed = status.seed
            if status.left or status.run_finished:
                shared.position = status.inner_steps
                return status
            if shared.take() or shared.has_epoch_ended:
                return status
            status = self._peer._role.await_samples()

    def has_batch(self) -> bool:
        peer, shared = self._peer, self.shared
        if peer.in_run and not shared.take() and not shared.has_epoch_ended:
            peer._between_steps(lambda: self.wait(peer.status))
        return bool(peer.in_run and shared.take())

    def end_batches(self) -> None:
        """The epoch can have ended without a step. The program can still make one with its last gradients."""
        peer = self._peer
        if peer.in_run and not self.shared.has_open_step:
            peer._follow_run(self.shared.step_after(peer.steps))

    def next_epoch(self) -> None:
        peer = self._peer
        peer._loop.pacer.begin_epoch()
        peer._follow_run(self.shared.step_after(peer.steps))
        self.shared.begin_epoch(self.shared.epoch + 1)

    def batches(self) -> Iterator[Any]:
        while self._peer.in_run and not self.shared.is_over:
            while self.has_batch():
                yield self.shared.load()
            self.end_batches()
            if self._owner is _Owner.EPOCHS or not self._peer.in_run:
                return
            self.next_epoch()

    def epochs(self) -> Iterator[int]:
        self._owner = _Owner.EPOCHS
        try:
            while self._peer.in_run and not self.shared.is_over:
                yield self.shared.epoch
                if not self._peer.in_run:
                    return
                if not self.shared.has_epoch_ended:
                    raise RuntimeError(
                        f"epoch {self.shared.epoch} has batches left: the loop has not run through peer.batches(). "
                        "For shorter epochs, give the loader a RandomSampler with num_samples"
                    )
                self.next_epoch()
        finally:
            self._owner = _Owner.BATCHES
