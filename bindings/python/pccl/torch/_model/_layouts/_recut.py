"""Replaces the C++ trainer on a machine whose own shards differ from the shards (*parts*) of the run's sharding plan.

The machine's first process serves all parts, each with a trainer, a communicator and a thread. To the run, they look like an
island. The other processes that hold the model (*holders*) serve no part. During each call they copy the regions that the first
asks for, and then get its result."""

from __future__ import annotations

import functools
import operator
import secrets
import warnings
import weakref
from collections.abc import Callable
from typing import Any

import torch

from .... import _pccl
from ...._communicator import Communicator
from ...._enums import Method, Result
from ...._errors import PCCLError
from ...._pccl import Setup, StepReport
from ...._tensors import view
from ..._base._streams import Streams
from .._copies import Copies, open_library
from .._model import Model
from .._program_state import Hooks
from . import _transfer
from ._cut import Cut
from ._holders import Holders
from ._part import model_with, part_of
from ._part_threads import PartThreads
from ._transfer import Allocator, State, for_library

_EVENTS = 0
"""The index of the event flags in the C++ trainer's status tuple."""
_SENT = 5
"""The index of the count of sent bytes in the C++ trainer's status tuple."""
_RECEIVED = 6
"""The index of the count of received bytes in the C++ trainer's status tuple."""
_SNAPSHOT_ATTEMPTS = 8
_OF_LAST_CALL = "record", "outcome", "is_stopped"
"""The fields of `RunFacts` that every process gets from the first shard's trainer after each call. Only the first process knows
the other fields, which have the latest news from the master."""
_Facts = dict[str, Any]


class _Part:
    """One shard of the run, with the C++ trainer and the communicator that average it."""

    def __init__(self, model: Model, holders: Holders, communicator: Communicator, method: Method, settings: Any) -> None:
        self.model = model
        self.communicator = communicator
        self.hooks = Hooks()
        self.departure = State()
        self.library = open_library(model, communicator._communicator, method, settings)
        self.copies = Copies(
            model,
            self.hooks,
            lambda pieces, writes: holders.copy([(one.name, box.moved(one.box), host) for one, box, host in pieces], writes),
        )


