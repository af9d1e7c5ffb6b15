"""Admits newcomers to a run that averages gradients, and gives them its parameters, optimizer state and step."""

from __future__ import annotations

import contextlib
import time
import weakref
from dataclasses import dataclass
from typing import Any

import torch
import torch.distributed as dist
from torch.utils.weak import WeakIdKeyDictionary

from ..._arguments import instance, integer
from ..._communicator import Communicator
from ..._enums import Result
from ..._errors import PCCLError
from ..._serving import _tell
from .._model._encoding import decode, encode, unsent
from .._model._model import Mirror, _await_devices, local_part, reshard
from .._model._optimizer_state import holder_of, load_state, parameters_in, unpacked
from .._model._placements import zeros_in
from .._model._program_state import Hooks, ProgramState, Record, Scope
from .._model._schedules._schedule import set_entry
from .._model._trained import held_by, outside
from .._trainer import _entry
from .._trainer._trainer import _is_connected
from ._reach import check_reach

_LAST_STEP = 2**36
_RANKS = 2**24
_ASK_AGAIN_S = 0.25


@dataclass
class _Membership:
    """What `sync_training` remembers about a communicator: its peer id in the run, and the origin of its training state."""

    peer: Any
    origin: list[int]
    """Three numbers that say where the training state comes from: the run's id, the id of the unbroken group of members that had
    the state, and the peer's number there. See `Holding` in src/train/program/handover.h."""


_memberships: weakref.WeakKeyDictionary[Communicator, _Membership] = weakref.WeakKeyDictionary()
_origins: Any = WeakIdKeyDictionary()
"""The origin of each model's training state, keyed by the model's first parameter. That key survives an outage, after which the
program can have a new communicator and a new wrapper of the model."""


def sync_training(
    communicator: Communicator, model: torch.nn.Module, optimizer: torch.optim.Optimizer, step: int, *, scheduler: Any = None
) -> int:
    """Gives this peer the run's training state, and returns the run's step. Use it with `ddp_hook` or `fsdp_all_reduce_hook`.

    Every peer calls it before its first step, and then before the same steps as the others. It connects the communicator and
    admits peers that wait. A newcomer receives the parameters, the buffers, and the states of the optimizer and the scheduler.
    Peers that begin a run together take the state of the peer with the highest `step`. Without a newcomer, the call costs two
    round trips.
    A newcomer that cannot take the state of the optimizer or the scheduler closes its communicator, and the members continue.

    The rules of docs/reference/resuming.md apply: a fresh peer waits for lost members, and no other run replaces a trained model.

    Raises:
        PCCLError: INVALID_USAGE if this peer's model differs in names, shapes or types from the run's, or if it was
            trained in another run; the model is then unchanged. Also at a newcomer,
            if the run's optimizer or scheduler keeps objects other than tensors, numbers, strings and containers of them,
            or if the scheduler and the parameter groups exceed about 130 MB.
    """
    instance(communicator, Communicator, "communicator")
    step = integer(step, "step", 0, _LAST_STEP)
    check_reach(model)
    steps = [step]
    was_connected = _is_connected(communicator)
    try:
        return _synchronize(communicator, model, optimizer, scheduler, steps)
    except PCCLError as error:
        is_cut_off = error.result in (Result.MASTER_CONNECTION_FAILED, Result.RANK_CONNECTION_FAILED)
        if not is_cut_off or not was_connected or communicator._arguments["island"]:
            raise
        _tell(f"this peer is out of the run and joins again: {error.message}")
    return _synchronize(communicator, model, optimizer, scheduler, steps)


