"""The calls of the library's trainer, with the work on the model's tensors around them. `_replicas` has those of islands."""

from __future__ import annotations

import contextlib
import enum
import time
import warnings
import weakref
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, replace
from typing import Any, TypeVar

import torch

from ... import _pccl
from ..._communicator import Communicator
from ..._enums import Method, OuterOptimizer, Result
from ..._errors import PCCLError, Reason
from ..._serving import _tell
from ..._tensors import view
from .._island import IslandError
from .._layouts._choice import check_parts_are_disjoint, choose_cut
from .._layouts._cut import Cut
from .._layouts._holders import Holders
from .._layouts._part import by_name
from .._layouts._recut import Recut
from .._layouts._transfer import Room, State, for_library
from .._masters import Masters
from .._model import Additions, Mirror, Model, local_part
from .._state import _state_bytes
from .._state._beside_frozen import BesideFrozen
from .._state._changed_buffers import ChangedBuffers
from .._state._copies import Copies, open_library
from .._state._places import Places
from .._state._program_state import Hooks, ProgramState, Record, Scope
from .._state._trained import Iterates
from ._caution import PLAIN, LossWatch, inner_memory
from ._queued_steps import QueuedSteps
from ._record import Driver, Outcome, RunRecord, RunState, WeightUnit
from ._status import TrainerStatus
from ._traits import TRAITS

_WATCHED_STEPS, _WATCHED_CHANGES = 1024, 8
"""With `Traits.measures_cost`, only the first changes in each run of this many steps are checked.
A check waits for a GPU, so there the time between checks doubles."""
_REMEDIES: dict[int, str] = {Reason.FROZEN_DIFFERS: "share_frozen=False", Reason.BUFFER_DIFFERS: "share_buffers=False"}
"""The settings that leave out a tensor for which the run has refused a peer."""

_Value = TypeVar("_Value")
Taken = tuple[list[tuple[int, int]], list[tuple[int, int]], int, int, int, int]
"""The ranges of places that the program has taken, those that will probably follow, the run's position, its shuffle, and the
status's `accumulation`."""


class Phase(enum.IntEnum):
    """As in src/train/life.h. A closed trainer keeps its last phase."""

    MADE, TRAINING, FAILED, FINISHED, DEPARTING, DEPARTED = range(6)


class Access(enum.Enum):
    """The work on the model's tensors that a call needs."""

    NONE = enum.auto()
    IN_PLACE = enum.auto()
    """The library has the tensors' own memory."""
    COPIES = enum.auto()
    SEARCH = enum.auto()
    """As COPIES, after the tensors are looked up by name."""


@dataclass(frozen=True)
class Setup:
    method: Method
    communicator: _pccl.Communicator | None
    settings: dict[str, Any]
    is_auto: bool
    takes_any_cut: bool

    def has_fixed_momentum(self) -> bool:
        is_chosen = self.settings.get("outer_optimizer") not in (OuterOptimizer.AUTO, OuterOptimizer.SGD)
        return is_chosen and self.settings.get("outer_momentum", 0) > 0.5


