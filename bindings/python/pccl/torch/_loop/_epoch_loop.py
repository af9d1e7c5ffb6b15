"""Connects a `Participant` to its shared epochs: the join, the waits for batches, and the loops of the program."""

from __future__ import annotations

import enum
import json
import warnings
from collections.abc import Iterator
from typing import Any

import torch

from .._model import local_part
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
        self._has_run_through = False
        self._other_parameters: list[torch.Tensor] = []
        """After the batches of an epoch with accumulation: the run's, and after a `flush` the program's."""
        self._is_flushed = False
        peer.total_steps = shared.total_steps
        peer._role.program.add("run's epochs", Scope.RUN, lambda: peer._epochs._describe(peer._loop.scheduled_at))
        peer._role.program.add("epochs", Scope.PEER, lambda: json.dumps(peer._epochs._describe(peer.steps)))

    def _describe(self, step: int) -> dict[str, Any]:
        loop = self._peer._loop
        rates = {"counts": loop.pacer.counts_for_newcomer(), "has_other_rate": loop.schedules.has_other_rate()}
        return self.shared.describe() | rates | {"step": step}

    def load(self, state: dict[str, Any]) -> bool:
        """Takes the parts of a checkpoint. Returns whether the schedulers can take its progress."""
        self._saved = saved = json.loads(state["epochs"]) | {"schedule": json.loads(state.get("schedule", "null"))}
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
            shared.assume(source := run["run's epochs"] | {"schedule": run.get("schedule")})
            if source["has_other_rate"] and not peer._loop.schedules.has_other_rate():
                peer._loop.pacer.expect_other_rate()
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
        if source.get("schedule") and source["epoch"] == shared.epoch and not shared.fits_schedule(source):
            peer._loop.schedules.load_reductions(source["schedule"])
        peer._loop.pacer.between_epochs()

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
            status = shared.wait()

    def has_batch(self) -> bool:
        peer, shared = self._peer, self.shared
        if peer.in_run and not shared.take() and not shared.has_epoch_ended:
            peer._between_steps(lambda: self.wait(peer.status))
        return bool(peer.in_run and shared.take())

    def end_batches(self) -> None:
        """The epoch can have ended without a step. The program can still make one with its last gradients."""
        peer = self._peer
        peer._loop.pacer.end_batches()
        if peer.in_run and not self.shared.has_open_step:
            peer._follow_run(self.shared.step_after(peer.steps))

    def _parameters(self) -> list[torch.Tensor]:
        self._peer._role.model.reshard()
        return [local_part(one.tensor).detach() for one in self._peer._role.model.trained]

    def _swap_parameters(self) -> None:
        for number, own in enumerate(self._parameters()):
            other, self._other_parameters[number] = self._other_parameters[number], own.to("cpu", copy=True)
            own.copy_(other)

    def flush(self) -> bool:
        """Takes a step that the program has made with its last gradients, after the epoch's last average. The program gets
        the run's model back for its evaluation, and that step joins the next epoch. False: it is an ordinary step."""
        if not self._other_parameters or self._is_flushed:
            return False
        self._swap_parameters()
        self._is_flushed = True
        self.shared.note_step()
        self._peer.total_steps = self.shared.total_steps
        self._peer.steps += 1
        self._peer._loop.pacer.between_epochs()
        self._peer._follow_run(self.shared.step_after(self._peer.steps))
        return True

    def next_epoch(self) -> None:
        peer = self._peer
        if self._is_flushed and not peer.done:
            self._swap_parameters()
        self._other_parameters, self._is_flushed = [], False
        if self.shared.has_open_step and not self.shared.has_stepped:
            warnings.warn("this peer has made no step in an epoch. Call peer.step, or accumulate fewer batches", stacklevel=3)
        peer._loop.pacer.between_epochs()
        peer._follow_run(self.shared.step_after(peer.steps))
        self.shared.begin_epoch(self.shared.epoch + 1)

    def batches(self) -> Iterator[Any]:
        peer = self._peer
        if self._has_run_through:
            warnings.warn(
                "the first call of batches has made all epochs. Iterate over peer.epochs() instead of a range", stacklevel=3
            )
        while peer.in_run and not self.shared.is_over:
            peer._loop.pacer.between_epochs(is_top=True)
            while self.has_batch():
                yield self.shared.load()
            self.end_batches()
            if not peer.in_run:
                return
            if self._owner is _Owner.EPOCHS:
                if self.shared.per_step > 1 and (peer.status.world_size > 1 or peer.done):
                    self._other_parameters = [one.to("cpu", copy=True) for one in self._parameters()]
                return
            self.next_epoch()
            self._has_run_through = self.shared.is_over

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
