"""Schedules the saves of `autosave=True`: at intervals of time, on an operator's command, and at the end.

The run counts as finished only after its last save."""

from __future__ import annotations

import contextlib
import dataclasses
from collections.abc import Callable
from typing import Any, Literal

from .... import _runner
from ...._pccl import DirectoryFacts, Setup
from ...._serving import _tell
from ..._checkpoint._autosaves._autosave_folder import AutosaveFolder
from ..._checkpoint._save_schedule import Costs, Effect, End, Ended, Stay
from ..._checkpoint._save_timer import SaveTimer
from ..._model._program_state import Directory, ProgramState
from ..._trainer._calls import EndCalls
from ..._trainer._record import Driver
from ..._trainer._status import TrainerStatus
from .._loop_state import Loop
from ._checkpointer import Ending
from ._framework_saves import Saves


class ClockSaves(Saves):
    """Writes a framework's autosaves when they are due, and reports them to the run.

    The checkpoints that the program writes itself are neither requested nor reported, because a restart does not use them."""

    driver = Driver.DIRECTORY

    def __init__(
        self,
        loop: Loop,
        calls: EndCalls,
        has_shards: bool,
        on_step: Callable[[], None],
        program: ProgramState,
        has_common_model: bool,
        autosave_folder: AutosaveFolder,
        write: Callable[[str], str],
        has_own_data: bool,
    ) -> None:
        super().__init__(loop, calls, has_shards, on_step)
        self._program = program
        self._experiment = autosave_folder.experiment_hash(has_own_data)
        self._job = autosave_folder.job_hash(has_own_data)
        self._repeats = autosave_folder.repeats
        self._loaded_lineage = 0
        """The run id in the checkpoint that the program has loaded, whether that is an autosave or one of its own."""
        self._ending = End("none", False, False)
        self._autosave_folder = autosave_folder
        self._write = write
        self._timer = SaveTimer(autosave_folder.catalogue.store, autosave_folder.team, calls, has_common_model)
        self._next: Literal["regular", "last", "final", "none"] = "none"
        """The kind of the next save.

        It is "regular" during training, "final" for the run's final model, "last" if this peer ends without that model, and
        "none" if no save is to come."""
        self._saved_step = 0
        self._error: Exception | None = None
        # A framework loads checkpoints only at its start, so these functions never load one during the run.
        program.directory = Directory(lambda *_: False, lambda: None)

    def resume(self, data_hash: int, again: bool = False) -> None:
        self._autosave_folder.has_loaded()
        self._loaded_lineage = self._calls.run.record.lineage
        self._show_experiment(is_saved=self._autosave_folder.newest is not None)
        if (loaded := self._autosave_folder.newest) and loaded.rollbacks > (record := self._calls.run.record).rollbacks:
            self._calls.set_up(dataclasses.replace(record, rollbacks=loaded.rollbacks).as_setup())

    def _show_experiment(self, is_saved: bool = True) -> None:
        """Tells the trainer which experiment this is. `is_saved` says that the autosaves belong to the run of its state."""
        facts = DirectoryFacts(
            lineage=self._calls.run.record.lineage,
            data=self._experiment if is_saved else 0,
            experiment=self._job,
            repeats=self._repeats,
        )
        self._calls.set_up(Setup(directory=facts))

    def look_for_end(self) -> None:
        self.is_behind = self._calls.status.left

    def begin(self, received: dict[str, Any], has_state: bool) -> None:
        if (lineage := self._calls.run.record.lineage) != self._loaded_lineage:
            self._autosave_folder.check_is_other_run(lineage)
        _runner.note_own_run(lineage)
        self._show_experiment()
        self._next = "regular"
        self._saved_step = self._loop.position.step
        self._timer.begin()
        schedule = self._timer.schedule
        self._timer.watch_notice(lambda: Costs(schedule.blocked_s, 0.0, 0.0), lambda: None)

    def after_step(self, status: TrainerStatus) -> None:
        super().after_step(status)
        self._timer.follow(status)
        if status.rejoined and self._loop.life.in_run:
            self._show_experiment()
        if self.is_owed:
            self._timer.order()
        self.is_owed = False

    def end(self, ending: Ending) -> None:
        self._timer.stop_watching()
        # `has_worked` stays True: even a newcomer that has made no step must save, because its directory lacks the run's model.
        stay = Stay(is_shorter=ending.is_shorter)
        end = self._end(ending, stay, self._timer.schedule.is_ordered, saves_final=True)
        self._ending = end
        if end.is_owed:
            self._timer.order()
        self.is_owed = False
        self._next = end.save

    def writing(self, flaw: str = "") -> Any:
        return contextlib.nullcontext()

    def save_before_validation(self) -> None:
        is_new = self._saved_step != self._loop.position.step
        if self._next in ("regular", "final") and self._timer.holds(is_new, is_idle=True, writes=True):
            # Before the final save, a regular one is not reported to the run, because the report would close the connection.
            self._save_regularly() if self._next == "regular" else self._save("regular")
        self.save_if_due("last")

    def save_if_due(self, *kinds: str) -> None:
        if (kind := self._next) not in kinds:
            return
        if kind == "regular":
            return self._save_regularly() if self._timer.after_step(True, bool(self._error)) is not Effect.NONE else None
        self._next = "none"

        def is_needed() -> bool:
            """Returns whether the model could be lost without this save.

            A final model cannot be lost, because the program exports it itself."""
            return kind == "last" and self._ending.is_needed(self._calls.run.is_finished)

        self._timer.keep_trying(lambda: self._save(kind), is_needed, lambda error: self._note_saved(str(error)))
        self.has_saved_last = kind == "last" and not self._error and self._calls.status.left
        if kind == "final":
            self._autosave_folder.note_end(self._lineage())
        if kind == "final" and not self._error:
            self._calls.confirm_end()
        self._report_outcome()

    def _save_regularly(self) -> None:
        with self._timer.copying(is_written=True):
            self._save("regular")
        self._timer.tell(Ended(0.0, bool(self._error)))
        if self._error:
            self._timer.give_turn_up()
        self._report_outcome()

    def _report_outcome(self) -> None:
        if failure := f"{type(self._error).__name__}: {self._error}" if self._error else "":
            _tell(f"a checkpoint is not saved: {failure}. The program continues")
        self.report(failure)

    def _lineage(self) -> dict[str, Any]:
        record = self._calls.run.record
        return {"lineage": record.lineage, "rollbacks": max(record.rollbacks, self._autosave_folder.catalogue.claim.rollbacks)}

    def _save(self, kind: str) -> Exception | None:
        status = self._calls.status
        autosave_folder = self._autosave_folder
        head = {"is_ordered": self._timer.schedule.is_ordered, "loss": self._program.loss, "epoch": status.epoch or None}
        self._saved_step = self._loop.position.step
        self._error = None
        try:
            folder = autosave_folder.add(self._write, status.inner_steps, kind == "final", **head, **self._lineage())
        except Exception as error:
            # One of several processes cannot continue after a failed save, because the others wait in the framework's barrier.
            if autosave_folder.team.size > 1:
                raise
            self._error = error.with_traceback(None)
        else:
            if kind == "last":
                _tell(f"this peer has saved {folder}. Keep it, and the same command resumes there")
        return self._error
