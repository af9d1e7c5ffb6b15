"""Implements the trainer calls for the replicas of an island.

Only the first replica is a member of the run, and it passes each result to the others."""

from __future__ import annotations

import contextlib
import enum
import os
from collections.abc import Callable
from dataclasses import replace
from typing import Any

import torch
import torch.distributed as dist

from ... import _pccl
from ..._communicator import Communicator
from ..._enums import Method, Result
from ..._errors import PCCLError, Reason
from ..._pccl import Setup, StepReport
from .._base._boxes import boxes_of_range
from .._base._launcher import refusal
from .._model._copies import open_library
from .._model._differences import digest
from .._model._layouts._island import Island, IslandError
from .._model._layouts._ownership import ownership_of
from .._model._layouts._twins import Twins
from .._model._model import Model, _overlaps, local_part
from .._model._program_state import Record, Scope
from ._calls import Taken
from ._context import Context
from ._record import Phase, RunFacts
from ._role import Role
from ._status import TrainerStatus
from ._tensors import Access, Call

# A model with at least this many elements has a large state, counting the momentum. The C++ trainer then makes the connection
# itself, and fetches the state while it connects.
_MAY_CATCH_UP = 1 << 19
# The replicas share about this many bytes at a time, which bounds the copies of tensors that are not contiguous.
_BATCH_BYTES = 256 << 20


class _Outcome(enum.IntEnum):
    """The result of a trainer call, which the first replica of an island sends to the other replicas after each call."""

    FAILED, IDLE, CHANGED, STATUS_ONLY = range(4)


class _Replica(Role):
    """The base class for the role of a process in an island, with the broadcasts between the replicas."""

    def __init__(self, model: Model, context: Context, *parts: Any) -> None:
        self._island: Island = context.island
        super().__init__(model, context, *parts)
        self._sample = torch.zeros(0, device="cpu")
        self._own: frozenset[str] = frozenset()
        self._steps_made = 0

    def _refuse(self, words: str) -> IslandError:
        self.close()
        self._island.close()
        return refusal(IslandError(words))

    def _check_own_tensors(self) -> None:
        """Raises if the replicas differ in a tensor of a process's own, because the first replica would overwrite it."""
        if self._island.replicas == 1 or not self._own:
            return
        mirrors = [one for one in self._model._all.values() if one.name in self._own and one.kind != "buffer"]
        own = torch.tensor([digest(local_part(one.tensor)) for one in mirrors], dtype=torch.int64, device="cpu")
        bounds = self._island._least_of_replicas(torch.stack([own, ~own]))
        if names := [one.name for one, differs in zip(mirrors, bounds[0] != ~bounds[1], strict=True) if differs]:
            raise self._refuse(
                f"the replicas of this island have different values of '{names[0]}', and only those of the first would count. "
                "Pass island=pccl.torch.Island() without a mesh, which keeps them apart"
            )

    def join(self, limit: float | None, own_communicator: Communicator | None = None) -> None:
        self._own = ownership_of(self._model).own
        self._check_own_tensors()
        super().join(limit, own_communicator)
        self._sample = self._context.masters.watch.sample()

    def _check_replicas(self) -> None:
        """Checks once that the processes that were assumed to be replicas make equal steps, and raises if they do not.

        Equal parameter names do not prove it, because the stages of a pipeline can have them too."""
        island = self._island
        self._steps_made += 1
        if self._steps_made.bit_count() == 1 and self.phase is Phase.TRAINING:
            self._check_own_tensors()
        if not island._doubts_replicas or self.phase is not Phase.TRAINING:
            return
        own = (self._context.masters.watch.sample() - self._sample).nan_to_num(0.0, 0.0, 0.0)
        bounds = torch.stack([own, -own])
        least = island._least_of_replicas(bounds)[0]
        most = -bounds[1]
        if not bounds.any():
            return
        island._doubts_replicas = False
        if (most - least).norm() > 0.25 * max(most.norm(), least.norm()):
            words = (
                "the processes of torch.distributed are not replicas of one model: they make different steps, and only those of "
                "the first would count. Wrap the model in DistributedDataParallel. If each process has another part of the "
                "model, as in a pipeline, pass island=pccl.torch.Island()"
            )
            raise self._refuse(words)

    def _share_outcome(self, outcome: _Outcome, reason: int = Reason.NONE) -> tuple[_Outcome, int]:
        """Broadcasts the outcome of a call and the reason of a failure from the first replica, and returns that replica's
        values."""
        self._island.share(values := torch.tensor([int(outcome), int(reason)], device="cpu"))
        return _Outcome(int(values[0])), int(values[1])

    def _share_tensors(self, status: TrainerStatus, may_queue: bool) -> None:
        """Copies the first replica's model tensors to the other replicas, bit for bit. All replicas must call it.

        With `may_queue`, the tensors can be valid on the current stream only."""
        if self._context.traits.has_fragments and not self._context.traits.moves_ranges and not status.state_received:
            return self._island._share_all(self._island._differing([mirror.wire() for mirror in self._model.trained]))
        mirrors = self._model.trained + (self._model.given if status.state_received else [])
        for mirror in mirrors:
            if _overlaps(mirror.values):
                mirror.update()
        values = {mirror.name: mirror.values for mirror in mirrors}
        ranges = self._tensors.written
        if ranges is None:
            ranges = [(name, 0, one.numel()) for name, one in values.items()]
        batch = []
        size = 0
        for name, first, count in ranges:
            for box in boxes_of_range(values[name].shape, first, count):
                batch.append(box.of(values[name]))
                if (size := size + batch[-1].nbytes) > _BATCH_BYTES:
                    self._share_views(batch, may_queue)
                    batch = []
                    size = 0
        self._share_views(batch, may_queue)

    def _share_views(self, views: list[torch.Tensor], may_queue: bool) -> None:
        with torch.inference_mode(any(one.is_inference() for one in views)):
            plain = [one.resolve_conj().resolve_neg().contiguous() for one in views]
            self._island._share_all([one.as_strided((one.numel(),), (1,)).view(torch.uint8) for one in plain], may_queue)
            for own, shared in zip(views, plain, strict=True):
                if shared is not own and self._island.replica != 0:
                    own.copy_(shared)

    def introduction(self) -> tuple[Record, int]:
        """Returns the program state that was received at the join, and the index of this peer's data order (its stream).

        All processes of the island use the index of the first process."""
        island = self._island
        (record, stream) = self._library.introduction()
        chosen = torch.tensor([stream if (island.replica, island.part) == (0, 0) else 0], device="cpu")
        island._settle(dist.all_reduce(chosen, group=island._all, async_op=True))
        return Record(self._of_first_replica(record)), int(chosen)


