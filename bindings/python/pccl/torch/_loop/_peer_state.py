"""Builds and loads the content of `Participant.state_dict`. docs/internals/formats.md lists the keys.

Releases only add keys to format 1, so a loaded state can lack those of a later release. DCP is torch.distributed.checkpoint.
"""

from __future__ import annotations

import dataclasses
import warnings
from collections.abc import Iterable
from typing import Any

from .._model import _dcp
from .._model._layouts._island import Island
from .._model._model import Model
from .._model._program_state import ProgramState, Scope
from .._model._trained import Iterates, has_own_outside
from .._trainer._calls import RunCalls
from .._trainer._record import Phase, RunRecord, RunState
from .._trainer._trainer import Trainer
from ._final_model import FinalModel
from ._loop_state import Loop
from ._registered import Registered
from ._restore import count_of

_FORMAT = 1
_NOT_BY_PROCESS = ("method", "run", "final_values", "by_process")
"""The keys of the state that need no copy per process. Within their values, each process already uses keys of its own."""


@dataclasses.dataclass(eq=False, repr=False)
class PeerState:
    """Implements `Participant.state_dict` and `Participant.load_state_dict`."""

    _loop: Loop
    _method: Trainer
    _calls: RunCalls
    _island: Island | None
    _model: Model
    _program: ProgramState
    _iterates: Iterates
    _final: FinalModel
    _registered: Registered
    shares_epochs: bool
    _kept: dict[str, Any] | None = None
    """The state from just before the run's last average, which `save` returns after the end. It is None if none was kept."""
    _loaded_run: dict[str, Any] = dataclasses.field(default_factory=dict)

    def save(self) -> dict[str, Any]:
        state = dict(self._kept or self._present())
        state["by_process"] = {}
        # The copy is wrapped in a tuple, because torch.distributed.checkpoint stores a tuple as one opaque value.
        if process := _dcp.process_name():
            state["by_process"][process] = ({key: state[key] for key in state if key not in _NOT_BY_PROCESS},)
        if self._calls.phase is not Phase.MADE:
            return state
        # Before the join, torch.distributed.checkpoint can load into this state, so `Template`s adopt the checkpoint's keys. It
        # replaces the outermost dictionary, which can be this state, by its own, so the inner ones are templates too.
        state["run"] = _dcp.Template.of(state["run"], lambda stored: stored)
        state["by_process"] = _dcp.Template.of(state["by_process"], lambda stored: stored & {process})
        state["final_values"] = _dcp.Template.of({}, self._own_values)
        return _dcp.Template.of(state, lambda stored: stored or None)

    def _present(self) -> dict[str, Any]:
        state = {"format": _FORMAT, "method": self._method.state_dict(exact=True), **self._program.save(Scope.PEER)}
        return state | {"orders": tuple(state["orders"]), "run": self._run(), "objects": (self._registered.save(),)}

    def _run(self) -> dict[str, Any]:
        record = self._calls.run.record
        return {"record": {name: int(value) for name, value in dataclasses.asdict(record).items()}} if record.lineage else {}

    def _own_values(self, stored: set[str]) -> Iterable[str]:
        return stored if len(stored) == 1 else stored & {self._method._owner}

    def load(self, state: dict[str, Any]) -> None:
        loop = self._loop
        state = _of_this_process(state)
        if state.get("format") != _FORMAT:
            raise ValueError(
                f"the state cannot be loaded: it has format {state.get('format')}, and this release reads format {_FORMAT}. "
                "Use the release of PCCL that has saved it, or a newer one"
            )
        if "method" not in state:
            raise ValueError("the state cannot be loaded: it lacks the key 'method'. Pass the complete result of state_dict")
        position = count_of(state, self.shares_epochs)
        # Release 2.2.0 also gave frozen tensors an outer state, which holds their initial values. They are called dormant.
        dormant = set(state.get("dormant", self._model.expected if state.get("covers_optimizers") else ()))
        self._model.dormant_in_checkpoint = frozenset(dormant)
        run = dict(state.get("run", {}))
        self._loaded_run = run
        was_finished = (loop.length or 0) <= run.get("finished_for", -1)
        self._final.forget()
        if was_finished or (loop.length is not None and position >= loop.length):
            self._keep_final_model(state)
        self._method.load_state_dict(state["method"])
        if record := run.get("record"):
            fields = {field.name: record[field.name] for field in dataclasses.fields(RunRecord) if field.name in record}
            self._calls.set_up(RunRecord(**fields | {"state": RunState(record["state"])}).as_setup())
        if has_own_outside(self._model):
            warnings.warn(
                "the checkpoint has an outer state only for the trained parameters of the module, so the optimizer's other "
                "parameters are not averaged. To average them, load the model without the state of PCCL",
                stacklevel=3,
            )
        self._registered.load(*state.get("objects", ({},)))
        known = *self._program.parts(Scope.PEER), "iterates"
        loop.load(
            {"iterates": [], "was_finished_by_order": was_finished} | {name: state[name] for name in known if name in state}
        )

    def _keep_final_model(self, state: dict[str, Any]) -> None:
        final = self._final
        values = state.get("final_values", {})
        for owner in self._own_values(set(values)):
            final.load(self._loaded_run["final_tensors"][owner], values[owner])
        # Only `finish` adds "iterates" and "has_ended". A state with just the first is an old one without the final values.
        if "iterates" in state and not self._loaded_run.get("has_ended"):
            final.guess(state.get("final", "{}"))

    def before_finish(self, keeps: bool) -> None:
        if (island := self._island) is not None and island.replicas > 1:
            self._final.share(island)
        if keeps or self._final or (self._method.status.run_finished and not self._program.directory):
            # A schedule-free optimizer's parameter copies are kept too: its own checkpoint will have them as after the average.
            self._kept = self.save() | {"iterates": [one.clone() for one in self._iterates.copies()]}

    def after_finish(self) -> None:
        loop = self._loop
        final = self._final
        island = self._island
        earlier = self._loaded_run if final else {}
        final.restore()
        if not self._kept:
            return
        run = self._run() | earlier | {"has_ended": True}
        if self._method.status.run_finished:
            run["finished_for"] = loop.length or loop.position.step
        if not self._method.status.left and (island is None or island.replica == 0):
            owner = self._method._owner or "all"
            run["final_tensors"] = {owner: final.describe()}
            self._kept["final_values"] = {owner: final.save()}
        self._kept["run"] = run


def _of_this_process(state: dict[str, Any]) -> dict[str, Any]:
    """Returns `state` with the values that this process has saved.

    After a load through torch.distributed.checkpoint, the top-level keys hold the values of an arbitrary process, so the copy in
    "by_process" replaces them. Otherwise the top-level keys are used, because a program can have edited them."""
    copies = state.get("by_process", {})
    is_merged = len(copies) > 1 or (isinstance(copies, _dcp.Template) and copies.source is not None)
    return {**state, **copies[process][0]} if is_merged and (process := _dcp.process_name()) in copies else state
