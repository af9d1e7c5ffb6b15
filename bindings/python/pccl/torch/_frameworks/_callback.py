"""The part that the callbacks of all frameworks share."""

from __future__ import annotations

import json
import multiprocessing
from collections.abc import Callable
from typing import Any, Literal

from ..._arguments import flag
from .._base import _launcher
from .._base._termination import shield_forked_workers
from .._checkpoint._autosaves._autosave_folder import AutosaveFolder
from .._loop._data_order import is_stream, length_of
from .._loop._loop_state import Framework, Loop
from .._loop._participant import Participant, check_method, loop_of
from .._loop._parts import Parts
from .._loop._saves._clock_saves import ClockSaves
from .._loop._saves._framework_saves import Saves
from .._trainer._calls import can_continue, end_if_left
from .._trainer._methods import AutoDiLoCo
from .._trainer._trainer import Trainer, TrainerStatus
from ._replay import Replayer
from ._tally import Tally


def _optional_flag(value: Any, name: str) -> bool | None:
    return None if value is None else flag(value, name)


class Callback:
    """The base class of the Lightning and Transformers callbacks. It creates the `Participant`, joins the run, and saves."""

    _framework = Framework(shares_early_stop=True)
    _HOW_TO_SAVE = "Use those"
    _saves: Saves | None = None
    _tally: Tally | None = None
    _autosaves = False
    _needs_autosaves = False
    """Whether the program has asked for autosaves, and has not only got them by default."""
    _chooses_sharing = False
    """Whether each training shares its epochs if it can, because the program has not said whether it should."""
    _is_launched = False
    """Whether `pccl-run --share` has attached this callback, and not the program itself."""
    _autosave_folder: AutosaveFolder | None = None
    _replayer: Replayer
    _join_stage: Literal["before", "checking", "joining"] = "before"
    """How far the start of the training has come. A built-in error while "checking" the arguments would recur at each restart."""

    def __init__(self, method: type[Trainer] | None = None, **settings: Any) -> None:
        if settings.get("checkpoint_dir") is not None:
            raise TypeError(
                "invalid argument: a callback takes no checkpoint_dir, because its state is part of its framework's checkpoints. "
                + self._HOW_TO_SAVE
            )
        if "epochs" in settings:
            raise TypeError("invalid argument: a callback takes the number of epochs from its framework. Pass share_epochs=True")
        shares, autosaves = (_optional_flag(settings.pop(name, None), name) for name in ("share_epochs", "autosave"))
        scales = _optional_flag(settings.get("scale_lr"), "scale_lr")
        if scales and shares is False:
            raise ValueError("invalid argument: scale_lr needs shared epochs. Pass share_epochs=True, or leave scale_lr out")
        self._shares_epochs = bool(shares or scales)
        has_own_data = bool(settings.get("different_data"))
        self._method = check_method(method, settings, self._shares_epochs or has_own_data)
        is_auto = isinstance(self._method, type) and issubclass(self._method, AutoDiLoCo)
        is_open = shares is None and not scales
        self._chooses_sharing = is_auto and is_open and not has_own_data and settings.get("vary_data") is not False
        self._autosaves = is_auto if autosaves is None else autosaves
        self._needs_autosaves = bool(autosaves)
        self.settings = settings
        # A framework can start its data loader workers before the participant exists, so they are shielded from signals now.
        shield_forked_workers()
        self.participant: Participant | None = None
        """The `Participant` of the present training, or of the last one. It is None before the first training."""

    def make_participant(self, model: Any, **program: Any) -> Participant:
        """Creates the `Participant` whenever training begins.

        `program` has the arguments of `Participant` that come from the framework."""
        self._replayer = Replayer()
        return Participant(self._method, model, _framework=self._framework, **{**program, **self.settings})

    def _choose_sharing(self, loaders: list[Any], has_end: bool, is_possible: bool = True) -> None:
        """Decides whether this training shares its epochs, unless the program has decided that.

        `has_end` says that the run can end the training although its loader has no length.
        `is_possible` is false if the framework's own settings prevent the sharing."""
        if not self._chooses_sharing:
            return
        data = getattr(loaders[0], "dataset", None) if len(loaders) == 1 else None
        has_length = length_of(data) is not None or (has_end and len(loaders) == 1 and is_stream(loaders[0]))
        self._shares_epochs = is_possible and has_length

    def _join_run(self, step: int, batches_per_step: int, write: Callable[[str], str]) -> Saves:
        assert self.participant is not None
        loop, parts = loop_of(self.participant, self._framework)
        self._join_stage = "joining"
        method = self.participant.method
        tally = Tally(method._calls, parts.shared, self._replayer, method._readers.place()[0] == 0) if self._is_launched else None
        self._tally = tally
        facts = loop, method._calls, self._is_sharded, tally.note_step if tally else lambda: None
        if folder := self._autosave_folder:
            has_own_data = bool(self.settings.get("different_data"))
            saves: Saves = ClockSaves(*facts, method._program, parts.traits.has_common_model, folder, write, has_own_data)
        else:
            saves = Saves(*facts)
        loop.use_checkpointer(saves)
        self.participant.join(step, batches_per_step=batches_per_step)
        self._saves = saves
        return saves

    def _begin_update(self) -> None:
        """Starts the timer of the optimizer's step if the run can divide the gradient accumulation. Call it before that step."""
        if self.participant and (shared := self._loop_parts.shared) and shared.accumulation.timer:
            shared.accumulation.timer.begin()

    def _save_if_due(self, *kinds: str) -> None:
        if self._saves is not None:
            self._saves.save_if_due(*kinds)

    def _make_room(self, path: str, is_model_only: bool) -> bool:
        """Lets the autosaves give way to a checkpoint of the program at `path`. Returns whether the disk is nearly full.

        It needs no other process of the machine, because a program can save in only one of them."""
        folder = self._autosave_folder
        if folder is None or folder.is_writing:
            return False
        is_short = folder.is_short_of_room
        if is_short and folder.team.rank == 0:
            trained = self._trainer_of_method._model.trained
            folder.make_room(path, sum(one.tensor.nbytes for one in trained) if is_model_only else None)
        return is_short

    def _end_if_left(self) -> None:
        """Gives `pccl-run --share` a summary of the training, and ends the program if the peer has left the run early.

        Call it before the framework's last hooks, which could export the unfinished model."""
        calls = self._trainer_of_method._calls
        if self._saves is not None and self._tally:
            _launcher.write("summary", self._tally.summary())
            # Lightning would report the exit of a child process as an error, so the launcher's wrapper of `fit` ends the parent.
            if multiprocessing.parent_process() and calls.status.left and not calls.status.run_finished:
                _launcher.write("left", json.dumps(can_continue(calls)))
                return
        end_if_left(calls)

    def _load_state(self, state: dict[str, Any]) -> None:
        """Passes `state` to `Participant.load_state_dict`. The framework must have loaded the model of the same checkpoint."""
        assert self.participant is not None
        self._join_stage = "joining"
        self.participant.load_state_dict(state)

    @property
    def _owes_save(self) -> bool:
        return self._saves is not None and self._saves.is_owed

    @property
    def _is_behind(self) -> bool:
        return self._saves is not None and self._saves.is_behind

    @property
    def _has_saved_last(self) -> bool:
        return self._saves is not None and self._saves.has_saved_last

    @property
    def _loop(self) -> Loop:
        assert self.participant is not None
        return loop_of(self.participant, self._framework)[0]

    @property
    def _loop_parts(self) -> Parts:
        assert self.participant is not None
        return loop_of(self.participant, self._framework)[1]

    @property
    def _trainer_of_method(self) -> Trainer:
        assert self.participant is not None
        return self.participant.method

    @property
    def _is_sharded(self) -> bool:
        return (island := self._trainer_of_method._island) is not None and island.parts > 1

    @property
    def method(self) -> Trainer | None:
        """The object of the training method, such as `AutoDiLoCo`. It is None before training begins."""
        return self.participant.method if self.participant else None

    @property
    def status(self) -> TrainerStatus | None:
        return self.participant.status if self.participant else None
