"""Connects a `Participant` to its `checkpoint_dir`: it resumes from there, and saves when the training state is consistent."""

from __future__ import annotations

import json
import sys
import warnings
import weakref
from typing import Any, Literal

import torch

from ...._serving import _tell
from ..._base._torch_private import has_step_hooks
from ..._checkpoint._directory._checkpoint import Checkpoint, Stage
from ..._checkpoint._directory._saver import Saver
from ..._checkpoint._exit import excuse, note_unsaved
from ..._checkpoint._save_schedule import Stay, plan_end
from ..._model._masters import layers_of
from ..._model._model import Model, local_part
from ..._model._program_state import Directory, ProgramState, Scope
from ..._trainer._calls import EndCalls
from ..._trainer._record import Driver
from ..._trainer._status import TrainerStatus
from .. import _random
from .._data_order import length_of, restores_place
from .._data_place import DataPlace
from .._life import Departure, Event, Phase
from .._loop_state import Loop
from .._options import Options
from .._repetition import departure_by
from ._checkpointer import Checkpointer, Ending

_HOLD_UP_S = 2.0
"""How long a departing peer waits for a save before it disconnects, if other members are still training."""


class Autosave(Checkpointer):
    """The `Checkpointer` of a participant with `checkpoint_dir`. It decides what to save, and a `Saver` writes the files."""

    driver = Driver.DIRECTORY

    def __init__(
        self,
        loop: Loop,
        saver: Saver,
        calls: EndCalls,
        model: Model,
        program: ProgramState,
        data: DataPlace,
        options: Options,
        is_local: bool,
    ) -> None:
        self._loop: Loop = weakref.proxy(loop)
        self.saver = saver
        self._calls = calls
        self._model = model
        self._program = program
        self._data = data
        self._optimizers = options.optimizers
        self._is_local = is_local
        me = weakref.proxy(self)
        for number, loader in enumerate(data.loaders):
            if restores_place(loader):
                program.add(f"loader{number}", Scope.OBJECT, loader.state_dict, loader.load_state_dict)
        self._unwritable = "", False
        """The reason why the directory cannot be written ("" if it can), and whether that failure is permanent."""
        program.add("can save", Scope.RUN, lambda: not me._unwritable[1])
        program.add("rolled back to", Scope.RUN, lambda: me.saver.catalogue.claim.kept[:1])
        program.directory = Directory(lambda *own: me.saver.resumer.has_further(*own), lambda: me._load_further())
        saver.unit = "step" if options.epochs is None else "sample"
        self._hooks: list[Any] = []
        self._weights: list[torch.Tensor] = []
        """A few of the trained weights, copied after the last step. They reveal whether the program has swapped in others."""
        self._edited: list[torch.Tensor] = []
        """One flag for each tensor of `_weights`: whether the program has edited it after a step, as by clipping, and then
        trained on. Such an edit must not be mistaken for weights that were swapped in for an evaluation."""
        self._position = (0, 0)
        """The epoch, and the number of batches read in it, at the end of the last optimizer step."""
        self._loaded: Checkpoint | None = None
        self._warmup_steps = options.warmup_steps
        self._rescue: Literal["possible", "running", "over"] = "possible"
        """The progress of the emergency save, which another thread makes at most once when the machine is about to be
        preempted."""

    def take_failure(self) -> str | None:
        """Returns why the last save has failed, or None.

        A program that asks is expected to handle the failure, so the process no longer exits with status 1 because of it."""
        excuse(self.saver.url)
        return self.saver.failure

    def loop_state(self) -> dict[str, Any]:
        """Returns the loop's own state for a checkpoint, such as its step, data position, random generators and schedulers."""
        state = self._program.save(Scope.PEER)
        epoch, _ = state["position"]
        # Batches that were read after the last optimizer step do not count, so a resumed program reads them again.
        state["position"] = self._position if epoch == self._position[0] else (epoch, 0)
        # The initial scheduler settings are not saved, because the program that resumes has its own.
        del state["first_schedule"]
        schedule = self._program.parts(Scope.RUN)["schedule"]()
        return state | {"schedule": json.dumps(schedule), "epoch_batches": self._epoch_batches()}

    def _epoch_batches(self) -> int | None:
        return next(map(length_of, self._data.loaders), None)

    def _for_other_layout(self, state: dict[str, Any]) -> dict[str, Any]:
        """Adapts a loaded loop state to a different number of processes or shards.

        Reading continues after the same fraction of the epoch. The saved random state is dropped, or all processes would get the
        random numbers of one."""
        epoch, batch = state["position"]
        before = state["epoch_batches"]
        now = self._epoch_batches()
        if self._data.varies:
            _random.vary(state["stream"] + state["steps"])
        position = epoch, batch * now // before if before and now else batch
        return state | {"position": position, "random": _random.state(), "epoch_random": None, "orders": []}

    def resume(self, data_hash: int, again: bool = False) -> None:
        # If an earlier attempt to join has failed, the checkpoint that it loaded is still in place.
        if self._loaded and not again:
            return
        loop = self._loop
        saver = self.saver
        (team := saver.team).each(lambda: bool(saver.describe()))
        saver.data = data_hash
        if resumed := saver.resumer.resume():
            self._loaded, parts = resumed
            parts |= {"warm_up": (self._warmup_steps, 0)} if self._loaded.lacks_optimizers else {}
            is_same = (self._loaded.parts, self._loaded.processes) == (team.parts, team.size)
            loop.load(parts if is_same else self._for_other_layout(parts))
        saver.show(resumed[0].lineage if resumed else 0)
        self._unwritable = max(team.each(saver.resumer.try_writing))

    def _load_further(self) -> None:
        """Loads a later checkpoint from the directory during training, into a newly opened C++ trainer.

        The schedulers and the data position catch up afterwards, as they do whenever a peer rejoins its run."""
        self.saver.is_done_within(float("inf"))
        if (resumed := self.saver.resumer.resume()) is None:
            raise OSError(f"checkpoint_dir {self.saver.url} has lost its checkpoints while this peer read them. Restore them")
        self._loaded, parts = resumed
        self.saver.show(self._loaded.lineage)
        self.saver.begin(self._calls.status, self._loop.length, self._loaded)
        self._loop.load(parts)
        self.saver.resumer.release()

    def _check_store(self, received: dict[str, Any], has_state: bool) -> None:
        """Raises if a new run could never be saved: the directory is permanently unwritable, and no other member can save.

        Otherwise it logs a failure to write, or claims the directory for this training."""
        saver = self.saver
        why, is_lasting = self._unwritable
        has_helper = self._calls.status.world_size > 1 and received.get("can save", True)
        if saver.team.first(lambda: is_lasting and not has_state and not has_helper and not self._calls.status.outer_steps):
            raise OSError(
                f"checkpoint_dir {saver.url} cannot be written, so this new run would lose its model: {why}. "
                "Use a directory in which this user can write and rename files, or the URL of a bucket"
            )
        if why:
            _tell(f"checkpoint_dir {saver.url} cannot be written: {why}. This peer trains, and tries again at each save")
        else:
            saver.team.first(saver.resumer.claim)

    def _check_rollback(self, received: dict[str, Any]) -> None:
        """Logs a hint if the run has ignored a roll-back that an operator made in this directory.

        Roll-backs are only counted. If two directories have equally many, the run takes them for the same ones, although the
        operator can have meant a new one."""
        loaded = self._loaded
        aim = self.saver.catalogue.claim.kept[:1]
        if not loaded or aim != [loaded.folder] or list(received.get("rolled back to", ())) == aim:
            return
        count = self._calls.status.inner_steps
        if count > loaded.position.count and self._calls.run.record.lineage == loaded.lineage and self.saver.team.rank == 0:
            _tell(
                f"{self.saver.url} was rolled back to {self.saver.unit} {loaded.position.count}, but the run has had that many "
                f"roll-backs already, and continues at {self.saver.unit} {count}. To go back further, repeat the roll-back"
            )

    def look_for_end(self) -> None:
        loop = self._loop
        saver = self.saver
        final = self._loaded if self._is_local else None
        if any(saver.team.each(lambda: self._calls.status.left)):
            final, _ = saver.resumer.load_final_model(loop.length) or (None, None)
        saver.resumer.release()
        if final and final.is_final(loop.length):
            self._calls.take_final_model(final.position.count)

    def begin(self, received: dict[str, Any], has_state: bool) -> None:
        loop = self._loop
        me = weakref.ref(self)
        self._check_store(received, has_state)
        self._check_rollback(received)
        self.saver.begin(self._calls.status, loop.length, self._loaded)
        layers = [layer for optimizer in self._optimizers for layer in layers_of(optimizer) if has_step_hooks(layer)]
        self._hooks = [
            layer.register_step_pre_hook(lambda *_: one._begin_update() if (one := me()) else None) for layer in layers
        ]
        self._position = self._data.position
        this = weakref.proxy(self)
        self.saver.timer.watch_notice(lambda: this.saver.costs(), lambda: this._save_for_program())

    def _save_for_program(self) -> None:
        """Makes an emergency save when a preemption notice arrives while the program is busy elsewhere.

        It runs in the thread that watches for the notice. If the program reaches its next update meanwhile, `before_update`
        blocks it."""
        with self.saver.guard:
            if self._rescue == "possible":
                self._rescue = "running"
                try:
                    self.saver.rescue(lambda: not self._why_unsound(Departure.SIGNAL))
                finally:
                    self._rescue = "over"

    def before_update(self) -> None:
        if self._rescue == "running":
            with self.saver.guard:
                pass

    def _begin_update(self) -> None:
        """Reports that an optimizer step begins. At every eighth step, it also checks for weights that the program has edited."""
        if not torch.compiler.is_compiling() and self._loop.life.phase is Phase.SOUND and self.saver.steps_made % 8 == 1:
            changes = self._changes()
            self._edited = [now | then.to(now) for now, then in zip(changes, self._edited + changes, strict=False)]
        self._loop.report(Event.UPDATE)

    def after_step(self, status: TrainerStatus) -> None:
        loop = self._loop
        self._position = self._data.position
        if not self.saver.steps_made and self._data.saved and not all(map(restores_place, self._data.loaders)):
            warnings.warn(
                "this peer can repeat its data: the loop has not continued at the checkpoint's place in the loader. "
                "Iterate over peer.batches(), or call peer.begin_epoch",
                stacklevel=3,
            )
        is_last = loop.done or status.left or status.run_finished
        with self.saver.guard:
            self.saver.after_step(status if self.saver.unit == "step" else self._calls.status, is_last)
        if loop.life.awaits_validation and not (status.left or status.run_finished):
            self.before_validation()

    def _some_weights(self) -> list[torch.Tensor]:
        """Returns copies of up to 256 values from each of three trained tensors, without waiting for a GPU."""
        trained = self._model.trained
        tensors = (local_part(trained[at].tensor)[None] for at in {0, len(trained) // 2, len(trained) - 1})
        return [one[(0,) * (one.ndim - 1)][:256].clone() for one in tensors]

    def note_weights(self) -> None:
        self._weights = self._some_weights()

    def before_validation(self) -> None:
        if not self._loop.life.is_past_batches and not self._loop.life.repeats:
            with self.saver.guard:
                self.saver.hold(self._calls.status)
        if self._loop.life.awaits_validation:
            self.note_weights()

    def before_repetition(self) -> None:
        if self._loaded and self._loop.life.in_run:
            with self.saver.guard:
                self.saver.hold_for_repetition(self._calls.status)
            self.note_weights()

    def _why_unsound(self, departure: Departure) -> str:
        """Returns why the current training state must not be saved, or "" if it is consistent."""
        if why := (life := self._loop.life).why_unsound(departure):
            return why
        is_swapped = any(self._changes()) and (life.is_past_batches or not any(self._edited))
        return "with other weights than after its last step" if is_swapped else ""

    def _changes(self) -> list[torch.Tensor]:
        """Returns a flag for each sampled tensor: whether its values have changed since `note_weights`."""
        pairs = zip(self._weights, self._some_weights(), strict=False)
        return [(then != now.to(then)).any() for then, now in pairs if then.shape == now.shape]

    def end(self, ending: Ending) -> None:
        for hook in self._hooks:
            hook.remove()
        self.saver.timer.stop_watching()
        with self.saver.guard:
            self._rescue = "over"
        self._finish(ending) if ending.is_orderly else self._leave(ending)

    def _finish(self, ending: Ending) -> None:
        """Writes the last checkpoint of an orderly end, after the final average or after this peer has left the run.

        A peer that has the final model stays connected while it saves, so that newcomers wait."""
        loop = self._loop
        saver = self.saver
        status = self._calls.status
        length = self._loaded.head["record"]["length"] if self._loaded else 0
        # A repeated validation counts as work, because the program can decide there to stop early.
        has_worked = saver.steps_made or saver.has_repeated or loop.life.repeats
        end = plan_end(self._calls.run.outcome, Stay(bool(has_worked), loop.position.count >= max(length, 1), ending.is_shorter))
        stage = Stage.FINISHED if end.save == "final" else Stage.ENDED

        def make_way(only_if_saved: bool) -> None:
            """Disconnects if the save is not done within `_HOLD_UP_S`, so that members that are still training do not wait.

            With `only_if_saved`, a failed save counts as not done. The peer stays if an operator waits for this save."""
            if loop.life.in_run and not end.is_owed:
                is_done = all(saver.team.each(lambda: saver.is_done_within(_HOLD_UP_S, only_if_saved)))
                if not is_done and saver.team.first(lambda: self._calls.run.has_trainers):
                    ending.close()

        try:
            if not end.stays_connected:
                ending.close()
            writes = not end.has_nothing_to_save
            if end.is_behind and saver.team.size == 1 and writes:
                # The run has ended without this peer. If the peer has more steps, its checkpoint would replace the final model.
                saver.is_done_within(float("inf"))
                writes = not saver.resumer.find_final(loop.length, self._calls.run.record.rollbacks)
            make_way(only_if_saved=False)
            write = saver.take_last(status, stage, True, end.is_owed) if writes else None
            with saver.cancelled_by_errors():
                saver.begin_last(write, is_orderly=True)
                make_way(only_if_saved=True)
                saver.end(write, lambda: end.is_needed(self._calls.run.is_finished))
            is_whole = saver.await_team()
            is_present = isinstance(saver.error and saver.error.__cause__, FileExistsError)
            failure = saver.failure if saver.team.rank == 0 else None
            # The save has failed without harm if another peer has written the final model into the same directory.
            if failure and not end.is_harmless(status.left, is_present) and not saver.has_final_model():
                note_unsaved(saver.url, failure)
            if is_whole:
                self._confirm_end(stage is Stage.FINISHED, has_saved=write is not None)
        finally:
            if loop.life.in_run:
                ending.close()

    def _confirm_end(self, is_final: bool, has_saved: bool) -> None:
        """Checks, after the last save, that this peer's model is still the final one of the run.

        The process can have been suspended during its save while the run continued. The directory can also hold another final
        model, which the master has forgotten."""
        loop = self._loop
        saver = self.saver

        def look() -> tuple[bool, bool]:
            is_refuted = is_final and loop.life.in_run and not self._calls.confirm_end()
            return is_refuted, is_final and has_saved and not saver.error and saver.finds_other_end()

        is_refuted, has_other = map(any, zip(*saver.team.each(look), strict=True))
        if is_refuted and has_saved:
            saver.withdraw_last()
            excuse(saver.url)
        if is_refuted or has_other:
            self._calls.note_other_end()

    def _leave(self, ending: Ending) -> None:
        """Saves a checkpoint and disconnects when the program leaves abruptly, as after an exception or a signal.

        The snapshot is taken first, because closing the connection aborts the averages in flight."""
        saver = self.saver
        is_success = isinstance(cause := sys.exc_info()[1], SystemExit) and not cause.code
        try:
            write = None
            departure = departure_by(cause)
            has_repeated = saver.has_repeated and not (self._loop.life.repeats and departure is Departure.CTRL_C)
            if (saver.steps_made or has_repeated) and (why := self._why_unsound(departure)):
                write = saver.take_held()
                again = ", and will not repeat it a second time" if write and has_repeated else ""
                _tell(f"this peer ends {why}. It will resume from before {'its last validation' if write else 'that'}{again}")
            elif saver.steps_made or has_repeated:
                write = saver.take_last(self._calls.status, Stage.ENDED, is_orderly=False)
        finally:
            ending.close()
        saver.begin_last(write, is_orderly=False)
        saver.end(write)
        if saver.failure and is_success and saver.team.rank == 0 and self._loop.position.count >= (self._loop.length or 0):
            note_unsaved(saver.url, saver.failure)