class Recut:
    """Has the interface of the C++ trainer, and forwards each call to one trainer for each shard of the run's sharding plan."""

    def __init__(
        self, model: Model, holders: Holders, cut: Cut, communicator: Communicator, method: Method, settings: dict[str, Any]
    ) -> None:
        """Creates a trainer for each shard of `cut`. All processes that hold the model must call it, after `model.fetch`."""
        self._model = model
        self._holders = holders
        self._method = method
        self._communicator = communicator
        self._settings = {name: value for name, value in settings.items() if name not in ("outer_state_device", "state_file")}
        self._threads = PartThreads(cut.parts)
        self._is_due = True
        self._is_closed = False
        weakref.finalize(self, self._threads.end)
        self._parts: list[_Part] = []
        self._deferred: list[StepReport] = []
        """The reports that the next call will pass to the shards' trainers. That avoids waking their threads only for a
        report."""
        self._departure_room: Allocator | None = None

        def open_parts() -> None:
            island = secrets.randbits(62) + 1
            for number in range(cut.parts):
                arguments: Any = communicator._arguments | {"peer_group": number, "progress": False}
                own = self._settings | ({"island_consensus": self._threads.agree} if cut.parts > 1 else {})
                if settings.get("state_file"):
                    own["state_file"] = f"{settings['state_file']}.part{number}of{cut.parts}"
                part = part_of(model, cut, number, holders, by_ranges=method == Method.AUTO_DILOCO)
                self._parts.append(_Part(part, holders, Communicator(**arguments) if number else communicator, method, own))
                self._parts[-1].library.set_up(Setup(island=_pccl.IslandPlace(island=island, parts=cut.parts, cut=cut.text)))

        holders.together("join", open_parts)
        self._call("join", lambda _: None, uses_tensors=False)

    def _each(self, work: Callable[[_Part], Any]) -> list[Any]:
        streams = Streams()
        streams.include(self._model.trained[0].local)

        def in_thread(part: _Part) -> Any:
            streams.make_current()
            with part.hooks:
                return work(part)

        return self._threads.each(in_thread, self._parts, self.close)

    # ---- Calls of all holders

    def _call(self, name: str, call: Callable[[Any], Any], uses_tensors: bool = True) -> Any:
        """Applies `call` to the trainer of every shard, and returns the first shard's result. All processes must call it."""
        deferred = self._deferred
        self._deferred = []

        def of_part(part: _Part) -> tuple[Any, _Facts]:
            library = part.library
            for report in deferred:
                library.report(report)
            result = call(library)
            if thawed := library.take_thawed():
                part.model.arrange(thawed)
            status: Any = result if name in ("step", "finish") else library.status()
            if uses_tensors:
                part.model.put(bool(status[_EVENTS] & _pccl.trainer_events["state_received"]))
            part.copies.tend_frozen()
            facts = {"status": status, "thawed": thawed, "has_departure": "whole" in part.departure.opaque}
            run = library.run_facts()
            facts |= {"phase": library.phase(), "attachment": library.take_attachment()}
            return result, facts | {"run": {name: run[name] for name in _OF_LAST_CALL}}

        def work() -> tuple[Any, _Facts]:
            # All shards read the model before any writes to it, because several can contain the same region.
            if uses_tensors:
                self._each(lambda part: part.copies.fetch(part.library))
            results, of_parts = zip(*self._each(of_part), strict=True)
            return results[0], self._merged(list(of_parts))

        try:
            result, facts = self._holders.together(name, work)
        except PCCLError:
            if name != "join":
                self._facts["phase"] = max(self._facts["phase"], _pccl.Phase.FAILED)
            raise
        self._facts: _Facts = facts
        if facts["has_departure"] and self._departure_room:
            room = self._departure_room
            self._departure_room = None
            self._scatter(room, lambda: [part.departure for part in self._parts])
        return result

    def _merged(self, of_parts: list[_Facts]) -> _Facts:
        first = of_parts[0]
        status = list(of_parts[0]["status"])
        status[_EVENTS] = functools.reduce(operator.or_, (one["status"][_EVENTS] for one in of_parts))
        for place in (_SENT, _RECEIVED):
            status[place] = sum(one["status"][place] for one in of_parts)
        first["status"] = tuple(status)
        first["has_departure"] = all(one["has_departure"] for one in of_parts)
        if any(one["thawed"] for one in of_parts):
            first["thawed"] = list({name for part in self._parts for name in part.model.names()})
        return first

    def join(self, limit: float | None) -> None:
        self._call("join", lambda library: library.join(limit))

    def confirm_end(self) -> bool:
        return all(self._each(lambda part: part.library.confirm_end()))

    def note_other_end(self) -> None:
        """Records that the run has another final model than this peer's. Each process changes its cached status itself, because
        the shards' trainers can be closed already."""
        for part in self._parts:
            part.library.note_other_end()
        status = list(self._facts["status"])
        status[_EVENTS] = status[_EVENTS] & ~_pccl.trainer_events["run_finished"] | _pccl.trainer_events["left"]
        self._facts["status"] = tuple(status)

    def cut_of_run(self) -> str:
        return str(self._holders.together("join", lambda: max(part.library.run_facts()["cut"] for part in self._parts)))

    def take_final_model(self, count: int) -> None:
        self._call("join", lambda library: library.take_final_model(count), uses_tensors=False)

    def is_due(self, limit: float | None = None) -> bool:
        self._is_due = self._holders.together("step", lambda: any(self._each(lambda part: part.library.is_due(limit))))
        return bool(self._is_due)

    def step(self, limit: float | None, ends_round: bool) -> tuple[Any, ...]:
        self._call("step", lambda library: library.step(limit, ends_round), ends_round or self._is_due)
        return self.status()

    def finish(self, limit: float | None, last_round: bool) -> tuple[Any, ...]:
        self._call("finish", lambda library: library.finish(limit, last_round))
        return self.status()

    def synchronize(self, attachment: bytes, limit: float | None) -> None:
        self._call("synchronize", lambda library: library.synchronize(attachment, limit))

    def take_samples(self, epoch: int, most: int, ahead: int, attachment: bytes | None = None) -> Any:
        waits = attachment is not None
        return self._call("take_samples", lambda library: library.take_samples(epoch, most, ahead, attachment), waits)

    def take_shards(self, count: int, key: int, wanted: int) -> Any:
        return self._call("take_shards", lambda library: library.take_shards(count, key, wanted), False)

    def await_shards(self, *arguments: Any) -> None:
        self._call("await_shards", lambda library: library.await_shards(*arguments), True)

    def make_equal(self, values: torch.Tensor, averaged: int, patience_s: float, limit: float | None) -> None:
        """Gives all peers the same bytes in `values`, except for the first `averaged` floats, which stay unchanged.

        Those floats are shards of this machine, which only machines with equal layouts can average."""
        if averaged:
            words = "this machine's shards are not the run's parts, so it can end with its own buffers and optimizer's iterates"
            warnings.warn(words, RuntimeWarning, stacklevel=7)
        values = values[4 * averaged :] if len(values) > 4 * averaged else torch.zeros(1, dtype=torch.uint8, device="cpu")

        def exchange(part: _Part) -> torch.Tensor:
            part.library.make_equal(view(own := values.clone(), "values", writable=True), 0, patience_s, limit)
            return own

        equal = self._holders.together("finish", lambda: self._each(exchange)[0])
        if len(equal) == len(values):
            values.copy_(equal)

    # ---- The state, in the holders' own shards

    def load_state(self, state: State, record: Setup) -> None:
        def load(number: int, own: State) -> None:
            own.load_into(library := self._parts[number].library)
            library.set_up(record)

        _transfer.gather(self._holders, self._model, state, [part.model for part in self._parts], load)
        self._call("join", lambda _: None, uses_tensors=False)

    def check_is_idle(self) -> None:
        if self._holders.is_busy:
            raise PCCLError(
                Result.INVALID_USAGE,
                "pccl.torch",
                "this machine cannot read the outer state during another call, as from a signal handler, because its shards are "
                "not the run's parts. Save after that call has returned",
            )

    def keep_held_steps(self) -> None:
        """Adds the steps that the run's only peer has not averaged yet to its outer state.

        The C++ trainer does that when its outer parameters are read, but only if the run has a single shard."""

        def read(part: _Part) -> None:
            part.copies.fetch(part.library)
            room = torch.empty(part.model.trained[0].local.shape, dtype=torch.float32, device="cpu")
            part.library.outer_parameters(0, view(room, "room", writable=True))

        self.check_is_idle()
        self._holders.meet("read the outer state")
        self._holders.together("save", lambda: len(self._parts) == 1 and self._each(read))

    def _scatter(self, room: Allocator, take: Callable[[], list[State]]) -> None:
        _transfer.scatter(self._holders, self._model, room, [part.model for part in self._parts], take)

    def snapshot(self, room: Allocator, wants: Callable[[str], bool]) -> None:
        """Copies the outer state into the buffers that `room` returns, divided like this machine's own shards.

        The run's shards can complete a round in the background between their copies. It then copies them again."""

        def of_part(part: _Part) -> State:
            if wants("own"):
                part.copies.fetch(part.library)
            part.library.snapshot(part.hooks.of(for_library((state := State(wants)).room)))
            return state

        def take() -> list[State]:
            for _ in range(_SNAPSHOT_ATTEMPTS):
                states = self._each(of_part)
                if all(torch.equal(state.opaque["counters"][:8], states[0].opaque["counters"][:8]) for state in states):
                    return states
            raise RuntimeError("the outer state cannot be copied: its parts were at different rounds in each attempt. Try again")

        self._holders.meet("read the outer state")
        self._scatter(room, take)

    def save(self, file: str, exact: bool, epochs: _pccl.Epochs | None) -> None:
        """Writes the checkpoint file that this process would write if its own shard were one of the run's shards."""
        if not exact:
            self.keep_held_steps()
        self.snapshot((state := State()).room, lambda _: True)
        own = model_with(self._model, self._holders.boxes[self._holders.rank], None, by_ranges=False)
        with Communicator(**self._communicator._arguments) as unconnected:
            library = open_library(own, unconnected._communicator, self._method, self._settings)
            library.set_up(Setup(epochs=epochs))
            state.load_into(library)
            record = self._facts["run"]["record"]
            loaded = _pccl.LoadedRecord(**{name: record[name] for name in ("name", "length", "state", "rollbacks")})
            library.set_up(Setup(record=loaded))
            library.save(file, exact)
        if not self.closed and self.phase() is _pccl.Phase.TRAINING and self._departure_room is None:
            self.report(StepReport(saved_step=record["step"]))

    # ---- Calls that concern one process

    def set_up(self, setup: Setup) -> None:
        self._each(lambda part: part.library.set_up(setup))

    def report(self, report: StepReport) -> None:
        """Passes a report to the shards' trainers with the next call. The report of a save is passed at once, because an operator
        can be waiting for it and there may be no next call."""
        if report.saved_step is None:
            self._deferred.append(report)
        else:
            self._each(lambda part: part.library.report(report))

    def run_facts(self) -> _Facts:
        news = self._parts[0].library.run_facts() if self._parts else {}
        of_last_call: _Facts = self._facts["run"]
        return news | of_last_call

    def status(self) -> tuple[Any, ...]:
        return tuple(self._facts["status"])

    def phase(self) -> _pccl.Phase:
        return _pccl.Phase(self._facts["phase"])

    def take_attachment(self) -> bytes:
        return bytes(self._facts["attachment"])

    def note_finished(self) -> None:
        self._each(lambda part: part.library.note_finished())

    def relocate(self, *_: object) -> None:
        """Does nothing when a parameter moves in memory, because the shards' trainers work on their own copies."""

    def set_program(self, _: object, record: Any, stream: int | None, has_further: Any) -> None:
        for part in self._parts:
            part.library.set_program(part.hooks.of(part.model.update_frozen), record, stream, has_further)

    def set_departure_room(self, room: Allocator) -> None:
        self._departure_room = room
        self._each(lambda part: part.library.set_departure_room(for_library(part.departure.room)))

    def thaw(self, places: list[int]) -> None:
        names = {self._model.catalogue[place].name for place in places}
        self._each(lambda part: part.library.thaw([i for i, one in enumerate(part.model.catalogue) if one.name in names]))

    def take_thawed(self) -> list[str]:
        names = set(self._facts["thawed"])
        self._facts["thawed"] = []
        return ([one.name for one in self._model.catalogue if one.name in names] or ["nothing"]) if names else []

    def take_written(self) -> list[tuple[str, int, int]]:
        written = self._holders.written
        self._holders.written = set()
        trained = set(self._model.names())
        return sorted(one for one in written if one[0] in trained)

    def introduction(self) -> Any:
        return self._holders.together("join", lambda: self._parts[0].library.introduction())

    @property
    def closed(self) -> bool:
        return self._is_closed or self._communicator.closed

    def close(self) -> None:
        self._is_closed = True
        self._threads.end()
        for part in self._parts:
            part.library.close()
        for part in self._parts[1:]:
            part.communicator.close()