def _synchronize(communicator: Communicator, model: Any, optimizer: Any, scheduler: Any, steps: list[int]) -> int:
    """Connects, exchanges the training state and admits waiting peers until the run can train. Returns the run's step.

    The last element of `steps` is kept equal to the step of this peer's state, so that the caller has it even after an error."""
    if not _is_connected(communicator):
        if _entry.processes() > 1 and communicator._arguments["island"] is None:
            raise ValueError(
                "invalid argument: the run must admit the processes of torch.distributed together, and communicator belongs to "
                "no island. Pass pccl.torch.Island(master).communicator"
            )
        communicator.connect()
    known = _memberships.get(communicator)
    island = communicator._arguments["island"]
    has_told = False
    joins_with_island = (known is None or known.peer != communicator.peer_id()) and island and 1 < island[1] == _entry.processes()
    while True:
        step, wait = _hand_over(communicator, _Training(model, optimizer, scheduler), steps[-1])
        steps[-1] = step
        # All processes of an island must ask for newcomers equally often, so they agree on whether to wait.
        if joins_with_island:
            waits = [""] * _entry.processes()
            dist.all_gather_object(waits, wait)
            wait = max(waits)
        if wait and not has_told:
            _tell(f"this peer waits: {wait}")
            has_told = True
        if communicator.are_peers_pending():
            communicator.update_topology()
        elif wait:
            time.sleep(_ASK_AGAIN_S)
        else:
            return step


def _hand_over(communicator: Communicator, training: _Training, step: int) -> tuple[int, str]:
    """Sends the training state to newcomers, or receives it if this peer is one.

    Returns the run's step, and the reason why the run cannot begin yet. The reason is "" if it can begin."""
    own = communicator.peer_id()
    known = _memberships.get(communicator)
    island = communicator._arguments["island"]
    was_member = known is not None and known.peer == own
    origin = known.origin if known is not None and was_member else _origins.get(training.key(), [0, 0, 0])
    holding = [*origin, step, int(was_member)]
    wait = ""
    # The rank breaks ties between peers at the same step. It comes from the island's id, so that all peer groups choose the same
    # island.
    rank = -island[0] % _RANKS if island else 0
    try:
        with Hooks() as hooks:
            calls = training.program.record, training.prepare, training.tensors, training.undo
            communicator._communicator.hand_over(holding, rank, tuple(map(hooks.of, calls)))
        training.complete()
    except BaseException as error:
        if not isinstance(error, PCCLError) or error.result != Result.TOO_FEW_PEERS:
            training.undo()
            if training.is_refused:
                # The members would wait for this peer if it stayed connected.
                communicator.close()
            raise
        wait = error.message
    else:
        _memberships[communicator] = _Membership(own, holding[:3])
        if not was_member:
            _origins[training.key()] = holding[:3]
        if holding[3] < step:
            _tell(f"the run's state of step {holding[3]} has replaced this peer's of step {step}")
    return holding[3], wait


