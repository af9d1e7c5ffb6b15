"""Holds the progress of a training loop, from the join to the end.

`Participant` drives the loop, and a callback reports the events of its framework to it.
"""

from __future__ import annotations

import contextlib
import functools
import json
import warnings
import weakref
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any

from ..._errors import PCCLError
from ..._pccl import Setup, StepReport
from ..._serving import _tell
from .._base._unfinished import end_without_export
from .._model._changed_frozen import ChangedFrozen
from .._model._layouts._island import Island
from .._model._model import Mirror, Model
from .._model._poisoned_moments import reset_poisoned_moments
from .._model._program_state import ProgramState, Record, Scope
from .._model._schedules._schedule import advance
from .._model._schedules._schedule_pace import Pacer
from .._model._schedules._schedule_part import Schedules
from .._model._schedules._step_rates import StepRates
from .._model._trained import Iterates, has_own_outside
from .._trainer._calls import LoopCalls
from .._trainer._caution import Caution
from .._trainer._record import Phase, Position, StopCause, WeightUnit
from .._trainer._trainer import Trainer, TrainerStatus
from . import _dormant
from ._final_model import FinalModel
from ._life import Event, Life
from ._parts import Joined, Parts, Stepping
from ._registered import Registered
from ._restore import Plan, count_of, plan_restore
from ._saves._checkpointer import Checkpointer, Ending
from ._unfrozen import Unfrozen

_WAIT_AT_END_S = 60.0
"""How long a peer at the run's last step waits for a member that neither finishes nor passes that step.

Peers that finish together get the same module buffers."""


@dataclass(frozen=True)
class Framework:
    """These flags describe the framework that runs the loop, such as Lightning. The defaults fit a hand-written loop."""

    unfreezes: bool = False
    """Whether the framework will later unfreeze parameters that no optimizer holds yet."""
    shares_early_stop: bool = False
    """Whether the framework's early stop also ends the run for the others, if fewer than `min_peers` would be left."""


