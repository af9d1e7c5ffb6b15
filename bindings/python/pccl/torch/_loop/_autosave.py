"""Connects a `Participant` to its `checkpoint_dir`: the loop's own state, and the moments at which the whole state is sound."""

from __future__ import annotations

import json
import warnings
import weakref
from typing import Any

import torch

from ..._enums import Method
from ..._serving import _tell
from .._base._torch_private import has_step_hooks
from .._directory._checkpoint import Checkpoint, Stage
from .._directory._objects import Objects
from .._directory._saver import Saver
from .._masters import layers_of
from .._model import local_part
from .._state._program_state import Scope
from .._training._record import Driver
from .._training._status import TrainerStatus
from . import _random
from ._data_order import length_of, restores_place
from ._loop_state import Keeper, Loop


class Autosave(Keeper):
    driver = Driver.DIRECTORY

    def __init__(self, loop: Loop, entry: object, url: str) -> None:
        self._loop: Loop = weakref.proxy(loop)
        role, me = loop.role, weakref.proxy(self)
        if (module := role.model.root) is None:
            raise TypeError("invalid argument: checkpoint_dir needs the names of a module. Pass the module, not its tensors")
        for number, loader in enumerate(loop.data.loaders):
            if restores_place(loader):
                role.program.add(f"loader{number}", Scope.OBJECT, loader.state_dict, loader.load_state_dict)
        self.saver = Saver(url, role, entry, Objects(module, loop.optimizers, loop.schedulers, role.program), lambda: me._parts())
        self.saver.unit = loop.unit
        self._hooks: list[Any] = []
        self._weights: list[torch.Tensor] = []
        self._position = (0, 0)
        """In the data, after the last step."""
        self._loaded: Checkpoint | None = None

    def _parts(self) -> dict[str, Any]:
        state = self._loop.role.program.save(Scope.PEER)
        epoch, _ = state["position"]
        state["position"] = self._position if epoch == self._position[0] else (epoch, 0)  # without batches that no step has used
        del state["first_schedule"]  # the next program has its own settings
        return state | {"schedule": json.dumps(self._loop.schedules.save()), "epoch_batches": self._epoch_batches()}

    def _epoch_batches(self) -> int | None:
        return next(map(length_of, self._loop.data.loaders), None)

    def _for_other_layout(self, state: dict[str, Any]) -> dict[str, Any]:
        """Continues after the same share of the epoch. The processes must not all get the random numbers of one."""
        (epoch, batch), before, now = state["position"], state["epoch_batches"], self._epoch_batches()
        if self._loop.data.varies:
            _random.vary(state["stream"] + state["steps"])
        position = epoch, batch * now // before if before and now else batch
        return state | {"position": position, "random": _random.state(), "epoch_random": None, "orders": []}

    def resume(self) -> None:
        if self._loaded:  # the first join has failed
            return
        (team := self.saver.team).each(lambda: bool(self.saver.describe()))
        if resumed := self.saver.resumer.resume():
            self._loaded, parts = resumed
            self._loop.count_of(parts)
            is_same = (self._loaded.parts, self._loaded.processes) == (team.parts, team.size)
            self._loop.load(parts if is_same else self._for_other_layout(parts))

    def look_for_end(self) -> None:
        loop, saver, final = self._loop, self.saver, self._loaded if self._loop.role._setup.method == Method.LOCAL else None
        if any(saver.team.each(lambda: loop.method.status.left)):
            final, _ = saver.resumer.load_final_model(loop.length) or (None, None)
        if final and final.is_final(loop.length):
            loop.role.take_final_model(final.position.count)

    def begin(self) -> None:
        loop, me = self._loop, weakref.ref(self)
        self.saver.begin(loop.method.status, loop.length, self._loaded)
        layers = [layer for optimizer in loop.optimizers for layer in layers_of(optimizer) if has_step_hooks(layer)]
        self._hooks = [layer.register_step_pre_hook(lambda *_: (one := me()) and one._begin_update()) for layer in layers]
        self._position = loop.data.position

    def _begin_update(self) -> None:
        self._loop.moment = "updating"

    def after_step(self, status: TrainerStatus) -> None:
        loop, self._position = self._loop, self._loop.data.position
        if not self.saver.steps_made and loop.data.saved and not all(map(restores_place, loop.data.loaders)):
            warnings.warn(
                "this peer can repeat its data: the loop has not continued at the checkpoint's place in the loader. "
                "Iterate over peer.batches(), or call peer.begin_epoch",
                stacklevel=3,
            )
        is_last = loop.done or status.left or status.run_finished
        self.saver.after_step(status if loop.unit == "step" else loop.method.status, is_last)
        if loop.body == "ended" and not (status.left or status.run_finished):
            self.before_validation()

    def _some_weights(self) -> list[torch.Tensor]:
        """Waits for no device."""
        trained = self._loop.role.model.trained
        tensors = (torch.atleast_1d(local_part(trained[at].tensor)) for at in {0, len(trained) // 2, len(trained) - 1})
        return [one[(0,) * (one.ndim - 1)][:256].clone() for one in tensors]

    def note_weights(self) -> None:
        self._weights = self._some_weights()

    def before_validation(self) -> None:
        if self._loop.body != "tail":
            self.saver.hold(self._loop.method.status)

    def _why_unsound(self) -> str:
        if self._loop.body != "batches":
            return "before the body of its epoch has returned"
        if self._loop.moment != "sound":
            return "within a step"
        pairs = zip(self._weights, self._some_weights(), strict=False)
        return (
            "" if all(torch.equal(then, now.to(then)) for then, now in pairs) else "with other weights than after its last step"
        )

    def end(self, loop: Loop, is_orderly: bool) -> None:
        for hook in self._hooks:
            hook.remove()
        self._finish() if is_orderly else self._leave()

    def _finish(self) -> None:
        """After the last average or the departure. The peer stays connected during the save only for an operator."""
        loop, saver, status, outcome = self._loop, self.saver, self._loop.method.status, self._loop.role.outcome
        stage = Stage.FINISHED if outcome.model == "final" else Stage.ENDED
        length = self._loaded.head["record"]["length"] if self._loaded else 0
        is_visitor = not saver.steps_made and not (loop.position.count >= max(length, 1) and stage is Stage.FINISHED)
        try:
            if not outcome.owes_save:
                loop.close()
            saver.end(None if is_visitor else saver.take_last(status, stage, waits=True))
            saver.await_team()
        finally:
            if loop.in_run:
                loop.close()

    def _leave(self) -> None:
        """The snapshot comes first, because closing aborts the averages in flight."""
        saver = self.saver
        try:
            write = None
            if saver.steps_made and (why := self._why_unsound()):
                write = saver.take_held()
                _tell(f"this peer ends {why}, and cannot save that state. It will resume from an earlier one")
            elif saver.steps_made:
                write = saver.take_last(self._loop.method.status, Stage.ENDED, waits=False)
        finally:
            self._loop.close(is_orderly=False)
        saver.end(write)
