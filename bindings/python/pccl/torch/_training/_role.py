"""Makes the calls of the C++ trainer. `_tensors` moves the model's tensors around them, and `_replicas` adapts them to islands.

The other modules pass their facts to the C++ trainer through `set_up` and `report`, and learn the state of the run through `run`.
src/train/trainer_interface.h describes the fields of all three."""

from __future__ import annotations

import contextlib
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
from .._island import Island, IslandError
from .._layouts._choice import choose_cut
from .._layouts._cut import Cut
from .._layouts._holders import Holders
from .._layouts._part import by_name
from .._layouts._recut import Recut
from .._layouts._transfer import Allocator, State, for_library
from .._model import Additions, Mirror, Model, local_part
from .._state._beside_frozen import BesideFrozen
from .._state._changed_buffers import ChangedBuffers
from .._state._copies import description_of, open_library
from .._state._program_state import Hooks, ProgramState, Record, Scope
from ._caution import Caution
from ._context import Context
from ._readers import Readers
from ._record import Driver, Phase, RunFacts
from ._status import TrainerStatus
from ._tensors import Access, Call, Steps, Tensors

_REMEDIES: dict[int, str] = {Reason.FROZEN_DIFFERS: "share_frozen=False", Reason.BUFFER_DIFFERS: "share_buffers=False"}
"""The setting to suggest when the run refuses a peer because a frozen parameter or a buffer differs, by the error's reason."""

_Value = TypeVar("_Value")
Taken = tuple[list[tuple[int, int]], list[tuple[int, int]], int, int, int, int]
"""The result of a request for samples: the ranges (first, count) of sample indices that the program has taken, the ranges that
will probably follow, the run's count of samples, the id of its shuffle algorithm, the batches of the next step (the status's
`accumulation`), and the most samples for which a member has asked."""


def can_read_directory(error: PCCLError, model: Model, context: Context) -> bool:
    """Returns whether the peer can recover from `error` by loading a newer checkpoint from its directory and joining again.

    An island or a resharded machine cannot: its processes must start again, as after any other loss of their run."""
    return error._reason == Reason.BEHIND_DIRECTORY and not context.island and not model.is_recut