class FirstReplica(_Replica):
    """The role of a process in an island's first replica. It is a member of the run, and passes each result to the others."""

    _twins: Twins | None = None

    def join(self, limit: float | None, own_communicator: Communicator | None = None) -> None:
        # The other replicas take part in the first call.
        ownership_of(self._model)
        if self._island.parts > 1 and self.phase is Phase.MADE:
            self._find_twins()
        super().join(limit, own_communicator)

    def _find_twins(self) -> None:
        twins = Twins(self._model, self._island)
        # With a quorum, the shards write at different steps, so they cannot make their copies equal again.
        if not self._context.settings.get("quorum"):
            self._twins = twins
            if ownership_of(self._model).own or self._model.outside:
                self._program.add("twins", Scope.RUN, twins.proven)
        elif self._context.is_auto and not self._context.takes_any_cut and (name := twins.first_trained()):
            raise ValueError(
                f"invalid argument: several shards of the island hold parameter '{name}', which the outer optimizer \"auto\" "
                'would move apart with a quorum. Shard or freeze that parameter, or set outer_optimizer="nesterov"'
            )

    def _is_step_due(self, limit: float | None) -> bool:
        """Returns whether the next step can use the parameters. Shards with twins must all get the same answer."""
        is_due = super()._is_step_due(limit)
        return self._twins.any(is_due) if self._twins and self._twins.are_present else is_due

    def _call_with_twins(self, call: Call, access: Access) -> TrainerStatus:
        """Makes a call of the C++ trainer, and then makes the copies of a tensor in several shards equal again."""
        twins = self._twins
        if access is Access.NONE or twins is None or not twins.are_present:
            return super()._call(call, access)
        is_join = self.phase is Phase.MADE
        if not is_join and (name := twins.first_false_copy()):
            error = IslandError(
                f"the processes of this island have begun with equal values of '{name}', and now train it apart, so only the "
                "first one's would count. If each has its own, as an expert, give them different initial values"
            )
            self._give_up(error)
            raise refusal(error)
        before = twins.look()
        status = super()._call(call, access)
        # One process writes all copies of a machine whose shards are not the run's.
        if not self._recut:
            received = Record(self._library.introduction()[0]).parts.get("twins") if is_join else None
            if twins.mend(before, is_join, received):
                self._tensors.written = None
        twins.note_copies()
        return status

    def _arguments(self) -> tuple[Method, dict[str, Any]]:
        """Returns the method and the settings for the C++ trainer.

        An island with only one shard can appear to the run as a single process. Other islands must agree on each decision."""
        is_single = self._island.parts == 1 and self._context.traits.takes_any_layout
        return self._context.method, self._context.settings | ({} if is_single else {"island_consensus": self._island.agree})

    def step(self, limit: float | None, ends_round: bool) -> TrainerStatus:
        self._check_replicas()
        return super().step(limit, ends_round)

    def _enter(self, limit: float | None) -> tuple[Any, ...]:
        if self._recut:
            self._island._joined = False
            return super()._enter(limit)
        elements = sum(mirror.memory.numel() for mirror in (*self._model.trained, *self._model.given))
        self._island.connect(limit, by_trainer=elements >= _MAY_CATCH_UP or self._context.takes_any_cut)
        try:
            return super()._enter(limit)
        except BaseException as error:
            reason = self._island._common_reason(error._reason if isinstance(error, PCCLError) else Reason.NONE)
            if isinstance(error, PCCLError):
                error._reason = int(reason)
            raise

    def _call(self, call: Call, access: Access) -> TrainerStatus:
        status = self._call_with_twins(call, access)
        rests = access is Access.NONE
        # The island has left the run on purpose, so its later waits must not take that for a removal by the master.
        if status.left or (status.run_finished and not status.world_size):
            self._island._joined = False
        if self._island.replicas > 1:
            has_news = status.missed_round or status.left or status.save_requested
            outcome = _Outcome.CHANGED if not rests else _Outcome.STATUS_ONLY if has_news else _Outcome.IDLE
            self._share_outcome(outcome)
            if outcome != _Outcome.IDLE:
                run = self.run
                written = self._tensors.written
                self._island.share_object((status, self.phase, self._model.names(), run.record, run.outcome, written))
            if outcome == _Outcome.CHANGED:
                self._share_tensors(status, may_queue=self._tensors.written is not None)
        return status

    def _take_ready[V](self, take: Callable[[], V]) -> V:
        try:
            taken = take()
        except BaseException as error:
            self._give_up(error)
            raise
        if self._island.replicas > 1:
            self._share_outcome(_Outcome.IDLE)
            self._island.share_object(taken)
        return taken

    def _give_up(self, error: BaseException) -> None:
        """Closes the island after a failed call and tells the other replicas, because an island leaves the run with all its
        processes."""
        island = self._island
        if self._recut:
            self._recut.close()
        island.close()
        if island.replicas > 1:
            with contextlib.suppress(IslandError):
                self._share_outcome(_Outcome.FAILED, error._reason if isinstance(error, PCCLError) else Reason.NONE)
        if island.error is not None and island.error is not error:
            raise island.error from error

    def _make_equal(self, values: torch.Tensor, averaged: int, limit: float | None) -> None:
        super()._make_equal(values, averaged, limit)
        if self._island.replicas > 1:
            self._island.share_object(values)

    def close(self) -> None:
        with self._island.ending_waits():
            super().close()