class Loop:
    """The state of a training loop that counts its progress in steps.

    `EpochLoop` overrides it to count the samples of shared epochs."""

    _UNIT = "step"

    def __init__(
        self,
        parts: Parts,
        *,
        method: Trainer,
        calls: LoopCalls,
        relocate: Callable[[Mirror], None],
        island: Island | None,
        model: Model,
        program: ProgramState,
        caution: Caution,
        iterates: Iterates,
        registered: Registered,
        final_model: FinalModel,
        total: int | None,
        owns_island: bool,
        on_end: Callable[[], None],
    ) -> None:
        """Creates a loop that has not joined yet.

        `total` is its number of steps, or None if it has no end. `on_end` is called if the run turns out to have ended between
        two steps."""
        self._traits = parts.traits
        self._optimizers = parts.optimizers
        self._schedulers = parts.schedulers
        self._data = parts.data
        self._method = method
        self._calls = calls
        self._relocate = relocate
        self._island = island
        self._model = model
        self._program = program
        self._caution = caution
        self._iterates = iterates
        self._registered = registered
        self._final_model = final_model
        self._total_steps = total
        self._owns_island = owns_island
        self._on_end = on_end
        self._schedules = Schedules(self._optimizers, self._schedulers.copy, total)
        self._pacer = Pacer(self._optimizers, self._schedulers)
        self._rates = StepRates([], 0)
        self._frozen = ChangedFrozen(self._model)
        self._checkpointer = Checkpointer()
        self._life = Life()
        self._stepping: Stepping | None = None
        self._steps = 0
        self._non_finite_rounds = 0
        self._scheduled_at = 0
        """The step at which the schedulers are. It is valid during a call into the trainer, and at the end of `join`."""
        self._span = (0, 0)
        """The run's step count before and after this peer's last step. They differ by more than 1 if the peer has skipped
        steps."""
        self._due = set[int]()
        """The intervals for which `every` has returned True since the last step."""
        self._loaded: dict[str, Any] = {}
        """The entries of the checkpoint that was loaded, by name. They are kept until the join is complete."""
        self._received = Record()
        """The program state that a member has sent to this peer, such as its schedulers and counters."""
        self._was_finished_by_order = False
        # The proxy is weak, because a reference cycle would keep the large outer state in memory after the loop's last use.
        self._add_parts(weakref.proxy(self))

    def _add_parts(self, me: Loop) -> None:
        """Registers the named pieces of the loop's state that checkpoints store and that newcomers receive.

        The names with `Scope.PEER` are keys of checkpoint format 1."""
        program = self._program
        model = self._model
        program.add("step", Scope.RUN, lambda: me._scheduled_at)
        program.add("length", Scope.RUN, lambda: me.length, lambda total: me._compare_length(total))
        program.add("schedule", Scope.RUN, lambda: me._schedules.save())
        program.add("finished", Scope.RUN, lambda: bool(me._final_model), lambda finished: me._compare_end(finished))
        program.add("dormant values", Scope.RUN, lambda: _dormant.save(model.trained))
        unfrozen = Unfrozen(model.root)
        program.add("unfrozen", Scope.RUN, unfrozen.names, unfrozen.unfreeze)
        program.add("buffers", Scope.END, model.persistent_buffers)
        program.add("frozen", Scope.MEAN, self._frozen.tensors)
        program.add("changed", Scope.RUN, self._frozen.names, self._frozen.known.update)
        program.add("changed", Scope.PEER, lambda: tuple(me._frozen.names()), self._frozen.known.update)
        program.add("steps", Scope.PEER, lambda: me._steps)
        program.add("stream", Scope.PEER, lambda: me._data.stream)
        program.add("warm_up", Scope.PEER, lambda: (me._rates.steps, me._rates.done))
        program.add("first_schedule", Scope.PEER, lambda: json.dumps(me._schedules.first))
        loss_watch = self._caution.loss_watch
        program.add("loss_watch", Scope.PEER, loss_watch.save, loss_watch.load)
        program.add("covers_optimizers", Scope.PEER, lambda: not has_own_outside(model))
        program.add("dormant", Scope.PEER, lambda: [mirror.name for mirror in model.trained if mirror.dormant])
        self._data.add_parts(program)

    def _compare_length(self, total: int | None) -> None:
        is_estimated = self._stepping and self._stepping.estimates_length
        if None not in (total, self.length) and total != self.length and not is_estimated:
            number_of = "steps (total_steps, max_steps); epochs depend on the data" if self._UNIT == "step" else "epochs"
            warnings.warn(
                f"this peer ends after {self.length} {self._UNIT}s, and a member after {total} {self._UNIT}s, so their final "
                f"models will differ. For one model, give all peers one number of {number_of}",
                stacklevel=7,
            )

    def _compare_end(self, is_finished: bool) -> None:
        has_no_steps = self.length is not None and self.length <= self._method.status.inner_steps
        # A replica other than the first continues, because it gets the final model from the first one at the end.
        is_follower = self._island is not None and self._island.replica > 0
        if is_finished and has_no_steps and not is_follower and not self._final_model.is_whole:
            _tell(
                "this peer lacks the final model: the run has finished already, and this peer has not loaded its last checkpoint"
            )
            end_without_export(can_continue=False)

    # ---- Facts and events

    @property
    def life(self) -> Life:
        return self._life

    @property
    def total_steps(self) -> int | None:
        return self._total_steps

    @property
    def length(self) -> int | None:
        """Returns the length of the run in the C++ trainer's unit: steps, or samples with shared epochs. None means no end."""
        return self._total_steps

    @property
    def position(self) -> Position:
        return Position(self._steps, self._steps, self._steps)

    @property
    def done(self) -> bool:
        return not self._life.in_run or self.length is not None and self.position.count >= self.length

    @property
    def joined(self) -> Joined:
        return Joined(self._scheduled_at, self._received.parts, self._schedules, self._was_finished_by_order)

    def report(self, event: Event | StopCause | None) -> None:
        """Applies an event to the loop's state machine, and does the work that the event needs.

        A `StopCause` or None only records why the loop would end early."""
        self._life = self._life.after(event)
        if event is Event.UPDATE:
            self._checkpointer.before_update()
        if event is Event.STOP:
            for one in (self._rates, self._pacer.updates, self._data):
                one.close()

    def every(self, interval: int) -> bool:
        if is_due := self._span[1] // interval > self._span[0] // interval:
            self._due.add(interval)
        return is_due

    def has_batch(self) -> bool:
        """Returns whether the program has another batch to train on.

        With shared epochs, it waits for one or for the epoch's end."""
        return not self.done

    def batches(self) -> Iterator[Any]:
        return self._data.batches(lambda: self.done)

    def epochs(self) -> Iterator[int]:
        raise TypeError("this participant has no epochs. Pass epochs= and loader= to Participant")

    def shards[T](self, items: Sequence[T]) -> Iterator[T]:
        raise TypeError("the run lends shards only if its machines share its steps. Pass max_steps= instead of total_steps=")

    # ---- Before the join

    def use_checkpointer(self, checkpointer: Checkpointer) -> None:
        self._checkpointer = checkpointer

    def use_framework(self, stepping: Stepping) -> None:
        """Adapts the loop to a framework such as Lightning, before the join.

        A framework is assumed to load the model's weights from each checkpoint whose PCCL state it passes to the participant."""
        self._pacer = stepping.make_pacer(self._optimizers, self._schedulers)
        self._stepping = stepping
        self._data.is_redrawn = stepping.redraws
        self._final_model.is_always_loaded = True
        if stepping.schedulers:
            self._schedules = self._schedules.with_schedulers(stepping.schedulers)
        if counters := stepping.counters:
            me = weakref.proxy(self)
            self._program.add("counters", Scope.RUN, lambda: counters(me._scheduled_at))
        if best := stepping.best:
            self._program.add("best", Scope.RUN, best.offer)
            self._program.add("lacking_best", Scope.PEER, lambda: tuple(best.lacking.items()), best.lacking.update)

    def load(self, parts: dict[str, Any]) -> None:
        """Loads the loop's state from `parts`, the entries of a checkpoint. If they lack "schedule", the program loads its
        schedulers.

        A call during training means that the peer is about to rejoin the run from that checkpoint. The entries are then used in
        place of the state that a member would send."""
        count_of(parts, self._UNIT == "sample")
        if not self._life.in_run:
            return self._load(parts)
        self._program.stream = self._data.stream
        self._received.parts |= {"objects": self._registered.offer(), "run's epochs": json.loads(parts.get("epochs", "{}"))}
        self._received.parts["schedule"] = json.loads(parts["schedule"])
        self._take_objects()

    def _load(self, parts: dict[str, Any]) -> None:
        self._loaded = parts
        self._was_finished_by_order = parts.get("was_finished_by_order", self._was_finished_by_order)
        self._data.load(parts)
        self._program.load(Scope.PEER, parts)
        if "schedule" in parts:
            self._resume_schedule(parts)

    def _resume_schedule(self, parts: dict[str, Any]) -> None:
        if not self._schedules.resume(json.loads(parts["schedule"]), parts["steps"]):
            for scheduler in self._schedulers:
                advance(scheduler, min(parts["steps"], self._total_steps or parts["steps"]))

    # ---- The join, as in _restore.py

    def join(self, step: int, batches_per_step: int, warmup_steps: int) -> None:
        """Resumes from a checkpoint if there is one, joins the run, and moves the schedulers and the data to the run's position.

        If it raises, the caller must call `leave`."""
        self._accumulate(batches_per_step)
        if self._calls.phase is Phase.MADE:
            self._checkpointer.resume(self._hash_data())
        while not self._try_to_enter(step):
            self._checkpointer.resume(self._hash_data(), again=True)
        self._checkpointer.look_for_end()
        # If the run has ended already, this peer only takes over its final position and disconnects.
        if self._calls.phase is not Phase.TRAINING or self._method.status.run_finished:
            self._show(self._method.status.inner_steps)
            return self._close()
        self.report(Event.JOIN)
        self._report_outside()
        self._restore(warmup_steps)
        has_state = bool(self._loaded)
        self._loaded = {}
        self.report(Event.SETTLE)
        self._checkpointer.begin(self._received.parts, has_state)
        self._await_work()

    def _accumulate(self, batches: int) -> None:
        self._data.per_step = batches

    def _hash_data(self) -> int:
        """Returns a hash of the data set, or 0 if the peers are allowed to have different data, as they are without shared
        epochs."""
        return 0

    def _try_to_enter(self, step: int) -> bool:
        """Tries to join the run.

        Returns False if `checkpoint_dir` has a later state, which the caller must load before it retries."""
        self._offer(step)
        try:
            self._method.__enter__()
        except PCCLError as error:
            if not self._calls.can_return_from(error):
                raise
            return False
        return True

    def _offer(self, step: int) -> None:
        """Gives the trainer this peer's starting step and run length, which it presents to the run at the join."""
        loaded = self._loaded
        self._steps = loaded.get("steps", step)
        self._scheduled_at = self._steps
        self._calls.set_up(Setup(driver=self._checkpointer.driver))
        if self._steps and not loaded:
            self._start_at(self._steps)
        if "first_schedule" in loaded:
            self._schedules.first = json.loads(loaded["first_schedule"])
        elif self._steps and "schedule" not in loaded:
            # The initial learning rates are unknown, because a scheduler can have changed them by this step.
            self._schedules.first["rates"] = []
        if self._was_finished_by_order:
            self._end_here()
        self._final_model.recognize()
        for copy, kept in zip(self._iterates.copies(), loaded.get("iterates", []), strict=False):
            copy.copy_(kept)
        self._program.stream = loaded.get("stream")
        self._calls.set_up(Setup(run_steps=self.length or 0))

    def _start_at(self, step: int) -> None:
        self._method.start_at(step)

    def _end_here(self) -> None:
        self._total_steps = self._steps

    def _show(self, count: int) -> None:
        """Sets the loop's position to the run's `count`, for a peer that will not train because the run has ended."""
        self._steps = count

    def _report_outside(self) -> None:
        """Tells the user whether the optimizer's parameters outside the module are averaged.

        A run that has begun without those parameters never averages them."""
        is_own = has_own_outside(model := self._model)
        if is_own and not self._loaded:
            warnings.warn(
                "the run does not average the optimizer's parameters outside the module, so they stay this peer's own",
                stacklevel=4,
            )
        elif model.outside and not is_own and not self._traits.is_local:
            _tell(
                f"the optimizer has {len(model.outside)} parameters outside the module, which are averaged too. "
                "average_outside=False keeps them this peer's own"
            )

    def _positions_in_run(self, count: int) -> tuple[Position, Position | None]:
        """Returns the run's position, and the position of the program state that a member has sent, which only shared epochs
        have."""
        return Position(count, count), None

    def _introduction(self, is_needed: bool = True) -> tuple[Record, int]:
        """Returns the program state that this peer has received at its last join, and the index of its data order.

        With `is_needed`, it raises if that state is incomplete."""
        record, stream = self._calls.introduction()
        if is_needed:
            record.check()
        return record, stream

    def _restore(self, warmup_steps: int) -> None:
        """Brings the schedulers, the data and the shared objects to the run's position after the join, as `plan_restore`
        decides."""
        count = self._method.status.inner_steps
        self._received, stream = self._introduction()
        plan = plan_restore(self.position, self._loaded, *self._positions_in_run(count), stream)
        if plan.source == "member":
            self._final_model.forget()
            _dormant.load(self._model.trained, self._relocate, self._received.parts.get("dormant values", {}))
        self._data.begin(stream, resumes=plan.draws == "continue")
        self._program.load(Scope.RUN, self._received.parts)
        if plan.objects == "member":
            self._registered.take(self._received.parts.get("objects", {}), count > 0 and self._method.status.world_size > 1)
            self._take_best()
        self._frozen.begin()
        self._seek(count, plan)
        self._refuse_missing()
        # If the run is younger than the warm-up, a newcomer skips a part of its warm-up. The members' first updates are as large
        # as those of a fresh optimizer, and would be treated as outliers beside smaller ones.
        young = max(0, warmup_steps - self._steps) if self._traits.applies_on_arrival else 0
        self._rates = StepRates(self._optimizers, *self._loaded.get("warm_up", (warmup_steps * plan.warms_up, young)))
        self._rates.follow(self._caution.lr_factor, self._caution.momentum_exponent)

    def _seek(self, count: int, plan: Plan) -> None:
        if plan.source == "member":
            self._data.follow_run(count)
            if "schedule" in (run := self._received.parts) and self._schedules.load(run["schedule"], run["step"]):
                self._steps = run["step"]
                self._scheduled_at = self._steps
        self._pacer.jump(self._steps, self._last_scheduled(count))
        self._pacer.begin(self._total_steps if self._traits.skips_in_epochs else None)
        self._steps = count

    def _await_work(self) -> None:
        self._span = self._steps, self._steps

    def _take_objects(self) -> None:
        self._registered.take(self._received.parts.get("objects", {}), is_needed=False)

    def _take_best(self) -> None:
        if (offered := self._received.take_attached("best")) and self._stepping and self._stepping.best:
            self._stepping.best.take(offered)

    def _take_introduction(self) -> None:
        """Loads the shared objects and the best model that a member has sent, after this peer has rejoined the run."""
        before = self._received
        self._received, _ = self._introduction(self._method.status.state_received)
        if self._received.parts != before.parts:
            self._take_objects()
            self._take_best()

    def _refuse_missing(self) -> None:
        self._pacer.refuse_missing([*self._schedules._wrapped(), *self._registered.things.values()])

    # ---- Steps

    @contextlib.contextmanager
    def _updating(self, scheduled_at: int) -> Iterator[None]:
        self.report(Event.UPDATE)
        self._scheduled_at = scheduled_at
        yield
        self._rates.follow(self._caution.lr_factor, self._caution.momentum_exponent)
        self._repair_optimizers(status := self._method.status)
        if status.rejoined and (self._registered.shared or (self._stepping and self._stepping.best)):
            self._take_introduction()
        self._checkpointer.note_weights()
        self.report(Event.SETTLE)

    def _repair_optimizers(self, status: TrainerStatus) -> None:
        """Resets optimizer moments that are infinite or NaN, after the C++ trainer has replaced parameters that were not finite.

        It also checks them whenever this peer has received the run's state."""
        before = self._non_finite_rounds
        self._non_finite_rounds = status.non_finite_rounds
        if (before != status.non_finite_rounds or status.state_received) and reset_poisoned_moments(self._optimizers):
            warnings.warn("this peer has reset the moments of its optimizer that were infinite or not a number", stacklevel=1)

    def step(self, samples: float | None, note: Callable[[TrainerStatus], None]) -> TrainerStatus:
        """Counts one optimizer step, lets the trainer synchronize, and returns its status.

        `note` is called with that status before a checkpoint of this step can be written."""
        with self._updating(self._steps + 1):
            note(status := self._step(samples))
        self._checkpointer.after_step(status)
        return status

    def _step(self, samples: float | None) -> TrainerStatus:
        self._data.check_use()
        self._final_model.forget()
        self._pacer.note_step(self._span, self._due)
        self._refuse_missing()
        if self._traits.counts_samples and ((weight := self._weigh_step())[0] or samples):
            self._program.step_weight = (float(samples), WeightUnit.SAMPLES) if samples else weight
        status, step = self._after_step(self._method.step())
        self._steps += 1
        self._rates.count_step()
        self._data.note_step(skipped=step - self._steps)
        self._follow(step)
        self._span = self._span[1], step
        self._due = set()
        return status

    def _weigh_step(self) -> tuple[float, WeightUnit]:
        return self._data.step_weight()

    def _after_step(self, status: TrainerStatus) -> tuple[TrainerStatus, int]:
        return status, status.inner_steps

    def _follow(self, step: int) -> None:
        """Advances the step count and the schedulers to the run's `step`.

        That step can be ahead by more than one with AutoDiLoCo, `quorum` or `round_s`, or after a lost connection."""
        self._pacer.skip(self._steps, self._last_scheduled(step))
        self._steps = step

    def _last_scheduled(self, step: int) -> int:
        """Returns `step`, limited to the length of the run, because a scheduler can be undefined beyond the run's last step."""
        return step if self._total_steps is None else min(step, max(self._total_steps, self._steps))

    def _between_steps(self, call: Callable[[], TrainerStatus]) -> None:
        with self._updating(self._steps):
            status = call()
            if self._UNIT == "step":
                self._follow(status.inner_steps)
        if status.left or status.run_finished:
            self._on_end()

    def synchronize(self) -> None:
        if self._life.in_run and self._traits.has_full_sync:
            self._between_steps(lambda: self._calls.synchronize(None))
            if self._life.in_run:
                self._checkpointer.before_validation()

    # ---- The end

    def finish(self, is_early_stop: bool, before_average: Callable[[], None]) -> None:
        """Calls `before_average`, makes the last average with the other members, saves and disconnects.

        If it raises, the caller must call `leave`."""
        self._rates.restore()
        self.report(Event.UPDATE)
        status = self._method.status
        if not status.left and not (self._calls.phase is Phase.FINISHED and status.run_finished):
            before_average()
            length = max(self.length or 0, self._received.parts.get("length") or 0)
            if status.run_finished or (self.length is not None and self.position.count >= length):
                self._data.report_unread()
                self._program.patience_s = _WAIT_AT_END_S
            if (cause := StopCause.EARLY_STOP if is_early_stop else self._life.stop_cause) is not None and not self.done:
                self._calls.report(StepReport(stop_cause=cause))
            self._scheduled_at = self._steps
            with self._method._staying():
                self._method.finish()
        self._end(is_orderly=True)

    def leave(self) -> None:
        # An exception can have interrupted the optimizer's step while its learning rates were scaled.
        self._rates.restore()
        if self._life.in_run:
            self._end(is_orderly=False)

    def _end(self, is_orderly: bool) -> None:
        close = functools.partial(self._close, is_orderly)
        longest = max(self._calls.run.record.length, self._received.parts.get("length") or 0) if is_orderly else 0
        self._checkpointer.end(Ending(is_orderly, 0 < (self.length or 0) < longest, close))

    def _close(self, is_orderly: bool = True) -> None:
        if self._life.in_run:
            self.report(Event.STOP)
        try:
            self._method._end_block(None if is_orderly else RuntimeError)
        finally:
            if (island := self._island) and (self._owns_island or self._method._has_left):
                island.close()
