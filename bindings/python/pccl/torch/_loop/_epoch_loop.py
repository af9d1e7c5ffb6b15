"""Runs a training loop with shared epochs: the join, the waits for batches, and the iterators `epochs` and `batches`."""

from __future__ import annotations

import functools
import json
import math
import warnings
import weakref
from collections.abc import Callable, Iterator, Sequence
from typing import Any

import torch

from ..._pccl import StepReport
from ..._serving import _tell
from .._base._launcher import old_run, refusal
from .._checkpoint._directory._snapshot import set_aside
from .._model._masters import Masters
from .._model._model import local_part
from .._model._program_state import ProgramState, Scope
from .._trainer._readers import Readers
from .._trainer._record import Phase, Position, StopCause, WeightUnit
from .._trainer._trainer import TrainerStatus
from ._data_check import change_since, describe_data, difference_of_subsets, hash_of
from ._data_order import base_loader
from ._life import Event, Place
from ._loop_state import Loop
from ._parts import Parts, Stepping
from ._progress_check import ProgressCheck
from ._repetition import Repetition
from ._restore import Plan, epoch_after_return
from ._samples import Samples, differing_field, read_samples
from ._streams._loans import Loans, key_of, lent_items


class EpochLoop(Loop):
    """A `Loop` in which the peers divide the samples of each epoch among themselves. It counts its progress in samples."""

    _UNIT = "sample"

    def __init__(self, parts: Parts, *, program: ProgramState, readers: Readers, masters: Masters, **others: Any) -> None:
        assert parts.shared is not None
        self._shared = parts.shared
        self._readers = readers
        self._masters = masters
        me = weakref.proxy(self)
        program.add("run's epochs", Scope.RUN, lambda: me._describe_for_newcomer())
        program.add("epochs", Scope.PEER, lambda: json.dumps(me._describe_own()))
        super().__init__(parts, program=program, **others)
        self._pacer.remember()
        self._saved: dict[str, Any] = {}
        """The progress through the epochs and the schedulers' state from a loaded checkpoint. It is empty without a
        checkpoint."""
        self._data_seen: dict[str, Any] = {}
        """The fingerprint of this peer's data set, from `describe_data`."""
        self._samples: Samples = {}
        program.add("data", Scope.RUN, lambda: {"subsets": me._data_seen["subsets"], "samples": me._samples})
        if stream := self._shared.stream:
            program.add("stream_seen", Scope.PEER, lambda: json.dumps(stream.describe()))
            program.add("run's stream", Scope.RUN, lambda: json.dumps(stream.describe()))
            if not self._data.varies:
                program.add("own_place", Scope.PEER, lambda: stream.own_place, lambda place: setattr(stream, "own_place", place))
        program.add("data_seen", Scope.PEER, lambda: json.dumps(me._data_seen))
        self._repetition: Repetition | None = None
        self._check: ProgressCheck | None = None
        self._objects_of_epoch: int | None = None
        """The epoch of the member whose shared objects this peer has received but not yet loaded, or None. A peer that has
        rejoined loads them only when its own loop has reached that epoch."""
        self._other_parameters: list[torch.Tensor] = []
        """A spare copy of the parameters, for a program that can make one more optimizer step after an epoch's batches. It holds
        the run's model until that late step, and afterwards the program's own result."""

    def _describe(self, step: int) -> dict[str, Any]:
        rates = {"counts": self._pacer.counts_for_newcomer(), "has_other_rate": self._schedules.has_other_rate()}
        return self._shared.describe() | rates | {"step": step, "is_open": self._life.is_open}

    def _describe_for_newcomer(self) -> dict[str, Any]:
        """Returns this peer's progress through the epochs, for a newcomer.

        Under a framework, the epoch always counts as not yet validated, because a framework validates after its last call to PCCL
        in an epoch."""
        return self._describe(self._scheduled_at) | ({"is_open": True} if self._stepping else {})

    def _describe_own(self) -> dict[str, Any]:
        """Returns this peer's progress through the epochs, for its checkpoint.

        Under a framework, the epoch is saved as validated. That also holds during a repeated validation, or a program that saves
        and exits within the repetition would do so again at each restart."""
        return self._describe(self._steps) | ({"is_open": False} if self._life.repeats or self._stepping else {})

    def _compare_data(self) -> None:
        """Refuses to share epochs with a member whose data differ. The first process of each machine speaks for its data."""
        cause = ""
        if self._data.varies and (other := self._received.parts.get("data")):
            cause = difference_of_subsets(self._data_seen, other)
            if not cause and (field := differing_field(self._samples, other["samples"])):
                cause = (
                    f"{field} has other values at the same indices. Copy the same data to each machine, sort lists of files and "
                    "labels, and seed splits"
                )
        if (stream := self._shared.stream) and self._data.varies:
            if sent := self._readers.of_first(lambda: self._received.parts.get("run's stream")):
                cause = stream.adopt(json.loads(sent)) or cause
        if cause := self._readers.gather(cause)[0]:
            raise refusal(
                ValueError(
                    f"this machine cannot share the run's epochs, because its data differ from a member's: {cause}. Machines "
                    "whose data are meant to differ need different_data"
                )
            )

    @property
    def length(self) -> int:
        return self._shared.length

    @property
    def position(self) -> Position:
        return Position(self._shared.position, self._shared.position, self._steps, self._shared.epoch, self._life.is_open)

    @property
    def done(self) -> bool:
        return super().done or self._shared.has_all_passes

    def finish(self, is_early_stop: bool, before_average: Callable[[], None]) -> None:
        if self._shared.has_all_passes and not super().done:
            self._calls.report(StepReport(stop_cause=StopCause.EARLY_STOP))
        super().finish(is_early_stop, before_average)

    def report(self, event: Event | StopCause | None) -> None:
        if event is Event.NEXT_EPOCH:
            self._begin_next_epoch()
        super().report(event)
        if event is Event.STOP:
            self._shared.close()
        elif event is Event.BEFORE_BATCHES:
            self._pacer.between_epochs(is_top=not self._stepping)
        elif event is Event.AFTER_BATCHES:
            self._pacer.end_batches()
            self._shared.end_batches()
            # The step count catches up here, because the epoch can have ended without a step. If the program has batches
            # that no step has used yet, it will make one more step instead.
            if self._life.in_run and not self._shared.has_open_step:
                self._follow(self._shared.step_after(self._steps))

    # ---- Before the join

    def use_framework(self, stepping: Stepping) -> None:
        super().use_framework(stepping)
        self._shared.state_accumulation(stepping.accumulation)
        self._shared.accumulation.state(stepping.accumulation, stepping.obstacle, stepping.fewest_batches)
        if self._shared.accumulation.timer:
            self._shared.accumulation.clipping.watch(self._optimizers, stepping.clipping_remedy)
        self._shared.is_length_estimated = stepping.estimates_length
        self._program.add("validation interval", Scope.RUN, lambda: stepping.validation_interval)
        self._shared.stops = list(stepping.stops)

    def _load(self, parts: dict[str, Any]) -> None:
        saved = json.loads(parts["epochs"]) | {"schedule": json.loads(parts.get("schedule", "null"))}
        self._saved = saved
        self._shared.assume(saved)
        self._shared.epoch = saved["epoch"]
        self._shared.position = saved["position"]
        self._shared.bounds.learn(saved)
        self._total_steps = self._shared.total_steps
        self.report(Event.OWE if saved.get("is_open") else Event.ENTER)
        super()._load(parts)

    def _resume_schedule(self, parts: dict[str, Any]) -> None:
        if self._shared.fits_schedule(self._saved):
            self._schedules.resume(self._saved["schedule"], parts["steps"])

    # ---- The join

    def _accumulate(self, batches: int) -> None:
        super()._accumulate(batches)
        if batches > 1 and not self._shared.accumulation.stated:
            self._shared.state_accumulation(batches)

    def _hash_data(self) -> int:
        if not self._data_seen:
            loader = base_loader(self._shared.loader)
            self._data_seen = describe_data(loader)
            if not self._shared.stream and self._data.varies and self._readers.place()[0] == 0:
                self._samples = read_samples(loader)
            self._shared.compare_processes(self._data_seen)
        return hash_of(self._data_seen)

    def _offer(self, step: int) -> None:
        self._hash_data()
        saved = json.loads(self._loaded.get("data_seen", "{}"))
        cause = change_since(self._data_seen, saved) if saved else ""
        if (stream := self._shared.stream) and "stream_seen" in self._loaded:
            cause = stream.adopt(json.loads(self._loaded["stream_seen"]), self._shared.position) or cause
            if cause and old_run() != "load":
                advice = "Set PCCL_OLD_RUN=ignore to begin again, or PCCL_OLD_RUN=load to continue at the same position"
                raise refusal(ValueError(f"the checkpoint is of another stream: {cause}. {advice}"))
        if cause:
            if self._saved.get("position", 0) >= self._shared.length and old_run() != "load":
                advice = "Choose another directory to train on the new data, or set PCCL_OLD_RUN=load to keep the old model"
                raise refusal(ValueError(f"the checkpoint has finished on other data: {cause}. {advice}"))
            warnings.warn(f"this peer's data set differs from that of its checkpoint: {cause}", stacklevel=6)
        super()._offer(step)
        # The loaded schedulers are realigned before the join, because newcomers can receive their state during the join.
        if self._loaded and not self._shared.fits_schedule(self._saved):
            self._pacer.recount()
            self._align(self._saved)

    def _start_at(self, step: int) -> None:
        self._method.start_at(self._shared.start_at(step))

    def _end_here(self) -> None:
        super()._end_here()
        self._shared.end_at(self._method.status.inner_steps)

    def _show(self, count: int) -> None:
        if self._life.owes_epoch and self._shared.position >= self.length:
            return self._pacer.recount()
        self.report(Event.ENTER)
        self._shared.move_to(count, self._method.status.epoch)
        self._shared.epoch = self._shared.run_epoch
        self._steps = self._shared.step_after(self._shared.total_steps)

    def _positions_in_run(self, count: int) -> tuple[Position, Position | None]:
        """Returns the run's position, and the position of the program state that a member has sent, if there is one.

        A validation that the member has yet to make counts only if the newcomer needs it for the shared objects or the best
        model."""
        self._shared.lengthen(self._received.parts.get("length") or 0)
        of_passes = (math.ceil if count >= self.length else math.floor)(self._method.status.epoch)
        run = Position(count, count, epoch=of_passes if self._shared.has_passes else self._shared.epoch_at(count))
        if (sent := self._received.parts.get("run's epochs")) is None:
            return run, None
        validates = self._stepping.validates_at_join if self._stepping else bool(self._registered.shared)
        return run, Position(count, count, sent["step"], sent["epoch"], sent["is_open"] and validates)

    def _seek(self, count: int, plan: Plan) -> None:
        self._compare_data()
        self._compare_validations()
        shared = self._shared
        source = self._saved
        self._pacer.recount(source["counts"] if source and shared.fits_schedule(source) else None)
        if "run's epochs" in self._received.parts and plan.source == "member":
            shared.assume(sent := self._received.parts["run's epochs"])
            if sent["has_other_rate"] and not self._schedules.has_other_rate():
                self._pacer.expect_other_rate()
            source = self._take_schedule()
        shared.bounds.learn(self._received.parts.get("run's epochs", {}))
        shared.move_to(count, self._method.status.epoch)
        shared.seed = self._method.status.seed
        shared.before_first_batch = self._data.set_random
        self._enter(plan.epoch, source or self._describe(self._steps))
        self.report(Event.OWE if plan.epoch < shared.run_epoch else Event.ENTER)
        self._pacer.begin(None)

    def _compare_validations(self) -> None:
        own = self._stepping.validation_interval if self._stepping else 0.0
        other = self._received.parts.get("validation interval", own)
        if own and other and not math.isclose(own, other, rel_tol=0.02):
            raise refusal(
                ValueError(
                    f"this machine would export another best model than the others: it validates every {own:.3g} epochs, and a "
                    f"member every {other:.3g}. Validate at the end of each epoch, or give all machines the same total batch size"
                )
            )

    def _take_schedule(self) -> dict[str, Any]:
        """Loads the scheduler states that a member has sent, if they fit this program. Returns that member's progress."""
        run = self._received.parts
        source: dict[str, Any] = run["run's epochs"] | {"schedule": run.get("schedule")}
        if "schedule" in run and self._shared.fits_schedule(source) and self._schedules.load(run["schedule"], source["step"]):
            self._pacer.recount(source["counts"])
        return source

    def _await_work(self) -> None:
        """Waits until a newcomer has its first batch.

        The program never sees an epoch that ends without a batch for it, unless it must take part in that epoch's validation."""
        shared = self._shared
        validates = bool(self._registered.shared or (self._stepping and self._stepping.best))
        while shared.position and not self._life.awaits_validation and not self.has_batch():
            if not self._life.in_run or shared.is_over:
                break
            self._enter(shared.epoch if validates else shared.run_epoch, self._describe(self._steps))
            self.report(Event.OWE if shared.epoch < shared.run_epoch else Event.ENTER)
        super()._await_work()

    def _enter(self, epoch: int, source: dict[str, Any]) -> None:
        self._shared.begin_epoch(epoch)
        self._align(source)
        self._pacer.between_epochs()
        self._check = ProgressCheck(self._shared, self._pacer)

    def _align(self, source: dict[str, Any]) -> None:
        """Moves the schedulers to this peer's position. `source` describes the epoch and the step at which they are now."""
        shared = self._shared
        self._total_steps = shared.total_steps
        self._steps = shared.step_after(shared.total_steps)
        self._scheduled_at = self._steps
        self._pacer.align(source["counts"], (source["epoch"], source["step"]), (shared.epoch, self._steps))
        if source.get("schedule") and source["epoch"] == shared.epoch and not shared.fits_schedule(source):
            self._schedules.load_reductions(source["schedule"])

    def _return(self) -> None:
        """Moves this peer to the run's epoch when the run is in another one, as after an outage or a roll-back.

        The body of a loop over `epochs` can have set the learning rate from its epoch number. So if the run's epoch has batches
        left, the current body ends first, and the peer moves afterwards."""
        shared = self._shared
        own = self._describe(self._scheduled_at)
        if shared.stream:
            shared.stream.may_be_early = True
        # A peer that is alone receives nothing. It keeps the state that it has loaded from its checkpoint.
        if "run's epochs" in (record := self._introduction()[0]).parts:
            self._received = record
        sent = self._received.parts.get("run's epochs")
        is_present = bool(sent and (shared.has_gone_back or sent["epoch"] > shared.epoch))
        validates = not shared.has_gone_back and (not is_present or bool(sent and sent["is_open"]))
        epoch = epoch_after_return(shared.run_epoch, shared.is_between_epochs, self.done, validates)
        if self._life.in_body and shared.named_epoch not in (None, epoch):
            _tell(
                f"the run is in epoch {epoch}, so this program's epoch {shared.named_epoch} ends here with peer.missed_epoch set"
            )
            if epoch == shared.run_epoch:
                shared.is_overtaken = True
                return
        self._enter(epoch, self._take_schedule() if is_present else own)
        self.report(Event.ENTER)
        if is_present:
            self._take_objects()
            self._take_best()

    def _take_objects(self) -> None:
        self._objects_of_epoch = self._received.parts.get("run's epochs", {}).get("epoch")
        if self._objects_of_epoch is not None and self._objects_of_epoch <= self._shared.epoch:
            self._objects_of_epoch = None
            super()._take_objects()

    # ---- Steps

    def step(self, samples: float | None, note: Callable[[TrainerStatus], None]) -> TrainerStatus:
        if not self._life.repeats:
            return super().step(samples, note)
        self._undo()
        return self._method.status

    def _undo(self) -> None:
        assert self._repetition is not None
        self._repetition.undo()
        self._span = self._steps - 1, self._steps
        self.report(Event.SETTLE)

    def _step(self, samples: float | None) -> TrainerStatus:
        if self._other_parameters and self._life.can_step_late:
            return self._step_late()
        if (accumulation := self._shared.accumulation).size < accumulation.stated:
            self._pacer.complete_step(accumulation.given, accumulation.stated, self._shared.total_batches)
        if self._check:
            self._check.before_step()
        status = super()._step(samples)
        if self._check and self._check.after_step():
            self._check = None
        return status

    def _step_late(self) -> TrainerStatus:
        """Handles an optimizer step that the program makes with leftover gradients, after the epoch's last average.

        The program gets the run's model back for its evaluation, and the step counts towards the next epoch."""
        self._swap_parameters()
        self.report(Event.LATE_STEP)
        self._shared.note_step()
        self._total_steps = self._shared.total_steps
        self._steps += 1
        self._pacer.between_epochs()
        self._follow(self._shared.step_after(self._steps))
        self._span = self._span[1], self._steps
        return self._method.status

    def _weigh_step(self) -> tuple[float, WeightUnit]:
        self._shared.note_rates(self._pacer.groups(), self._steps)
        self._caution.has_rate_jumped = self._rates.has_jumped
        self._caution.for_sgd = self._rates.for_sgd
        return self._shared.note_step(), WeightUnit.SAMPLES

    def _after_step(self, status: TrainerStatus) -> tuple[TrainerStatus, int]:
        epoch = self._shared.epoch
        status = self._wait(status)
        self._total_steps = self._shared.total_steps
        # After a move to another epoch, the schedulers are at the run's step already. This offsets the 1 that the caller adds.
        self._steps -= self._shared.epoch != epoch
        if self._shared.has_epoch_ended:
            self._shared.end_batches()
            self.report(Event.EPOCH_ENDS)
        return status, self._shared.step_after(self._steps)

    def _follow(self, step: int) -> None:
        super()._follow(step)
        self._pacer.remember()

    def _wait(self, status: TrainerStatus) -> TrainerStatus:
        """Blocks until the program has a batch, the epoch has ended, or the peer must end. Returns the latest status."""
        shared = self._shared
        while True:
            shared.seed = status.seed
            if status.left or status.run_finished:
                shared.move_to(status.inner_steps, status.epoch)
                return status
            has_batch = shared.take()
            if shared.is_elsewhere and not shared.is_overtaken:
                self._return()
            elif has_batch or shared.has_epoch_ended:
                return status
            else:
                status = shared.wait()

    def has_batch(self) -> bool:
        shared = self._shared
        if shared.is_overtaken:
            return False
        if self._life.in_run and (not (shared.take() or shared.has_epoch_ended) or shared.is_elsewhere):
            self._between_steps(lambda: self._wait(self._method.status))
        return bool(self._life.in_run and shared.take())

    def _parameters(self) -> list[torch.Tensor]:
        self._model.reshard()
        return [local_part(one.tensor).detach() for one in self._model.trained] + self._model.persistent_buffers()

    def _swap_parameters(self) -> None:
        for own, other in zip(self._parameters(), self._other_parameters, strict=False):
            kept = own.to("cpu", copy=True)
            own.copy_(other)
            other.copy_(kept)

    def _begin_next_epoch(self) -> None:
        if self._life.has_stepped_late and not self.done:
            self._swap_parameters()
        self._other_parameters = []
        self._repetition = None
        if self._shared.has_open_step and not self._shared.has_stepped:
            warnings.warn("this peer has made no step in an epoch. Call peer.step, or accumulate fewer batches", stacklevel=4)
        self._pacer.between_epochs()
        self._follow(self._shared.step_after(self._steps))
        self._shared.named_epoch = None
        if self._shared.is_overtaken:
            self._scheduled_at = self._steps
            self._return()
        else:
            self._shared.begin_epoch(self._shared.epoch + 1)
        self._checkpointer.note_weights()

    # ---- The program's loops

    def _check_joined(self) -> None:
        if self._calls.phase is Phase.MADE:
            raise RuntimeError("this participant has no batches yet: it has not joined. Use it in a `with` block")

    def batches(self) -> Iterator[Any]:
        self._check_joined()
        if self._life.place is Place.RUN_THROUGH:
            warnings.warn(
                "the first call of batches has made all epochs. Iterate over peer.epochs() instead of a range", stacklevel=3
            )
        try:
            yield from self._spare_batches() if self._life.repeats else self._batches()
        except BaseException:
            # A `break` in the program's loop also arrives here, as GeneratorExit.
            self.report(Event.BREAK)
            raise
        self.report(Event.RETURN)

    def _spare_batches(self) -> Iterator[Any]:
        """Yields the batches of one step while a completed epoch is repeated for its validation, and then undoes that step."""
        assert self._repetition is not None
        with self._pacer.without_effect(self._shared.epoch), self._repetition.without_gradients(self._optimizers):
            yield from self._shared.spare_batches()
            self._undo()

    def _batches(self) -> Iterator[Any]:
        shared = self._shared
        while self._life.in_run and not shared.is_over:
            self.report(Event.BEFORE_BATCHES)
            if self._objects_of_epoch is not None:
                self._take_objects()
            while self.has_batch():
                yield shared.load()
            self.report(Event.AFTER_BATCHES)
            if not self._life.in_run:
                return
            if self._life.in_body:
                self.report(Event.EPOCH_ENDS)
                self._checkpointer.before_validation()
                if shared.can_step_late and (self._method.status.world_size > 1 or self.done):
                    self._other_parameters = set_aside(self._parameters())
                return
            self.report(Event.NEXT_EPOCH)
            if shared.is_over:
                self.report(Event.RUN_THROUGH)

    def shards[T](self, items: Sequence[T]) -> Iterator[T]:
        self._check_joined()
        if self._shared.stream:
            raise TypeError("this participant divides the stream of its loader already. Leave the loader out, or iterate over it")
        loans = Loans(self._calls, len(items), key_of(items))

        def wait() -> TrainerStatus:
            status = self._shared.wait_for_shard(functools.partial(loans.wait, 1))
            return self._wait(status) if loans.open(1) and not self._shared.has_open_step else status

        return lent_items(items, loans, lambda: self._between_steps(wait), lambda: self.done, lambda: self._shared.places_read)

    def epochs(self) -> Iterator[int]:
        self._check_joined()
        return self._epochs()

    def _epochs(self) -> Iterator[int]:
        try:
            while (self._life.in_run and not self._shared.is_over) or self._life.owes_epoch:
                is_owed = self._life.owes_epoch
                self.report(Event.BODY)
                if is_owed:
                    self._repetition = Repetition(
                        self._model, self._iterates, self._masters, self._registered, self._frozen.names()
                    )
                    self._checkpointer.before_repetition()
                self._shared.named_epoch = self._shared.epoch
                yield self._shared.epoch
                if not self._life.in_run:
                    self._repetition = None
                    return self.report(Event.LAST_BODY_RETURNS)
                # A program that counts its steps leaves its last epoch with `break`. That is the end of its training.
                if not self._shared.has_epoch_ended and self._shared.is_last_epoch and self._shared.has_stepped:
                    return self.report(StopCause.EARLY_STOP)
                if not self._shared.has_epoch_ended:
                    raise RuntimeError(
                        f"epoch {self._shared.epoch} has batches left: the loop has not run through peer.batches(). "
                        "For shorter epochs, give the loader a RandomSampler with num_samples"
                    )
                self.report(Event.NEXT_EPOCH)
        finally:
            self._shared.named_epoch = None
            self.report(Event.LEAVE_EPOCHS)
