"""Makes the calls of the C++ trainer. `_tensors` moves the model's tensors around them, and `_replicas` adapts them to islands.

The other layers know it only by the groups of calls in `_calls`."""

from __future__ import annotations

import contextlib
import time
import warnings
import weakref
from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import Any, TypeVar, cast

import torch

from ... import _pccl
from ..._communicator import Communicator
from ..._enums import Method, Result
from ..._errors import PCCLError, Reason
from ..._pccl import Setup, StepReport
from ..._serving import _tell
from ..._tensors import view
from .._base._launcher import refusal
from .._base._unfinished import end_without_export
from .._model._beside_frozen import BesideFrozen
from .._model._changed_buffers import ChangedBuffers
from .._model._copies import description_of, open_library
from .._model._layouts._choice import choose_cut
from .._model._layouts._cut import Cut
from .._model._layouts._holders import Holders
from .._model._layouts._island import IslandError
from .._model._layouts._part import by_name
from .._model._layouts._recut import Recut
from .._model._layouts._transfer import Allocator, State, for_library
from .._model._model import Additions, Mirror, Model, local_part
from .._model._program_state import Hooks, ProgramState, Record, Scope
from ._calls import Taken
from ._caution import Caution
from ._context import Context
from ._queued_steps import QueuedSteps
from ._queued_watch import QueuedWatch
from ._readers import Readers
from ._record import Driver, Phase, RunFacts
from ._status import TrainerStatus
from ._tensors import Access, Call, Tensors

_REMEDIES: dict[int, str] = {Reason.FROZEN_DIFFERS: "share_frozen=False", Reason.BUFFER_DIFFERS: "share_buffers=False"}
"""The setting to suggest when the run refuses a peer because a frozen parameter or a buffer differs, by the error's reason."""

_Value = TypeVar("_Value")
_WATCHED_STEPS = 1024
_WATCHED_CHANGES = 8
"""With `Traits.measures_cost`, the check that the inner optimizer does not overwrite an average covers only this many outer steps
in each period of `_WATCHED_STEPS` steps."""