class Role:
    """Makes the calls of the C++ trainer for a process that is a member of the run. The replicas of an island use subclasses."""

    def __init__(self, model: Model, context: Context) -> None:
        self.model = model
        self.context = context
        self.program = ProgramState()
        self.program.add("iterates", Scope.MEAN, context.iterates.copies)
        self.program.add(
            "thawing", Scope.MEAN, lambda: [local_part(model.thawing[name].tensor) for name in sorted(model.thawing)]
        )
        self.caution = Caution()
        self.readers = Readers()
        self._beside_frozen = BesideFrozen(model, self.program)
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
        self.buffers = ChangedBuffers(model) if context.traits.has_full_sync else None
        self._steps = Steps(model, context, self._tensors, lambda *given: me._call(*given), lambda error: me._give_up(error))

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
        return self.context.method, self.context.settings

    def _open(self) -> Any:
        library = open_library(self.model, self.context.communicator, *self._arguments())
        library.set_up(self._lasting)
        return library

    def include(self, additions: Additions) -> None:
        """Adds the optimizer's additional tensors to a trainer that was made without them, if it has not joined yet.

        A trainer that has loaded the state of a run keeps the tensors of that state."""
        status = self.status
        if (additions.outside or additions.expected) and self.phase is Phase.MADE and not status.lineage:
            self.model.collect(additions)
            self._library = self._open()
            if status.inner_steps:
                self.set_up(Setup(first_step=status.inner_steps))

    def carry(self, find: Callable[[], dict[str, torch.Tensor]]) -> None:
        """Registers the tensors that `find` returns, so that newcomers receive them like frozen parameters."""
        self._library.share([(mirror.key, mirror.library_view(), False) for mirror in self.model.carry(find)])
        self._library.set_up(description_of(self.model))

    @contextlib.contextmanager
    def _rearranged(self, names: list[str]) -> Iterator[None]:
        """Replaces the C++ trainer by one that trains the tensors `names`, and undoes that if the `with` block raises.

        It may be used only before the first join."""
        library = self._library
        before = set(self.model.names())
        self._tensors.forget_requests()
        try:
            self.model.arrange(names)
            for mirror in self.model.trained:
                if mirror.name not in before and mirror.name in self.model.dormant_in_checkpoint:
                    mirror.lie_dormant()
            self._library = self._open()
            yield
        except BaseException:
            self._library = library
            self.model.arrange(list(before))
            for mirror in self.model.given:
                mirror.dormant = False
            raise

    # ---- The join

    def join(self, limit: float | None, own_communicator: Communicator | None = None) -> None:
        """Joins the run, and gives the model the run's state. `own_communicator` is given if this call makes the connection."""
        self._own_communicator = own_communicator or self._own_communicator
        self.model.reshard()
        try:
            self._call(lambda: self._join(limit), Access.SEARCH)
        except (PCCLError, IslandError) as error:
            if error._reason != Reason.RUN_FINISHED or self.phase is not Phase.MADE:
                raise
            # The run has already finished. Exit, because the rest of the program would save an untrained model.
            end_without_export(can_continue=False)
        self.context.masters.tell()

    def _join(self, limit: float | None) -> tuple[Any, ...]:
        if not self.context.takes_any_cut or self.phase is not Phase.MADE:
            return self._enter(limit)
        holders = Holders(self.model, self.context.island)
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
        if arguments is not None and (self.context.island or not (arguments.get("peer_group") or arguments.get("island"))):
            cut, is_own = choose_cut(self.model, holders, self.context.is_auto, bool(holders.own))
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
        self._recut = Recut(self.model, holders, cut, self._own_communicator, self.context.method, self.context.settings)
        self.model.is_recut = True
        self._recut.set_up(self._lasting)
        self._library = cast(_pccl.Trainer, self._recut)
        if is_loaded:
            self._recut.load_state(state, record.as_setup())
        elif steps:
            self.set_up(Setup(first_step=steps))

    def _enter(self, limit: float | None) -> tuple[Any, ...]:
        # The hooks hold weak references, because Python's garbage collector cannot see references that the C++ trainer holds.
        model = weakref.proxy(self.model)
        program = weakref.proxy(self.program)
        record = self._hooks.of(lambda: program.record()) if program.parts(Scope.RUN) else None
        has_further = self._hooks.of(self.program.directory.is_ahead) if self.program.directory else None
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

    def _return_from_directory(self, error: PCCLError) -> TrainerStatus:
        """Loads the directory's newer checkpoint and joins again, if `error` says that this peer is behind it. Raises any other
        error.

        It makes a new C++ trainer, because only a new one can load a state."""
        while (directory := self.program.directory) and can_read_directory(error, self.model, self.context):
            self._library.close()
            self._library = self._open()
            self._tensors.forget_requests()
            self.caution.forget_reports()
            directory.load()
            try:
                self.join(None)
                self.context.masters.watch.forget()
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
        if self.context.traits.counts_samples and not self._is_weighed_by_program:
            weight, unit = self.program.step_weight
            library.report(StepReport(weight=weight * self.readers.place()[1], weight_unit=unit))
        if self.context.is_auto and (news := self.caution.news(self.context.masters.optimizers)):
            library.report(news)
        due = ends_round or self._is_step_due(limit)
        try:
            status = self._steps.make(lambda: library.step(limit, ends_round), due)
        except PCCLError as error:
            return self._return_from_directory(error)
        return self._with_buffers(status)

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
            return self._take_ready_samples(epoch, most, ahead)
        taken: list[Taken] = []
        self._without_step(lambda buffers: taken.append(self._library.take_samples(epoch, most, ahead, buffers)))
        return (self._of_first_replica(taken) or [([], [], self.status.inner_steps, 0, 0, 0)])[0]

    def _take_ready_samples(self, epoch: int, most: int, ahead: int) -> Taken:
        return self._library.take_samples(epoch, most, ahead)

    def _of_first_replica(self, own: _Value) -> _Value:
        return self.context.island.share_object(own) if self.context.island and self.context.island.replicas > 1 else own

    def _without_step(self, sync: Callable[[bytes], None]) -> TrainerStatus:
        def call() -> tuple[Any, ...]:
            sync(self.buffers.save() if self.buffers else b"")
            return self._library.status()

        self.model.reshard()
        try:
            status = self._call(call, Access.SEARCH)
        except PCCLError as error:
            return self._return_from_directory(error)
        self.context.masters.watch.forget()
        self._tensors.tell_masters()
        return self._with_buffers(status)

    def _with_buffers(self, status: TrainerStatus) -> TrainerStatus:
        if self.buffers is not None and status.run_model:
            self.buffers.load(self._of_first_replica(self._library.take_attachment()))
        return status

    def _call(self, call: Call, access: Access) -> TrainerStatus:
        try:
            if access in (Access.COPIES, Access.SEARCH):
                self.model.mend_thawing()
                self.fetch(look=access is Access.SEARCH)
            status = self._tensors.call(call, access)
        except BaseException as error:
            self._give_up(error)
            raise
        if access is not Access.NONE:
            self.caution.follow(status)
        return status

    def _give_up(self, error: BaseException) -> None:
        """Reacts to a failed call of the C++ trainer. It does nothing here, but the first replica of an island closes the
        island."""

    # ---- The end

    def finish(self, limit: float | None, last_round: bool) -> TrainerStatus:
        self.model.reshard()
        status = self._call(lambda: self._library.finish(limit, last_round), Access.SEARCH)
        if self.phase is Phase.FINISHED:
            if self.buffers is not None and (newer := self._of_first_replica(self._library.take_attachment())):
                self.buffers.load(newer)
            self.program.end(lambda values, averaged: self._make_equal(values, averaged, limit))
        self.context.masters.tell()
        return status

    def _make_equal(self, values: torch.Tensor, averaged: int, limit: float | None) -> None:
        try:
            if self._recut:
                return self._recut.make_equal(values, averaged, self.program.patience_s, limit)
            self._library.make_equal(view(values, "values", writable=True), averaged, self.program.patience_s, limit)
        except PCCLError as error:
            warnings.warn(
                f"this peer may end with its own buffers, such as batch statistics: {error}", RuntimeWarning, stacklevel=6
            )

    def take_final_model(self, count: int) -> None:
        self.model.restored = frozenset(self.model.names())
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
        is_alone = self.context.traits.applies_on_arrival and not self._tensors.is_in_call and self.status.world_size == 1
        if (self.context.is_local or is_alone) and self.phase is Phase.TRAINING:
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
        return by_name(self.model.trained, state.dense["parameters"])

    def snapshot(self, room: Allocator, wants: Callable[[str], bool] = lambda _: True) -> None:
        """Writes the trainer's state into the memory that the allocator `room` provides.

        `wants` selects the dense parts of the state by name, and `room` must skip the parts that `wants` refuses."""
        if self._recut:
            return self._recut.snapshot(room, wants)
        with Hooks() as hooks:
            self._library.snapshot(hooks.of(for_library(room)))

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
        model = self.model
        is_new = self.phase is Phase.MADE and not self._library.closed
        model.reshard()
        self.fetch()
        names = [name.decode(errors="replace") for name in _pccl.names_in_checkpoint(file)] if is_new else []
        differs = set(names) != set(model.names()) and model.can_arrange(names, model.completes_checkpoints)
        with self._rearranged(names) if differs else contextlib.nullcontext():
            self._library.load(file)
        model.put(given_too=False)
        self.context.masters.tell()

    def load_snapshot(self, state: State, is_resharded: bool, names: list[str] | None) -> None:
        """Loads a state from memory. `names` lists the tensors that the state trains, or is None if they are the same as the
        model's."""
        self.fetch()
        with self._rearranged(names) if names is not None else contextlib.nullcontext():
            state.load_into(self._library, is_resharded)
        self.model.put(given_too=False)

    def load_steps(self, outer_steps: int, inner_steps: int) -> None:
        raise ValueError(
            "invalid argument: state is that of a replica that follows, which has no outer state. Pass that of the first replica"
        )


def can_continue(role: Role) -> bool:
    """Returns whether a restart can continue the run that this peer has left."""
    return role.run.outcome.model == "open"


def end_if_left(role: Role, island: Island | None = None) -> None:
    """Raises `Unfinished` if this peer has left its run without the final model.

    It first waits for the other processes of `island`, which can still be saving, because a launcher ends all of them when the
    first one fails."""
    if role.status.left and not role.status.run_finished:
        if island is not None:
            island._await_others()
        end_without_export(can_continue(role))