class FollowingReplica(_Replica):
    """The role of a process in an island's other replicas, which is no member of the run and gets each result from the first.

    Its own C++ trainer is not connected. That trainer only checks the settings, and keeps a copy of the outer parameters."""

    def __init__(self, model: Model, context: Context, *parts: Any) -> None:
        super().__init__(model, context, *parts)
        self._status = super().status
        self._phase = Phase.MADE
        self._record = super().run.record
        self._outcome = super().run.outcome
        traits = context.traits
        self._keeps_own_steps = traits.keeps_own_steps or (context.is_auto and traits.keeps_own_steps_with_auto)

    def _arguments(self) -> tuple[Method, dict[str, Any]]:
        return Method.LOCAL, {name: value for name, value in self._context.settings.items() if name != "quorum"}

    @property
    def phase(self) -> Phase:
        return self._phase

    @property
    def status(self) -> TrainerStatus:
        return self._status

    @property
    def run(self) -> RunFacts:
        return replace(super().run, record=self._record, outcome=self._outcome)

    def take_final_model(self, count: int) -> None:
        super().take_final_model(count)
        self._status = replace(self._status, left=False, run_finished=True, inner_steps=count)
        self._outcome = super().run.outcome

    def note_other_end(self) -> None:
        self._status = replace(self._status, left=True, run_finished=False)

    def _check_not_joined(self, action: str) -> None:
        if self._phase is not Phase.MADE:
            words = f"this trainer cannot {action}: it has joined already. Do that before join"
            raise PCCLError(Result.INVALID_USAGE, "pccl.torch", words)

    def set_up(self, setup: Setup) -> None:
        """Applies the setup without the first step and the shared epochs, of which only the first replica keeps track."""
        if setup.first_step is not None:
            self._check_not_joined("set its first step")
            self._status = replace(self._status, inner_steps=setup.first_step)
        super().set_up(setup.without("first_step", "epochs", "scales_rate", "accumulation"))

    def report(self, report: StepReport) -> None:
        """Passes the report on without the step's weight and time, because only those of the first replica count."""
        super().report(report.without("weight", "update_s", "shard", "first_batches"))

    def _take_ready[V](self, take: Callable[[], V]) -> V:
        self._receive_outcome()
        taken: V = self._island.share_object(None)
        return taken

    def take_samples(self, epoch: int, most: int, ahead: int, waits: bool = False) -> Taken:
        taken = super().take_samples(epoch, most, ahead, waits)
        self._status = replace(self._status, inner_steps=taken[2], epoch=taken[6])
        return taken

    def _remember_parameters(self) -> None:
        self._library.join(None)
        self._library.finish(None)

    def _call(self, call: Call, access: Access) -> TrainerStatus:
        """Receives the result of the first replica's `join`, `synchronize` or `finish`, instead of making `call`."""
        self._follow()
        self._remember_parameters()
        return self._status

    def step(self, limit: float | None, ends_round: bool) -> TrainerStatus:
        self._model.reshard()
        self._check_replicas()
        outcome = self._follow(is_step=True)
        status = self._status
        if status.left or ((status.outer_step or status.state_received) and not self._keeps_own_steps):
            self._remember_parameters()
        if outcome == _Outcome.CHANGED:
            self._tensors.tell_masters()
        return self._with_buffers(status)

    def _receive_outcome(self) -> _Outcome:
        outcome, reason = self._share_outcome(_Outcome.FAILED)
        if outcome == _Outcome.FAILED:
            self._island.close()
            error = IslandError(
                "this island has left the run: a process of its first replica has failed. "
                "End the island's processes and start them again"
            )
            error._reason = reason
            raise error
        return outcome

    def _follow(self, is_step: bool = False) -> _Outcome:
        """Receives the result of the first replica's call, with the new status and parameters if they have changed."""
        outcome = self._receive_outcome()
        if outcome == _Outcome.IDLE:
            self._model.glance()
            nothing: dict[str, Any] = dict.fromkeys(_pccl.trainer_events, False)
            self._status = replace(self._status, inner_steps=self._status.inner_steps + 1, **nothing)
            return outcome
        self._status, self._phase, names, self._record, self._outcome, self._tensors.written = self._island.share_object(None)
        if outcome == _Outcome.CHANGED:
            self._caution.follow(self._status)
            self._context.prepare_writes()
            # After such a step, this process's C++ trainer does not read the parameters.
            may_queue = is_step and self._keeps_own_steps and self._tensors.written is not None and not self._status.left
            try:
                self._model.is_queued = may_queue
                self.fetch()
            finally:
                self._model.is_queued = False
            self._context.iterates.remember()
            with self._rearranged(names) if names != self._model.names() else contextlib.nullcontext():
                self._share_tensors(self._status, may_queue)
            self._model.put(self._status.state_received)
            self._context.iterates.carry()
        return outcome

    def _make_equal(self, values: torch.Tensor, averaged: int, limit: float | None) -> None:
        if len(received := self._island.share_object(None)) == len(values):
            values.copy_(received)

    def _fetch_local(self) -> None:
        if self._context.traits.is_local and self._phase is Phase.TRAINING:
            self.fetch()
            self._remember_parameters()

    def outer_parameters(self) -> dict[str, torch.Tensor]:
        if self._phase is Phase.TRAINING and self._keeps_own_steps:
            raise RuntimeError(
                "a replica that follows does not have the outer parameters of this method during training. "
                "Ask the first replica, or call finish first"
            )
        return super().outer_parameters()

    def save(self, file: str, exact: bool) -> None:
        """Does nothing, because the first replica writes the checkpoint file."""

    def load(self, file: str) -> None:
        self._check_not_joined("load a checkpoint")
        # The file can be on another machine. `join` then gives this process the state.
        if not os.path.exists(file):
            return self._context.masters.tell()
        super().load(file)
        self._status = super().status

    def load_steps(self, outer_steps: int, inner_steps: int) -> None:
        self._check_not_joined("load a checkpoint")
        self._status = replace(self._status, outer_steps=outer_steps, inner_steps=inner_steps)

    def close(self) -> None:
        """Does nothing, because this replica's C++ trainer has no work in flight."""


class LightFollower(FollowingReplica):
    """A following replica that keeps no copy of the outer parameters. Before and after the training, they equal the model's."""

    _loads = False

    def _open(self) -> Any:
        if self._loads:
            return super()._open()
        self._tensors.fetch_without_copies()
        return open_library(Model([torch.zeros(1, device="cpu")], False, False, alone=True), None, *self._arguments())

    def fetch(self, look: bool = True) -> None:
        if not self._loads:
            self._model.refresh()
            self._tensors.fetch_without_copies()

    def carry(self, find: Callable[[], dict[str, torch.Tensor]]) -> None:
        self._model.carry(find)

    def _copy_of_outer(self) -> dict[str, torch.Tensor]:
        self.fetch()
        return {mirror.name: mirror.values for mirror in self._model.trained}

    def load(self, file: str) -> None:
        self.fetch()
        try:
            self._loads = True
            self._library = self._open()
            super().load(file)
        finally:
            self._loads = False
            self._library = self._open()