class Role:
    """Makes the calls of the C++ trainer for a process that is a member of the run. The replicas of an island use subclasses."""

    def __init__(
        self,
        model: Model,
        context: Context,
        program: ProgramState,
        caution: Caution,
        readers: Readers,
        buffers: ChangedBuffers | None,
    ) -> None:
        self._model = model
        self._context = context
        self._program = program
        self._caution = caution
        self._readers = readers
        self._buffers = buffers
        program.add("iterates", Scope.MEAN, context.iterates.copies)
        program.add("thawing", Scope.MEAN, lambda: [local_part(model.thawing[name].tensor) for name in sorted(model.thawing)])
        self._beside_frozen = BesideFrozen(model, self._program)
        self._hooks = Hooks()
        self._lasting = Setup(driver=Driver.PROGRAM, run_steps=0)
        """The accumulated setup that is applied again whenever a new C++ trainer replaces the present one."""
        self._is_weighed_by_program = False
        self._own_communicator: Communicator | None = None
        """The communicator if `join` makes the connection, and None if the program has connected it."""
        self._recut: Recut | None = None
        """The adapter that replaces the C++ trainer if the run's shards differ from this machine's. `_library` is then the same
        object."""
        # The callbacks hold a weak reference, because a reference cycle would keep the outer state in memory after its last use.
        me = weakref.proxy(self)
        self._tensors = Tensors(model, context, self._hooks, lambda: me._library)
        self._library: _pccl.Trainer = self._open()
        self._queued = QueuedSteps(model)
        self._queued_watch: QueuedWatch | None = None
        self._steps_counted = 0
        self._changes = 0
        """The outer steps that have been checked for an inner optimizer that overwrites them, in the present period."""

    # ---- The three structs

    def set_up(self, setup: Setup) -> None:
        self._library.set_up(setup)
        self._lasting.update(setup.without("definition", "first_step", "record", "directory"))

    def report(self, report: StepReport) -> None:
        """Passes the program's observations to the C++ trainer. Once the program has reported a weight, `step` adds none of its
        own."""
        self._library.report(report)
        self._is_weighed_by_program |= report.weight is not None

    @property
    def run(self) -> RunFacts:
        return RunFacts.of(self._library.run_facts())

    @property
    def is_closed(self) -> bool:
        """Whether the C++ trainer is closed. Unlike `run`, this does not wait for a call of another thread."""
        return self._library.closed

    @property
    def phase(self) -> Phase:
        """Returns the trainer's phase. Unlike `run`, it does not wait for a background round. A closed trainer keeps its last
        phase."""
        return self._library.phase()

    @property
    def status(self) -> TrainerStatus:
        return TrainerStatus._of(*self._library.status())

    # ---- Before the join

    def _arguments(self) -> tuple[Method, dict[str, Any]]:
        return self._context.method, self._context.settings

    def _open(self) -> Any:
        library = open_library(self._model, self._context.communicator, *self._arguments())
        library.set_up(self._lasting)
        return library

    def include(self, additions: Additions) -> None:
        """Adds the optimizer's additional tensors to a trainer that was made without them, if it has not joined yet.

        A trainer that has loaded the state of a run keeps the tensors of that state."""
        status = self.status
        if (additions.outside or additions.expected) and self.phase is Phase.MADE and not status.lineage:
            self._model.collect(additions)
            self._library = self._open()
            if status.inner_steps:
                self.set_up(Setup(first_step=status.inner_steps))

    def carry(self, find: Callable[[], dict[str, torch.Tensor]]) -> None:
        """Registers the tensors that `find` returns, so that newcomers receive them like frozen parameters."""
        self._library.share([(mirror.key, mirror.library_view(), False) for mirror in self._model.carry(find)])
        self._library.set_up(description_of(self._model))

    @contextlib.contextmanager
    def _rearranged(self, names: list[str]) -> Iterator[None]:
        """Replaces the C++ trainer by one that trains the tensors `names`, and undoes that if the `with` block raises.

        It may be used only before the first join."""
        library = self._library
        before = set(self._model.names())
        self._tensors.forget_requests()
        try:
            self._model.arrange(names)
            for mirror in self._model.trained:
                if mirror.name not in before and mirror.name in self._model.dormant_in_checkpoint:
                    mirror.lie_dormant()
            self._library = self._open()
            yield
        except BaseException:
            self._library = library
            self._model.arrange(list(before))
            for mirror in self._model.given:
                mirror.dormant = False
            raise

    # ---- The join

    def join(self, limit: float | None, own_communicator: Communicator | None = None) -> None:
        """Joins the run, and gives the model the run's state. `own_communicator` is given if this call makes the connection."""
        self._own_communicator = own_communicator or self._own_communicator
        self._model.reshard()
        try:
            self._call(lambda: self._join(limit), Access.SEARCH)
        except (PCCLError, IslandError) as error:
            if error._reason != Reason.RUN_FINISHED or self.phase is not Phase.MADE:
                raise
            # The run has already finished. Exit, because the rest of the program would save an untrained model.
            end_without_export(can_continue=False)
        self._context.masters.tell()

    def _join(self, limit: float | None) -> tuple[Any, ...]:
        if not self._context.takes_any_cut or self.phase is not Phase.MADE:
            return self._enter(limit)
        holders = Holders(self._model, self._context.island)
        if not self._recut:
            self._propose_cut(holders)
        while True:
            try:
                return self._enter(limit)
            except PCCLError as error:
                if error.result != Result.INVALID_USAGE or self._library.closed or not (cut := self._cut_of_run()):
                    raise
            self._adopt_cut(Cut.parse(cut), holders)

    def _cut_of_run(self) -> str:
        return self._recut.cut_of_run() if self._recut else self.run.cut

    def _propose_cut(self, holders: Holders) -> None:
        """Chooses the division of the model into shards (the cut) that this machine proposes to the run.

        It proposes none if the program has connected or has chosen peer groups itself, because that fixes each process's
        shard."""
        arguments = self._own_communicator._arguments if self._own_communicator else None
        if arguments is not None and (self._context.island or not (arguments.get("peer_group") or arguments.get("island"))):
            cut, is_own = choose_cut(self._model, holders, self._context.is_auto)
            if cut and not is_own:
                return self._adopt_cut(cut, holders)
            island, parts = arguments.get("island") or (0, 0)
            self._library.set_up(Setup(island=_pccl.IslandPlace(island=island, parts=parts, cut=cut.text if cut else "")))

    def _adopt_cut(self, cut: Cut, holders: Holders) -> None:
        """Replaces the C++ trainer by a `Recut`, which converts between this machine's shards and those of the plan `cut`.

        A loaded state moves to the new shards, because it can be more advanced than the run's."""
        assert self._own_communicator is not None
        if holders.own and holders.count > 1:
            words = f"each of its processes has its own '{min(holders.own)}', and the run has one. Give all machines one layout"
            raise refusal(IslandError(f"this island cannot join: {words}"))
        record = self.run.record
        steps = self.status.inner_steps
        state = State()
        holders.check_equal((steps, is_loaded := record.lineage != 0))
        if is_loaded:
            self.snapshot(state.room)
            holders.check_equal(sorted(state.dense.keys() - {"left"}))
        self._library.close()
        self._tensors.leave_to_parts()
        self._recut = Recut(self._model, holders, cut, self._own_communicator, self._context.method, self._context.settings)
        self._model.is_recut = True
        self._recut.set_up(self._lasting)
        self._library = cast(_pccl.Trainer, self._recut)
        if is_loaded:
            self._recut.load_state(state, record.as_setup())
        elif steps:
            self.set_up(Setup(first_step=steps))

    def _enter(self, limit: float | None) -> tuple[Any, ...]:
        # The hooks hold weak references, because Python's garbage collector cannot see references that the C++ trainer holds.
        model = weakref.proxy(self._model)
        program = weakref.proxy(self._program)
        record = self._hooks.of(lambda: program.record()) if program.parts(Scope.RUN) else None
        has_further = self._hooks.of(self._program.directory.is_ahead) if self._program.directory else None
        self._library.set_program(self._hooks.of(lambda: model.update_frozen()), record, program.stream, has_further)
        frozen = model.frozen_samples()
        try:
            self._library.join(limit)
        except PCCLError as error:
            if error._reason == Reason.RUN_FINISHED:
                _tell(error.message)
            if error._reason not in _REMEDIES:
                raise
            raise error._reworded(f"{error.message}, or set {_REMEDIES[error._reason]} at every peer") from None
        self._tensors.take_thawed()
        replaced = [name for name, now in model.frozen_samples().items() if not torch.equal(now, frozen[name])]
        if self._beside_frozen and (refusal := self._beside_frozen.compare(Record(self._library.introduction()[0]), replaced)):
            raise PCCLError(Result.INVALID_USAGE, "pcclTrainerJoin", refusal)
        if replaced:
            _tell(
                f"the run's values have replaced this peer's frozen parameters, such as '{replaced[0]}'. "
                "share_frozen=False keeps a peer's own"
            )
        return self._library.status()

    def can_return_from(self, error: BaseException) -> bool:
        """Returns whether the peer can recover from `error` by loading a newer checkpoint from its directory and joining again.

        An island or a resharded machine cannot: its processes must start again, as after any other loss of their run."""
        is_behind = isinstance(error, PCCLError) and error._reason == Reason.BEHIND_DIRECTORY
        return is_behind and not self._context.island and not self._model.is_recut

    def _return_from_directory(self, error: PCCLError) -> TrainerStatus:
        """Loads the directory's newer checkpoint and joins again, if `error` says that this peer is behind it. Raises any other
        error.

        It makes a new C++ trainer, because only a new one can load a state."""
        while (directory := self._program.directory) and self.can_return_from(error):
            self._library.close()
            self._library = self._open()
            self._tensors.forget_requests()
            self._caution.forget_reports()
            directory.load()
            try:
                self.join(None)
                self._context.masters.watch.forget()
                return replace(self.status, rejoined=True, state_received=True)
            except PCCLError as again:
                error = again
        raise error

    def introduction(self) -> tuple[Record, int]:
        """Returns the program state that was received at the join, and the index of this peer's data order (its stream).

        Call it after `join`, in all processes of an island."""
        record, stream = self._library.introduction()
        return Record(record), stream

    # ---- Training

    def step(self, limit: float | None, ends_round: bool) -> TrainerStatus:
        library = self._library
        if self._context.traits.counts_samples and not self._is_weighed_by_program:
            weight, unit = self._program.step_weight
            library.report(StepReport(weight=weight * self._readers.place()[1], weight_unit=unit))
        if self._context.is_auto and (news := self._caution.news(self._context.masters.optimizers)):
            library.report(news)
        due = ends_round or self._is_step_due(limit)
        try:
            status = self._make_step(lambda: library.step(limit, ends_round), due)
        except PCCLError as error:
            return self._return_from_directory(error)
        return self._with_buffers(status)

    def _make_step(self, step: Call, due: bool) -> TrainerStatus:
        """Makes one step of the C++ trainer and returns its status. `due` is true if the trainer may use the parameters in it."""
        self._steps_counted += 1
        if self._steps_counted % _WATCHED_STEPS == 0:
            self._changes = 0
        measures_cost = self._context.traits.measures_cost
        is_on_gpu = not self._model.is_recut and self._queued.are_possible()
        is_watched = not measures_cost or self._changes < _WATCHED_CHANGES
        if due and is_on_gpu and not measures_cost:
            self._queued.lend_staging(self._library)
        # The two ways of watching have different samples, and a model can move between a GPU and the host.
        if not is_watched or (is_on_gpu and measures_cost) != bool(self._queued_watch):
            self._context.masters.watch.forget()
            self._queued_watch = QueuedWatch(self._context.masters) if is_watched and is_on_gpu and measures_cost else None
        try:
            if self._queued_watch:
                status = self._step_with_queued_watch(step, due, self._queued_watch)
            else:
                status = (self._watched_step if is_watched else self._timed_step)(step, due)
        finally:
            self._model.is_queued = False
        self._changes = 0 if status.world_grew else self._changes + status.outer_step
        return status

    def _timed_step(self, call: Call, due: bool) -> TrainerStatus:
        """Makes a step, and reports the time of the copies and checks around it to the C++ trainer, which plans its rounds with
        that."""
        library = self._library
        queues = due and not self._model.is_recut and self._queued.are_possible()
        self._model.is_queued = queues
        waits = due and (not queues or self._queued.was_refused)
        if waits and not (first := local_part(self._model.trained[0].tensor)).is_cpu and first.numel():
            # Wait for the GPU before the timer starts, because the program's own GPU work is no cost of the trainer.
            first[(0,) * first.ndim].cpu()
        start = time.perf_counter()

        def untimed() -> tuple[Any, ...]:
            nonlocal start
            # The cost is reported only in a step that uses the parameters. Otherwise it would be subtracted from the next step's
            # time.
            if due:
                library.report(StepReport(cost_s=time.perf_counter() - start))
            with self._queued.around_call(library) if queues else contextlib.nullcontext():
                fields = call()
            start = time.perf_counter()
            return fields

        access = Access.NONE if not due else Access.IN_PLACE if self._tensors.places.are_ready() else Access.COPIES
        if access is not Access.IN_PLACE:
            self._look_at_model(due, samples=False)
        status = self._call(untimed, access)
        if access is Access.COPIES:
            self._tensors.places.remember()
        if due:
            self._tensors.tell_masters()
            library.report(StepReport(cost_s=time.perf_counter() - start))
        return status

    def _look_at_model(self, due: bool, samples: bool) -> torch.Tensor | None:
        watch = self._context.masters.watch
        try:
            self._model.reshard()
            self._model.refresh() if due else self._model.glance()
            before = watch.sample() if samples else None
            if before is not None and watch.is_armed:
                self._context.masters.look(before)
        except BaseException as error:
            self._give_up(error)
            raise
        return before

    def _watched_step(self, call: Call, due: bool) -> TrainerStatus:
        """Makes a step, and samples the parameters around it to detect an inner optimizer that overwrites the averages."""
        watch = self._context.masters.watch
        trained = len(self._model.trained)
        before = self._look_at_model(due, samples=watch.is_armed or due)
        status = self._call(call, Access.COPIES if due else Access.NONE)
        if not due:
            if self._context.traits.applies_on_arrival or self._library.is_due():
                watch.rest(watch.sample() if before is None else before)
            else:
                watch.skip()
            return status
        assert before is not None
        has_changed = status.outer_step or status.state_received or status.rejoined or trained != len(self._model.trained)
        if not torch.equal(before, after := watch.sample()) or has_changed or self._context.traits.applies_on_arrival:
            self._tensors.tell_masters()
        watch.changed(before, after)
        # An average of this peer's steps alone changes the model only by a rounding error, so it cannot reveal an overwrite.
        if self._context.traits.applies_on_arrival and status.contributors - status.late < 2:
            watch.forget()
        return status

    def _step_with_queued_watch(self, call: Call, due: bool, watch: QueuedWatch) -> TrainerStatus:
        """Makes a step as `_watched_step` does, but waits for no sample from the GPU."""
        device = self._model.trained[0].memory.device
        try:
            self._model.reshard()
            watch.judge()
            samples = [watch.sample(device)]
        except BaseException as error:
            self._give_up(error)
            raise
        status = self._timed_step(call, due)
        watch.add([*samples, watch.sample(device)] if due else samples, status.contributors - status.late < 2)
        return status

    def _is_step_due(self, limit: float | None) -> bool:
        return self._library.is_due(limit)

    def is_due(self) -> bool:
        return self._library.is_due()

    def synchronize(self, limit: float | None) -> TrainerStatus:
        return self._without_step(lambda buffers: self._library.synchronize(buffers, limit))

    def take_samples(self, epoch: int, most: int, ahead: int, waits: bool = False) -> Taken:
        """Takes up to `most` samples of a shared epoch for this peer, and predicts up to `ahead` samples that will follow.

        With `waits`, it synchronizes with the run until it has samples, the epoch has ended, or this peer must end."""
        if not waits:
            return self._take_ready(lambda: self._library.take_samples(epoch, most, ahead))
        taken: list[Taken] = []
        self._without_step(lambda buffers: taken.append(self._library.take_samples(epoch, most, ahead, buffers)))
        return (self._of_first_replica(taken) or [([], [], self.status.inner_steps, 0, 0, 0, self.status.epoch)])[0]

    def take_shards(self, count: int, key: int, wanted: int) -> tuple[list[tuple[int, int]], bool]:
        """Returns the place and the position of each open shard, after it has opened up to `wanted` of this peer's loans.

        It also returns whether the pass has a free shard."""
        return self._take_ready(lambda: self._library.take_shards(count, key, wanted))

    def await_shards(self, count: int, key: int, wanted: int, returns_samples: bool) -> None:
        self._without_step(lambda buffers: self._library.await_shards(count, key, wanted, returns_samples, buffers))

    def _take_ready(self, take: Callable[[], _Value]) -> _Value:
        """Makes a call that leaves the parameters alone, and gives all replicas its result."""
        return take()

    def _of_first_replica(self, own: _Value) -> _Value:
        return self._context.island.share_object(own) if self._context.island and self._context.island.replicas > 1 else own

    def _without_step(self, sync: Callable[[bytes], None]) -> TrainerStatus:
        def call() -> tuple[Any, ...]:
            sync(self._buffers.save() if self._buffers else b"")
            return self._library.status()

        self._model.reshard()
        try:
            status = self._call(call, Access.SEARCH)
        except PCCLError as error:
            return self._return_from_directory(error)
        self._context.masters.watch.forget()
        self._tensors.tell_masters()
        return self._with_buffers(status)

    def _with_buffers(self, status: TrainerStatus) -> TrainerStatus:
        if self._buffers is not None and status.run_model:
            self._buffers.load(self._of_first_replica(self._library.take_attachment()))
        return status

    def _call(self, call: Call, access: Access) -> TrainerStatus:
        try:
            if access in (Access.COPIES, Access.SEARCH):
                self._model.mend_thawing()
                self.fetch(look=access is Access.SEARCH)
            status = self._tensors.call(call, access)
        except BaseException as error:
            self._give_up(error)
            raise
        if access is not Access.NONE:
            self._caution.follow(status)
        return status

    def _give_up(self, error: BaseException) -> None:
        """Reacts to a failed call of the C++ trainer. It does nothing here, but the first replica of an island closes the
        island."""

    # ---- The end

    def finish(self, limit: float | None, last_round: bool) -> TrainerStatus:
        self._model.reshard()
        status = self._call(lambda: self._library.finish(limit, last_round), Access.SEARCH)
        if self.phase is Phase.FINISHED:
            if self._buffers is not None and (newer := self._of_first_replica(self._library.take_attachment())):
                self._buffers.load(newer)
            self._program.end(lambda values, averaged: self._make_equal(values, averaged, limit))
        self._context.masters.tell()
        return status

    def _make_equal(self, values: torch.Tensor, averaged: int, limit: float | None) -> None:
        try:
            if self._recut:
                return self._recut.make_equal(values, averaged, self._program.patience_s, limit)
            self._library.make_equal(view(values, "values", writable=True), averaged, self._program.patience_s, limit)
        except PCCLError as error:
            warnings.warn(
                f"this peer may end with its own buffers, such as batch statistics: {error}", RuntimeWarning, stacklevel=6
            )

    def take_final_model(self, count: int) -> None:
        self._model.restored = frozenset(self._model.names())
        self._library.take_final_model(count)

    def confirm_end(self) -> bool:
        """Confirms to the run that the final model is saved. Returns False if the run has continued without this peer
        meanwhile."""
        return self._library.confirm_end()

    def note_other_end(self) -> None:
        """Records, after the last save, that the run has another final model than this peer's. The C++ trainer may already be
        closed."""
        self._library.note_other_end()

    def note_finished(self) -> None:
        """Tells the master that the program has come to its end without `finish`."""
        self._library.note_finished()

    def close(self) -> None:
        self._library.close()

    # ---- The outer state

    def fetch(self, look: bool = True) -> None:
        self._tensors.fetch(look)

    def relocate(self, mirror: Mirror) -> None:
        """Tells the C++ trainer that this tensor has moved to other memory."""
        self._library.relocate(mirror.key, mirror.library_view())

    def _fetch_local(self) -> None:
        """Gives the C++ trainer the model's present values, in the cases in which it reads them instead of the outer parameters.

        The method Local makes no outer steps, and an AutoDiLoCo peer that is alone can postpone them."""
        is_alone = self._context.traits.applies_on_arrival and not self._tensors.is_in_call and self.status.world_size == 1
        if (self._context.traits.is_local or is_alone) and self.phase is Phase.TRAINING:
            self.fetch()

    def outer_parameters(self) -> dict[str, torch.Tensor]:
        self._fetch_local()
        return self._tensors.outer_parameters(self._copy_of_outer())

    def _copy_of_outer(self) -> dict[str, torch.Tensor]:
        """Returns the outer parameters by name, or an empty dictionary if the caller can read them directly from the C++
        trainer."""
        if not self._recut:
            return {}
        self._recut.keep_held_steps()
        wants = {"parameters"}.__contains__
        self.snapshot((state := State(wants)).room, wants)
        return by_name(self._model.trained, state.dense["parameters"])

    def snapshot(self, room: Allocator, wants: Callable[[str], bool] = lambda _: True) -> None:
        """Writes the trainer's state into the memory that the allocator `room` provides.

        `wants` selects the dense parts of the state by name, and `room` must skip the parts that `wants` refuses."""
        if self._recut:
            return self._recut.snapshot(room, wants)
        with Hooks() as hooks:
            self._library.snapshot(hooks.of(for_library(room)))

    def begin_snapshot(self, room: Allocator, wants: Callable[[str], bool]) -> _pccl.OuterCopy | None:
        """Takes a snapshot as `snapshot` does, but can leave its large parts to a copy in the background, which it returns."""
        if self._recut:
            self._recut.snapshot(room, wants)
            return None
        with Hooks() as hooks:
            copy: _pccl.OuterCopy | None = self._library.snapshot(hooks.of(for_library(room)), may_leave=True)
        return copy

    def set_departure_room(self, room: Allocator) -> None:
        """Sets the allocator for the snapshot that is taken before the peer leaves and discards its steps that are not
        averaged."""
        if self._recut:
            return self._recut.set_departure_room(room)
        self._library.set_departure_room(self._hooks.of(for_library(room)))

    def save(self, file: str, exact: bool) -> None:
        if self._recut:
            self._recut.check_is_idle()
            self.fetch()
            return self._recut.save(file, exact, self._lasting.epochs)
        self.fetch() if exact else self._fetch_local()
        self._library.save(file, exact)

    def load(self, file: str) -> None:
        """Loads a checkpoint file before the join. The file decides which of the initially frozen parameters are now trained."""
        if self._recut:
            raise PCCLError(
                Result.INVALID_USAGE, "pcclTrainerLoad", "the trainer has joined already. Load checkpoints before join"
            )
        model = self._model
        is_new = self.phase is Phase.MADE and not self._library.closed
        model.reshard()
        self.fetch()
        names = [name.decode(errors="replace") for name in _pccl.names_in_checkpoint(file)] if is_new else []
        differs = set(names) != set(model.names()) and model.can_arrange(names, model.completes_checkpoints)
        with self._rearranged(names) if differs else contextlib.nullcontext():
            self._library.load(file)
        model.put(given_too=False)
        self._context.masters.tell()

    def load_snapshot(self, state: State, is_resharded: bool, names: list[str] | None) -> None:
        """Loads a state from memory. `names` lists the tensors that the state trains, or is None if they are the same as the
        model's."""
        self.fetch()
        with self._rearranged(names) if names is not None else contextlib.nullcontext():
            state.load_into(self._library, is_resharded)
        self._model.put(given_too=False)

    def load_steps(self, outer_steps: int, inner_steps: int) -> None:
        raise ValueError(
            "invalid argument: state is that of a replica that follows, which has no outer state. Pass that of the first replica"
        )