class _Training:
    """The model, optimizer and scheduler of this peer during one transfer of the training state.

    A newcomer receives the model in place, and keeps a backup until everything has arrived. Only then do its optimizer and
    scheduler change."""

    def __init__(self, model: Any, optimizer: Any, scheduler: Any) -> None:
        self._model = model
        self._optimizer = optimizer
        self.program = ProgramState()
        self.program.add("optimizer", Scope.RUN, lambda: encode(_split(optimizer)[0], {}))
        self.program.add("settings", Scope.RUN, lambda: encode(_split(optimizer)[1]))
        if scheduler is not None:
            self.program.add(
                "scheduler",
                Scope.RUN,
                lambda: encode(scheduler.state_dict()),
                lambda tree: scheduler.load_state_dict(decode(tree, scheduler.state_dict())),
            )
        self.is_refused = False
        """Whether this peer has failed to load the run's optimizer or scheduler state. It must then leave the run."""
        self._record: Record | None = None
        self._state: dict[int, Any] = {}
        self._mirrors: list[Mirror] = []
        self._copies: list[tuple[Mirror, torch.Tensor]] = []

    def key(self) -> Any:
        return next(iter(held_by([self._optimizer])), self._model)

    def prepare(self, packed: bytes) -> None:
        """Reads the description of the run's optimizer and scheduler, and allocates the tensors for the optimizer's state."""
        self.is_refused = True
        record = Record(packed)
        parameters = parameters_in([holder_of(self._optimizer)])
        missing = [f"{name} ({why})" for name, why in record.failures.items()]
        missing += [one for name, tree in record.parts.items() for one in unsent(tree, name)]
        if missing:
            why = f"{', '.join(missing[:4])}. Keep only tensors, numbers, strings, lists and dictionaries in their state_dict()"
            message = f"the state of the run's optimizer and scheduler cannot be received: {why}"
            raise PCCLError(Result.INVALID_USAGE, "sync_training", message)

        def make(path: str, shape: torch.Size, dtype: torch.dtype, layout: Any) -> torch.Tensor:
            parameter = numbered.get(path.split(".")[0])
            if layout is None:
                return torch.zeros(shape, dtype=dtype, device=None if parameter is None else parameter.device)
            if (made := zeros_in(parameter, layout, shape, dtype)) is None:
                message = f"the run shards its optimizer's state {path} over another mesh. Give all machines the same layout"
                raise PCCLError(Result.INVALID_USAGE, "sync_training", message)
            return made

        numbered = {str(number): one for number, one in enumerate(parameters)}
        self._state = decode(record.parts["optimizer"], None, make)
        self.is_refused = False
        self._record = record

    def tensors(self) -> list[tuple[str, Any, bool]]:
        reshard(self._model)
        named = dict([*self._model.named_parameters(), *self._model.named_buffers()])
        aside: dict[str, torch.Tensor] = {}
        # The record for newcomers has already reported such an error, and a member must not fail because of a newcomer.
        with contextlib.suppress(Exception):
            encode(_split(self._optimizer)[0] if self._record is None else self._state, aside, ("optimizer",))
        of_model = _mirrors_of(named)
        self._mirrors = of_model + _mirrors_of(dict(sorted(aside.items())))
        if self._record is not None:
            self._copies = [(one, one.memory.to("cpu", copy=True)) for one in of_model]
        _await_devices(one.memory for one in self._mirrors)
        return [(f"{one.name} {list(one.shape)} {one.dtype}", one.library_view(), False) for one in self._mirrors]

    def undo(self) -> None:
        for mirror, copy in self._copies:
            mirror.memory.copy_(copy)
            mirror.put()
        self._record = None
        self._state = {}
        self._mirrors = []
        self._copies = []

    def complete(self) -> None:
        for mirror in self._mirrors:
            mirror.put()
        if self._record is not None:
            self.is_refused = True
            _load(self._optimizer, self._state, decode(self._record.parts["settings"], _split(self._optimizer)[1]))
            self.program.load(Scope.RUN, self._record.parts)
            if outside(self._model, [self._optimizer]):
                _tell(
                    "this peer keeps its own values of the optimizer's parameters outside the module. "
                    "Add them to the module to receive the run's"
                )


def _mirrors_of(tensors: dict[str, torch.Tensor]) -> list[Mirror]:
    mirrors = [Mirror(name, "frozen", tensor) for name, tensor in tensors.items() if local_part(tensor).numel()]
    for mirror in mirrors:
        mirror.fetch(lambda *_: None)
        mirror.update()
    return mirrors


def _split(optimizer: Any) -> tuple[Any, Any]:
    whole = holder_of(optimizer).state_dict()
    return unpacked(whole["state"]), whole["param_groups"]


def _load(optimizer: Any, state: dict[int, Any], groups: list[dict[str, Any]]) -> None:
    """Loads the run's per-parameter state and the settings of its parameter groups into the optimizer.

    The settings are replaced too, because peers that average gradients must make the same step."""
    holder = holder_of(optimizer)
    before = [dict(group) for group in holder.param_groups]
    load_state(holder, {"state": state, "param_groups": groups})
    for group, own, outer in zip(holder.param_groups, before, optimizer.param_groups, strict=True):
        for key in group.keys() - {"params"}:
            set_entry(own, key, group[key])
            group[key] = own[key]
            outer[key] = own[key]
