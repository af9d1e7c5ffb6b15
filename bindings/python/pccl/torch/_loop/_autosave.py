"""Connects a `Participant` to its `checkpoint_dir`: the loop's own state, and the moments at which the whole state is sound."""

from __future__ import annotations

import dataclasses
import enum
import json
import warnings
import weakref
from collections.abc import Callable
from typing import Any

from ..._serving import _tell
from .._base._torch_private import has_step_hooks
from .._directory._checkpoint import Stage
from .._directory._objects import Objects
from .._directory._resume import is_final
from .._directory._saver import Saver
from .._masters import layers_of
from .._state import _schedule
from .._state._program_state import Scope
from .._training._record import RunState
from .._training._status import TrainerStatus
from . import _random
from ._data_order import length_of, restores_place


class _Moment(enum.Enum):
    BETWEEN_STEPS = enum.auto()
    UPDATING = enum.auto()
    """The model, the optimizers, the schedulers and the library can be at different steps."""


class Autosave:
    def __init__(self, peer: Any, url: str) -> None:
        self._peer, me = peer, weakref.proxy(self)
        if peer._role.model.root is None:
            raise TypeError(
                "invalid argument: checkpoint_dir needs the names of a module. Pass the module instead of its tensors"
            )
        self.objects = Objects(peer._role.model.root, peer._optimizers, peer._schedulers)
        for number, loader in enumerate(peer._loop.data._loaders):
            if restores_place(loader):
                self.objects.others[f"loader{number}"] = loader
        self.saver = Saver(url, peer._role, peer._entry, self.objects, lambda: me._loop_state())
        self._moment = _Moment.UPDATING
        self._hooks: list[Any] = []
        self._position = (0, 0)
        """In the data, after the last step."""
        self._loaded: dict[str, Any] | None = None
        self.final_status: TrainerStatus | None = None
        """Replaces the library's, if that does not know that the model is the final one."""

    def _loop_state(self) -> dict[str, Any]:
        state: dict[str, Any] = self._peer._role.program.save(Scope.PEER)
        epoch, _ = state["position"]
        state["position"] = self._position if epoch == self._position[0] else (epoch, 0)  # without batches that no step has used
        del state["first_schedule"]  # the next program has its own settings
        return state | {"schedule": json.dumps(self._peer._loop.schedules.save()), "epoch_batches": self._epoch_batches()}

    def _epoch_batches(self) -> int | None:
        return next(map(length_of, self._peer._loop.data._loaders), None)

    def _for_other_layout(self, state: dict[str, Any]) -> dict[str, Any]:
        """Continues after the same share of the epoch. The processes must not all get the random numbers of one."""
        (epoch, batch), before, now = state["position"], state["epoch_batches"], self._epoch_batches()
        if self._peer._loop.data.varies:
            _random.vary(state["stream"] + state["steps"])
        position = epoch, batch * now // before if before and now else batch
        return state | {"position": position, "random": _random.state(), "epoch_random": None, "orders": []}

    def resume(self) -> None:
        """Before the join."""
        peer, loop = self._peer, self._peer._loop
        if self._loaded:  # the first join has failed
            return
        self.saver.team.each(lambda: bool(self.saver.describe()))
        if (resumed := self.saver.resumer.resume()) is None:
            return
        self._loaded, state = resumed.checkpoint.head, resumed.loop
        if not resumed.has_same_layout:
            state = self._for_other_layout(state)
        takes_schedule = peer._load_epochs(state)
        peer._saved.clear()
        loop.data.saved.clear()
        peer._role.program.load(Scope.PEER, state | {"first_schedule": json.dumps(loop.schedules.first)})
        if takes_schedule and not loop.schedules.resume(json.loads(state["schedule"]), state["steps"]) and not peer._epochs:
            for scheduler in peer._schedulers:
                _schedule.advance(scheduler, min(state["steps"], peer.total_steps or state["steps"]))
        if peer._entry is None and is_final(resumed.checkpoint, peer.total_steps):
            self.final_status = dataclasses.replace(peer.status, run_finished=True)

    def look_for_final_model(self) -> None:
        """The run had ended at the join."""
        peer = self._peer
        if any(self.saver.team.each(lambda: peer.status.left)):
            if resumed := self.saver.resumer.load_final_model(peer._length):
                peer.steps, peer._role.restored = resumed.checkpoint.progress.step, frozenset(peer._role.model.names())
                self.final_status = dataclasses.replace(peer.status, left=False, run_finished=True, inner_steps=peer.steps)
        if peer._epochs:
            peer._epochs.take_position(peer.status.inner_steps)

    def begin(self) -> None:
        """After the join."""
        peer, me = self._peer, weakref.ref(self)
        self.saver.begin(peer.status, peer._length, self._loaded)
        layers = [layer for optimizer in peer._optimizers for layer in layers_of(optimizer) if has_step_hooks(layer)]
        self._hooks = [
            layer.register_step_pre_hook(lambda *_: alive.begin_update() if (alive := me()) else None) for layer in layers
        ]
        self._moment, self._position = _Moment.BETWEEN_STEPS, peer._loop.data._position

    def begin_update(self) -> None:
        self._moment = _Moment.UPDATING

    def end_update(self) -> None:
        self._moment = _Moment.BETWEEN_STEPS

    def after_step(self, status: TrainerStatus) -> None:
        self._moment, self._position = _Moment.BETWEEN_STEPS, self._peer._loop.data._position
        data = self._peer._loop.data
        if not self.saver.steps_made and data.saved and not all(map(restores_place, data._loaders)):
            warnings.warn(
                "this peer can repeat its data: the loop has not continued at the checkpoint's place in the loader. "
                "Iterate over peer.batches(), or call peer.begin_epoch",
                stacklevel=3,
            )
        self.saver.after_step(
            self._peer.status if self._peer._epochs else status, is_last=self._peer.done or status.left or status.run_finished
        )

    def finish(self, stops_early: bool) -> None:
        """Closes the peer after its last average or its departure. It stays connected during the save only for an operator."""
        peer, saver = self._peer, self.saver
        status, state, is_at_end = peer.status, peer._role.record.state, peer.done or stops_early
        has_finished = is_at_end if peer._entry is None else state is RunState.FINISHED and not status.left
        length = self._loaded["record"]["length"] if self._loaded else 0
        is_visitor = not saver.steps_made and not (peer._position >= max(length, 1) and has_finished and is_at_end)
        try:
            if not (status.run_finished or status.save_requested) and state is not RunState.PAUSED:
                peer._close(None)
            self._end(
                None if is_visitor else saver.take_last(status, Stage.FINISHED if has_finished else Stage.ENDED, waits=True)
            )
            saver.await_team()
        finally:
            if peer.in_run:
                peer._close(None)

    def leave(self) -> None:
        """Closes the peer at once. The snapshot comes first, because that aborts the averages in flight."""
        try:
            is_sound = self._moment is _Moment.BETWEEN_STEPS and self.saver.steps_made
            write = self.saver.take_last(self._peer.status, Stage.ENDED, waits=False) if is_sound else None
            if self.saver.steps_made and not is_sound:
                _tell("this peer ends within a step, and cannot save that state. Its earlier checkpoints stay")
        finally:
            self._peer._close(RuntimeError)
        self._end(write)

    def _end(self, write: Callable[[], None] | None) -> None:
        for hook in self._hooks:
            hook.remove()
        self.saver.end(write)