class Role:
    """A process that is a member of the run."""

    suffix = ""
    """Of this process's checkpoint files."""

    def __init__(self, model: Model, masters: Masters, setup: Setup, island: Any) -> None:
        self.model, self._masters, self._setup, self._island = model, masters, setup, island
        self.iterates = Iterates(masters.optimizers, setup.has_fixed_momentum())
        self.program = ProgramState()
        self.program.add("iterates", Scope.MEAN, self.iterates.copies)
        self.program.add(
            "thawing", Scope.MEAN, lambda: [local_part(model.thawing[name].tensor) for name in sorted(model.thawing)]
        )
        self._beside_frozen = BesideFrozen(model, self.program)
        self.completes = False
        """A checkpoint may lack trained tensors, which then have the model's values."""
        self.restored: frozenset[str] = frozenset()
        """Tensors to which `FinalModel` has given the final values after the end. The library has other values for them."""
        self._dormant: frozenset[str] = frozenset()
        self.directory: tuple[Callable[[int, int, int], bool], Callable[[], None]] | None = None
        self._hooks = Hooks()
        self._total_steps = 0
        self._epochs: list[int] = []
        self.step_weight = 1.0, WeightUnit.BATCHES
        """That of the next step in this process."""
        self._is_weighed_by_program = False
        self._asked: set[str] = set()
        self._is_in_call = False  # a signal handler can save during one
        self._driver = Driver.PROGRAM
        self.is_stopped_by_peer = False
        self.loss: float | None = None
        """The last one that the program has published."""
        self.loss_watch, self._caution, self._data_weight = LossWatch(), (0, False), 0.0
        self._scales_rate = self.has_rate_jumped = False
        self._accumulation = 0
        self._step_traits = 1, False
        self.lr_factor = self.momentum_exponent = self.for_sgd = 1.0
        """As of the last call that all replicas have followed. A sync in the background changes only the first one's status."""
        self._copies = Copies(model, self._hooks)
        self._written: list[tuple[str, int, int]] | None = None
        """The ranges that the last call has changed. None: it can have changed any."""
        self._parts_of_tensor = island.parts if island and not setup.takes_any_cut else 1
        """Those that average regions of one tensor in different processes. 1 until the cut is chosen."""
        self.own_communicator: Communicator | None = None
        """Set if `join` makes the connection."""
        self.recut: Recut | None = None
        """If set, `library` is this object too."""
        self.traits = TRAITS[setup.method]
        self.library: _pccl.Trainer = self._open()
        self.buffers = ChangedBuffers(model) if self.traits.has_full_sync else None
        self._steps = self._changes = 0
        self._places, self._queued = Places(model), QueuedSteps(model)

    def _arguments(self) -> tuple[Method, dict[str, Any]]:
        return self._setup.method, self._setup.settings

    def _open(self) -> Any:
        self._check(self.model.trained)
        return self._configured(open_library(self.model, self._setup.communicator, *self._arguments()))

    def _configured(self, library: Any) -> Any:
        if self._epochs:
            library.share_epochs(self._epochs)
        if self._scales_rate:
            library.scale_rate()
        if self._accumulation:
            library.divide_accumulation(self._accumulation)
            library.describe_steps(*self._step_traits)
        library.set_run_steps(self._total_steps)
        library.set_driver(self._driver)
        library.set_data_weight(self._data_weight)
        return library

    def _check(self, trained: list[Mirror]) -> None:
        if self._setup.is_auto:
            check_parts_are_disjoint(trained, self._parts_of_tensor)

    def include(self, additions: Additions) -> None:
        """For a trainer that was made without `additions`. One with the state of a run keeps the tensors of that state."""
        status = self.status
        if (additions.outside or additions.expected) and self.phase is Phase.MADE and not status.lineage:
            self.model.collect(additions)
            self.library = self._open()
            if status.inner_steps:
                self.start_at(status.inner_steps)

    def carry(self, find: Callable[[], dict[str, torch.Tensor]]) -> None:
        self.library.share([(mirror.key, mirror.library_view(), False) for mirror in self.model.carry(find)])
        self.library.describe(self.model.definition())
        self.library.set_optional(*self.model.optional())

    @contextlib.contextmanager
    def rearranged(self, names: list[str]) -> Iterator[None]:
        """Before the first join: replaces the library's trainer by one for these tensors, unless the block raises."""
        library, before = self.library, set(self.model.names())
        self._asked = set()
        try:
            self.model.arrange(names)
            for mirror in self.model.trained:
                if mirror.name not in before and mirror.name in self._dormant:
                    mirror.lie_dormant()
            self.library = self._open()
            yield
        except BaseException:
            self.library = library
            self.model.arrange(list(before))
            for mirror in self.model.given:
                mirror.dormant = False
            raise

    @property
    def phase(self) -> Phase:
        return Phase(self.library.phase())

    @property
    def status(self) -> TrainerStatus:
        status = TrainerStatus._of(*self.library.status())
        return replace(status, stopped_by_peer=True) if self.is_stopped_by_peer else status

    @property
    def is_local(self) -> bool:
        return self._setup.method == Method.LOCAL

    def own_connection(self, communicator: Communicator) -> None:
        self.own_communicator = communicator

    def use_directory(self, is_ahead: Callable[[int, int, int], bool], load: Callable[[], None]) -> None:
        """`is_ahead` compares the directory with a lineage, its roll-backs and its outer step. `load` loads its state."""
        self.directory = is_ahead, load

    def complete_checkpoints(self) -> None:
        self.completes = True

    def keep_dormant(self, names: Iterable[str]) -> None:
        """These frozen tensors of the next checkpoint stay apart from the averages."""
        self._dormant = frozenset(names)

    def note_restored(self, names: Iterable[str]) -> None:
        self.restored = frozenset(names)

    def note_loss(self, loss: float) -> None:
        self.loss = loss

    def note_stop_by_peer(self) -> None:
        self.is_stopped_by_peer = True

    def note_rates(self, has_jumped: bool, for_sgd: float) -> None:
        self.has_rate_jumped, self.for_sgd = has_jumped, for_sgd

    def weigh_step(self, weight: float, unit: WeightUnit) -> None:
        self.step_weight = weight, unit

    def publish(self, **values: float) -> None:
        """The next step notices a lost master."""
        if self._setup.communicator is not None:
            with contextlib.suppress(PCCLError):
                for name, value in values.items():
                    self._setup.communicator.publish(name, value)

    def start_at(self, steps: int) -> None:
        self.library.start_at(steps)

    def set_driver(self, driver: Driver) -> None:
        self._driver = driver
        self.library.set_driver(driver)

    def set_total_steps(self, steps: int) -> None:
        self._total_steps = steps
        self.library.set_run_steps(steps)

    @property
    def record(self) -> RunRecord:
        fields = self.library.run_record()
        return RunRecord(*fields[:5], RunState(fields[5]), fields[6])

    @property
    def outcome(self) -> Outcome:
        model, owes_save = self.library.outcome()
        return Outcome(("open", "final", "behind")[model], owes_save)

    def take_final_model(self, count: int) -> None:
        self.restored = frozenset(self.model.names())
        self.library.take_final_model(count)

    def note_other_end(self) -> None:
        """After the last save: the run has another final model than this peer's. The library can be closed."""
        self.library.note_other_end()

    def set_record(self, record: RunRecord) -> None:
        """After `load`: the state has the name, the length, the run's state and the roll-backs of `record`."""
        self.library.set_run_record(record.name, record.length, record.state, record.rollbacks)

    def add_weight(self, weight: float) -> None:
        self.library.add_weight(weight, WeightUnit.OF_PROGRAM)
        self._is_weighed_by_program = True

    def count_by_data(self, samples: float) -> None:
        """Before `join`. 0: the number is not known. The run refuses a peer whose weights have another unit."""
        unit = "with a data set of known size" if samples else "without a data set of known size"
        self._data_weight, self.model.options = samples or 1, [f"options: different_data=True, {unit}"]
        self.library.describe(self.model.definition())
        self.library.set_data_weight(self._data_weight)

    def data_rank(self) -> tuple[int, int]:
        """This process's number among those of its island that read different batches, and their count."""
        return 0, 1

    def of_readers(self, own: _Value) -> list[_Value]:
        """The values of the processes that `data_rank` counts, in that order. All processes of an island call it."""
        return [own]

    def share_epochs(self, *fields: int) -> None:
        """The fields of Trainer::Epochs in src/train/trainer.h."""
        self.library.share_epochs(list(fields))
        self._epochs = list(fields)

    def scale_rate(self) -> None:
        """After `share_epochs`. Only a process with the account asks the run."""
        if self._epochs:
            self.library.scale_rate()
            self._scales_rate = True

    def divide_accumulation(self, batches: int) -> None:
        """After `scale_rate`."""
        if self._epochs:
            self.library.divide_accumulation(batches)
            self._accumulation = batches

    def set_update_time(self, seconds: float) -> None:
        if self._accumulation:
            self.library.set_update_time(seconds)

    def describe_steps(self, fewest_batches: int, is_adaptive: bool) -> None:
        """The arguments are those of Trainer::describe_steps in src/train/trainer.h."""
        self._step_traits = fewest_batches, is_adaptive
        if self._accumulation:
            self.library.describe_steps(*self._step_traits)

    def take_samples(self, epoch: int, most: int, ahead: int) -> Taken:
        return self.library.take_samples(epoch, most, ahead)

    def join(self, limit: float | None) -> None:
        self.model.reshard()
        try:
            self._call(lambda: self._join(limit), Access.SEARCH)
        except (PCCLError, IslandError) as error:
            if error._reason != Reason.RUN_FINISHED or self.phase is not Phase.MADE:
                raise
            raise SystemExit(0) from None  # the rest of the program would save an untrained model
        self._masters.tell()

    def _join(self, limit: float | None) -> tuple[Any, ...]:
        if not self._setup.takes_any_cut or self.phase is not Phase.MADE:
            return self._enter(limit)
        holders = Holders(self.model, self._island)
        if not self.recut:
            self._propose_cut(holders)
        while True:
            try:
                return self._enter(limit)
            except PCCLError as error:
                if error.result != Result.INVALID_USAGE or self.library.closed or not (cut := self.library.cut_of_run()):
                    raise
            self._adopt_cut(Cut.parse(cut), holders)

    def _propose_cut(self, holders: Holders) -> None:
        """A program that connects, or that chooses groups, has given each process its place."""
        arguments = self.own_communicator._arguments if self.own_communicator else None
        if arguments is not None and (self._island or not (arguments.get("peer_group") or arguments.get("island"))):
            cut, is_own = choose_cut(self.model, holders, self._setup.is_auto)
            if cut and not is_own:
                return self._adopt_cut(cut, holders)
            island, parts = arguments.get("island") or (0, 0)
            self.library.take_seat(island, parts, cut.text if cut else "")
        self._parts_of_tensor = holders.in_stage
        self._check(self.model.trained)

    def _adopt_cut(self, cut: Cut, holders: Holders) -> None:
        """A loaded state moves to the new parts, because it can be further than the run's."""
        assert self.own_communicator is not None
        record, steps, state, setup = self.record, self.status.inner_steps, State(), self._setup
        holders.check_equal((steps, is_loaded := record.lineage != 0))
        if is_loaded:
            self.snapshot(state.room)
            holders.check_equal(sorted(state.dense.keys() - {"left"}))
        self.library.close()
        self.model.by_ranges, self._parts_of_tensor, self._copies = True, 1, Copies(self.model, self._hooks)
        self._fetch_without_copies()
        self.recut = Recut(self.model, holders, cut, self.own_communicator, setup.method, setup.settings)
        self.library = self._configured(self.recut)
        if is_loaded:
            self.recut.load_state(state, (record.name, record.length, record.state, record.rollbacks))
        elif steps:
            self.start_at(steps)

    def _fetch_without_copies(self) -> None:
        """For a process whose tensors no trainer of the library has."""
        self.model.fetch(lambda *_: None)
        for mirror in self.model.trained + self.model.given:
            if mirror.is_stale:
                mirror.release(lambda *_: None)

    def _enter(self, limit: float | None) -> tuple[Any, ...]:
        # Python's collector cannot see the references that the library's trainer holds.
        model, program = weakref.proxy(self.model), weakref.proxy(self.program)
        record = self._hooks.of(lambda: program.record()) if program.parts(Scope.RUN) else None
        has_further = self._hooks.of(self.directory[0]) if self.directory else None
        self.library.set_program(self._hooks.of(lambda: model.update_frozen()), record, program.stream, has_further)
        frozen = model.frozen_samples()
        try:
            self.library.join(limit)
        except PCCLError as error:
            if error._reason == Reason.RUN_FINISHED:
                _tell(error.message)
            if error._reason not in _REMEDIES:
                raise
            raise error._reworded(f"{error.message}, or set {_REMEDIES[error._reason]} at every peer") from None
        self._take_thawed()
        replaced = [name for name, now in model.frozen_samples().items() if not torch.equal(now, frozen[name])]
        if self._beside_frozen and (refusal := self._beside_frozen.compare(Record(self.library.introduction()[0]), replaced)):
            raise PCCLError(Result.INVALID_USAGE, "pcclTrainerJoin", refusal)
        if replaced:
            _tell(
                f"the run's values have replaced this peer's frozen parameters, such as '{replaced[0]}'. "
                "share_frozen=False keeps a peer's own"
            )
        return self.library.status()

    def can_read_directory(self, error: PCCLError) -> bool:
        """Several parts must start again to do that, as after any other loss of their run."""
        return error._reason == Reason.BEHIND_DIRECTORY and not self._island and not self.recut

    def _return_from_directory(self, error: PCCLError) -> TrainerStatus:
        """Raises any other error. Only a new trainer of the library can load a state."""
        while self.directory and self.can_read_directory(error):
            self.library.close()
            self.library, self._asked, self._caution = self._open(), set(), (0, False)
            self.directory[1]()
            try:
                self.join(None)
                self._masters.watch.forget()
                return replace(self.status, rejoined=True, state_received=True)
            except PCCLError as again:
                error = again
        raise error

    def news(self) -> tuple[int, bool, bool, int]:
        """The group's founding, whether others may still train, whether the master knows the run as finished, and the run's
        roll-backs."""
        return (0, True, False, 0) if self.library.closed else self.library.news()

    def introduction(self) -> tuple[Record, int]:
        """After `join`: the run's record, and this peer's stream. All processes of an island call it."""
        record, stream = self.library.introduction()
        return Record(record), stream

    def step(self, limit: float | None, ends_round: bool) -> TrainerStatus:
        """Makes a step, and checks whether the inner optimizer overwrites the averages."""
        call = self.library.end_round if ends_round else self.library.step
        if self.traits.counts_samples and not self._is_weighed_by_program:
            weight, unit = self.step_weight
            self.library.add_weight(weight * self.data_rank()[1], unit)
        if self._setup.is_auto:
            watch = self.loss_watch
            memory = (
                PLAIN if watch.plain_windows else inner_memory(self._masters.optimizers, self.momentum_exponent, self.for_sgd)
            )
            if (caution := (memory, bool(watch.rises or watch.plain_windows or self.has_rate_jumped))) != self._caution:
                self.library.set_inner_memory(*caution)
                self._caution = caution
        due = ends_round or self.library.is_due(limit)
        self._steps += 1
        if self._steps % _WATCHED_STEPS == 0 and (self._steps.bit_count() == 1 or not self._queued.are_possible()):
            self._changes = 0
        is_watched = not self.traits.measures_cost or self._changes < _WATCHED_CHANGES
        try:
            status = (self._watched_step if is_watched else self._timed_step)(lambda: call(limit), due)
        except PCCLError as error:
            return self._return_from_directory(error)
        finally:
            self.model.is_queued = False
        self._changes = 0 if status.world_grew else self._changes + status.outer_step
        return self._with_buffers(status)

    def synchronize(self, limit: float | None) -> TrainerStatus:
        return self._without_step(lambda buffers: self.library.synchronize(buffers, limit))

    def await_samples(self, epoch: int, most: int, ahead: int) -> Taken:
        """As `take_samples`, and makes syncs until it has some, the epoch has ended, or this peer must end."""
        taken: list[Taken] = []
        self._without_step(lambda buffers: taken.append(self.library.take_samples(epoch, most, ahead, buffers)))
        return (self._of_first_replica(taken) or [([], [], self.status.inner_steps, 0, 0, 0)])[0]

    def _of_first_replica(self, own: _Value) -> _Value:
        return self._island.share_object(own) if self._island and self._island.replicas > 1 else own

    def _without_step(self, sync: Callable[[bytes], None]) -> TrainerStatus:
        def call() -> tuple[Any, ...]:
            sync(self.buffers.save() if self.buffers else b"")
            return self.library.status()

        self.model.reshard()
        try:
            status = self._call(call, Access.SEARCH)
        except PCCLError as error:
            return self._return_from_directory(error)
        self._masters.watch.forget()
        self._tell_masters()
        return self._with_buffers(status)

    def _tell_masters(self) -> None:
        """A hook can communicate, and the parts of an island write at different steps."""
        if self._written != [] or (self._island and self._island.parts > 1):
            self._masters.tell(keeps_rest=self.traits.applies_on_arrival)

    def _with_buffers(self, status: TrainerStatus) -> TrainerStatus:
        if self.buffers is not None and status.run_model:
            self.buffers.load(self._of_first_replica(self.library.take_attachment()))
        return status

    def _timed_step(self, call: Callable[[], tuple[Any, ...]], due: bool) -> TrainerStatus:
        """Tells the planner the time of the copies and checks around the library's call."""
        self._masters.watch.forget()
        self.model.is_queued = queues = due and not self.recut and self._queued.are_possible()
        waits = due and (not queues or self._queued.was_refused)
        if waits and not (first := local_part(self.model.trained[0].tensor)).is_cpu and first.numel():
            first[(0,) * first.ndim].cpu()  # the device's own step is no cost of the trainer
        start = time.perf_counter()

        def untimed() -> tuple[Any, ...]:
            nonlocal start
            if due:  # or it would be taken off the time of the next step
                self.library.add_cost(time.perf_counter() - start)
            with self._queued.around_call(self.library) if queues else contextlib.nullcontext():
                fields = call()
            start = time.perf_counter()
            return fields

        access = Access.NONE if not due else Access.IN_PLACE if self._places.are_ready() else Access.COPIES
        if access is not Access.IN_PLACE:
            self._look_at_model(due, samples=False)
        status = self._call(untimed, access)
        if access is Access.COPIES:
            self._places.remember()
        if due:
            self._tell_masters()
            self.library.add_cost(time.perf_counter() - start)
        return status

    def _look_at_model(self, due: bool, samples: bool) -> torch.Tensor | None:
        watch = self._masters.watch
        try:
            self.model.reshard()
            self.model.refresh() if due else self.model.glance()
            before = watch.sample() if samples else None
            if before is not None and watch.is_armed:
                self._masters.look(before)
        except BaseException as error:
            self._give_up(error)
            raise
        return before

    def _watched_step(self, call: Callable[[], tuple[Any, ...]], due: bool) -> TrainerStatus:
        watch, trained = self._masters.watch, len(self.model.trained)
        before = self._look_at_model(due, samples=watch.is_armed or due)
        status = self._call(call, Access.COPIES if due else Access.NONE)
        if not due:
            if self.traits.applies_on_arrival or self.library.is_due():
                watch.rest(watch.sample() if before is None else before)
            else:
                watch.skip()
            return status
        assert before is not None
        has_changed = status.outer_step or status.state_received or status.rejoined or trained != len(self.model.trained)
        if not torch.equal(before, after := watch.sample()) or has_changed or self.traits.applies_on_arrival:
            self._tell_masters()
        watch.changed(before, after)
        if self.traits.applies_on_arrival and status.contributors - status.late < 2:  # the change is only a rounding error
            watch.forget()
        return status

    def finish(self, limit: float | None, last_round: bool) -> TrainerStatus:
        self.model.reshard()
        status = self._call(lambda: self.library.finish(limit, last_round), Access.SEARCH)
        if self.phase is Phase.FINISHED:
            if self.buffers is not None and (newer := self._of_first_replica(self.library.take_attachment())):
                self.buffers.load(newer)
            self.program.end(lambda values, averaged: self._make_equal(values, averaged, limit))
        self._masters.tell()
        return status

    def _make_equal(self, values: torch.Tensor, averaged: int, limit: float | None) -> None:
        try:
            if self.recut:
                return self.recut.make_equal(values, averaged, self.program.patience_s, limit)
            self.library.make_equal(view(values, "values", writable=True), averaged, self.program.patience_s, limit)
        except PCCLError as error:
            warnings.warn(
                f"this peer may end with its own buffers, such as batch statistics: {error}", RuntimeWarning, stacklevel=6
            )

    def _call(self, call: Callable[[], tuple[Any, ...]], access: Access) -> TrainerStatus:
        try:
            if access is Access.NONE:
                status = TrainerStatus._of(*call())
                self._copies.tend_frozen()
                return status
            if access is not Access.IN_PLACE:
                self.model.mend_thawing()
                self._fetch(access is Access.SEARCH)
            self.iterates.remember()
            received = True  # even after a failure, which may have written the tensors
            try:
                self._is_in_call = True
                with self._hooks:
                    status = TrainerStatus._of(*call())
                received = status.state_received
            finally:
                self._is_in_call = False
                has_thawed = self._take_thawed()
                if access is not Access.IN_PLACE or has_thawed:
                    self._places.forget()
                    self.model.put(received)
                self.iterates.carry()
            self._copies.tend_frozen()
            written = self.library.take_written() if self.traits.moves_ranges or self.recut else None
            is_partial = self.traits.moves_ranges and not (has_thawed or received or access is Access.SEARCH)
            self._written = written if is_partial else None
            status = self.status if has_thawed else status
            self.lr_factor, self.momentum_exponent = status.lr_factor, status.momentum_exponent
            return status
        except BaseException as error:
            self._give_up(error)
            raise

    def _give_up(self, error: BaseException) -> None:
        """A call has failed."""

    def _fetch(self, look: bool = True) -> None:
        model = self.model
        self._places.forget()
        if look:
            model.refresh()
        self._fetch_without_copies() if self.recut else self._copies.fetch(self.library)
        if (new := model.thawing.keys() - self._asked) and self.library.phase() == Phase.TRAINING:
            self._check([*model.trained, *model.thawing.values()])
            with self._hooks:
                self.library.thaw([place for place, mirror in enumerate(model.catalogue) if mirror.name in new])
            self._asked |= new
            self._take_thawed()

    def _take_thawed(self) -> bool:
        if names := self.library.take_thawed():
            self.model.arrange(names)
        return bool(names)

    def _fetch_local(self) -> None:
        """Local makes no outer steps, and a lone AutoDiLoCo can put them off. So the library reads the model in their place."""
        is_alone = self.traits.applies_on_arrival and not self._is_in_call and self.status.world_size == 1
        if (self.is_local or is_alone) and self.phase is Phase.TRAINING:
            self._fetch()

    def outer_parameters(self) -> dict[str, torch.Tensor]:
        self._fetch_local()
        model, out = self.model, {}
        numbers = {name: number for number, name in enumerate(model.names())}
        copied = self._copy_of_outer()
        for mirror in model.catalogue:
            if mirror.name in copied and mirror.name not in self.restored:
                out[mirror.name] = copied[mirror.name].to("cpu", torch.float32, copy=True).contiguous()
            elif mirror.name in numbers and mirror.name not in self.restored:
                out[mirror.name] = tensor = torch.empty(mirror.memory.shape, dtype=torch.float32, device="cpu")
                self.library.outer_parameters(numbers[mirror.name], view(tensor, mirror.name, writable=True))
            elif mirror.name in numbers or mirror.name in model.expected or mirror.name in model.thawing:
                out[mirror.name] = local_part(mirror.tensor).to("cpu", torch.float32, copy=True).contiguous()
        return out

    def _copy_of_outer(self) -> dict[str, torch.Tensor]:
        """Empty if the library has them."""
        if not self.recut:
            return {}
        self.recut.keep_held_steps()
        wants = {"parameters"}.__contains__
        self.snapshot((state := State(wants)).room, wants)
        return by_name(self.model.trained, state.dense["parameters"])

    def snapshot(self, room: Room, wants: Callable[[str], bool] = lambda _: True) -> None:
        """`room` must skip the dense parts that `wants` refuses."""
        if self.recut:
            return self.recut.snapshot(room, wants)
        with Hooks() as hooks:
            self.library.snapshot(hooks.of(for_library(room)))

    def set_departure_room(self, room: Room) -> None:
        self.recut.set_departure_room(room) if self.recut else self.library.set_departure_room(self._hooks.of(for_library(room)))

    def save(self, file: str, exact: bool) -> None:
        if self.recut:
            self.recut.check_is_idle()
            self._fetch()
            return self.recut.save(file, exact, self._epochs)
        self._fetch() if exact else self._fetch_local()
        self.library.save(file, exact)

    def state(self, save: Callable[[str], None]) -> dict[str, torch.Tensor]:
        return {"pccl": _state_bytes.saved_by(save, self.suffix)}

    def load(self, file: str) -> None:
        """The file decides which parameters have thawed."""
        if self.recut:
            raise PCCLError(
                Result.INVALID_USAGE, "pcclTrainerLoad", "the trainer has joined already. Load checkpoints before join"
            )
        model, is_new = self.model, self.phase is Phase.MADE and not self.library.closed
        model.reshard()
        self._fetch()
        names = [name.decode(errors="replace") for name in _pccl.names_in_checkpoint(file)] if is_new else []
        differs = set(names) != set(model.names()) and model.can_arrange(names, self.completes)
        with self.rearranged(names) if differs else contextlib.nullcontext():
            self.library.load(file)
        model.put(given_too=False)
        self._masters.tell()

    def load_steps(self, outer_steps: int, inner_steps: int) -> None:
        raise ValueError(
            "invalid argument: state is that of a replica that follows, which has no outer state. Pass that of the first replica"
        )

    def close(self) -> None:
        self.library.close()
