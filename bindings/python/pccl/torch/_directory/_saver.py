"""Decides when a peer saves, takes the snapshot, and reports each outcome. The program's thread calls everything.

At most one job runs at a time. A failure of the store or of a snapshot is reported, and never raised.
"""

from __future__ import annotations

import contextlib
import dataclasses
import secrets
import time
import weakref
from collections.abc import Callable
from typing import Any

import torch

from ... import _pccl
from ..._communicator import Communicator
from ..._enums import Method
from ..._errors import PCCLError
from ..._serving import _tell
from .._base._groups import waiting_for
from .._layouts._transfer import State
from .._model import Mirror
from .._training._role import Role
from .._training._status import TrainerStatus
from ._catalogue import Catalogue, folder_name
from ._checkpoint import Checkpoint, Stage
from ._job import Job
from ._objects import Objects
from ._outer import add_outer, outer_sizes
from ._resume import Resumer
from ._snapshot import Snapshot, Staging
from ._store import open_store
from ._team import Team
from ._writer import FrozenChanged, NotExported, Writer

_VOTE_EVERY_S, _MOST_STEPS_PER_VOTE = 0.25, 16
_CHEAP_S = 0.05
_LAST_PAUSES_S = (0.0, 0.5, 2.0)
"""Before each attempt of a peer's last save."""


def interval_s(age_s: float, blocked_s: float, writing_s: float) -> float:
    """The time between two saves. They block at most 2 % of the time, and use the store for at most a quarter of it."""
    return max(5.0, min(age_s / 4, 300.0), min(max(50 * blocked_s, 3 * writing_s), 3600.0))


class Saver:
    def __init__(self, url: str, role: Role, entry: object, objects: Objects, loop: Callable[[], dict[str, Any]]) -> None:
        if isinstance(entry, Communicator) and (group := entry._arguments.get("peer_group")):  # each has its own model
            url = f"{url.rstrip('/')}/group-{group}"
        self._url, self._role, self._objects, self._loop = url, role, objects, loop
        self._name = role._setup.settings.get("name") or ""
        catalogue = Catalogue(open_store(url))
        self.team = team = Team(objects._module, entry)
        self.resumer = Resumer(url, self._name, catalogue, team, role, objects)
        self._writer = Writer(catalogue, team.rank, team.size)
        self._token: int = team.first(lambda: secrets.randbits(63))
        self._staging = Staging()
        self._job: Job | None = None
        self._job_step: int | None = None
        """None: the job prepares the first save."""
        self._departure: tuple[list[Mirror], State | None] | None = None
        self._step = self._model_step = self._outer_steps = self._length = self._local_lineage = 0
        self.steps_made = self._vote_in = self._voted_after = 0
        self._began_at = self._due_at = self._overdue_at = self._voted_at = self._blocked_s = 0.0
        self._held: tuple[int, Callable[[], None] | None] = 0, None
        """A snapshot in the staging memory that only the end of the peer would write, and its step."""
        self._taken, self._taken_at = (0, 0), 0.0
        self.unit = "step"
        self.failure: str | None = None

    def describe(self) -> Snapshot:
        """Raises if an object cannot be stored."""
        return self._objects.describe(self._loop(), self.team.is_first_replica)

    def begin(self, status: TrainerStatus, total_steps: int | None, loaded: Checkpoint | None) -> None:
        """The peer has joined."""
        self._step = self._model_step = status.inner_steps
        self._outer_steps, self._length = status.outer_steps, total_steps or 0
        if loaded and loaded.position.count == self._step:
            self._local_lineage = loaded.head["record"]["lineage"]
            self._model_step = loaded.position.model if status.world_size <= 1 else self._step
        self._began_at = self._voted_at = time.monotonic()
        self._plan(0.0)
        me = weakref.proxy(self)
        self._role.set_departure_room(lambda *part: me._room_at_departure(*part))

    def _plan(self, writing_s: float) -> None:
        now = time.monotonic()
        pause_s = interval_s(now - self._began_at, self._blocked_s, writing_s)
        self._due_at, self._overdue_at = now + pause_s, now + 2 * pause_s

    def _follow(self, status: TrainerStatus) -> None:
        self._step = status.inner_steps
        has_met = status.world_grew or status.state_received  # a newcomer counts its model from this step
        if status.outer_steps != self._outer_steps or has_met or not self._role.traits.has_common_model:
            self._outer_steps, self._model_step = status.outer_steps, self._step

    # ---------------------------------------------------------------------------------------------------------------- in the loop

    def after_step(self, status: TrainerStatus, is_last: bool) -> None:
        self._follow(status)
        self.steps_made += 1
        if is_last:
            return
        if self.steps_made == 1:
            self._prepare()
        self._collect()
        if status.save_requested:
            self._due_at = self._overdue_at = 0.0
            self._vote_in = 0
        if self._is_time(status):
            began = time.monotonic()
            self._due_at = self._overdue_at = float("inf")
            if write := self._take(Stage.TRAINING):
                self._job, self._job_step = Job(write), self._step
            else:
                self._plan(0.0)
            self._blocked_s = time.monotonic() - began

    def hold(self, status: TrainerStatus) -> None:
        """Before a validation. Copies of a large state take at most 2 % of the time, so an earlier one can stand in."""
        self._follow(status)
        self._collect()
        began, is_new = time.monotonic(), self.steps_made > 0 and self._taken != (self._step, self.steps_made)
        is_affordable = self._blocked_s < _CHEAP_S or (self._job is None and began > self._taken_at + 50 * self._blocked_s)
        if self.team.least(is_new and is_affordable)[0]:
            self._held = self._step, self._take(Stage.TRAINING)
            self._blocked_s = time.monotonic() - began

    def take_held(self) -> Callable[[], None] | None:
        self._step, write = self._held
        return write

    def _prepare(self) -> None:
        """The optimizers have their states now."""
        snapshot, staging, writer = self.describe(), self._staging, self._writer
        sizes = {name: shard.values.nbytes for name, shard in snapshot.tensors.items()}
        sizes |= outer_sizes(self._role) if self.team.is_first_replica else {}

        def prepare() -> None:
            writer.note_frozen(snapshot)
            staging.prepare(sizes)

        self._job = Job(prepare)

    def _is_time(self, status: TrainerStatus) -> bool:
        """The answer is the same in all processes. They vote some times a second."""
        self._vote_in -= 1
        if self._vote_in > 0 and self.team.size > 1:
            return False
        now = time.monotonic()
        step_s = max(now - self._voted_at, 1e-6) / (self.steps_made - self._voted_after)
        self._voted_at, self._voted_after = now, self.steps_made
        steps = 1 if now >= self._due_at else min(int(_VOTE_EVERY_S / step_s), _MOST_STEPS_PER_VOTE)
        decides = self.team.is_first_replica and self._due_at == 0.0 or self.team.rank == 0  # rank 0 has the longest job
        is_idle, is_early, can_wait, self._vote_in = self.team.least(
            self._job is None,
            not decides or now < self._due_at,
            not decides or now < self._overdue_at,
            steps if decides else 1 << 30,
        )
        if not is_idle or is_early:
            return False
        if can_wait and self._role.traits.applies_on_arrival:  # the model is new then, and no average takes the copy's cores
            return bool(self.team.least(self.team.rank != 0 or status.outer_step)[0])
        if not can_wait or not self._role.traits.awaits_average:
            return True
        # The next step would wait for the average in flight anyway.
        return bool(self.team.least(not self.team.is_first_replica or self._role.library.is_due())[0])

    def _free_staging(self) -> Staging:
        self._held = 0, None
        if self._job is not None and not self._job.is_over():
            return Staging()
        return self._staging

    def _room_at_departure(self, name: str, size: int, is_dense: bool) -> torch.Tensor | None:
        """For the snapshot that the library makes before it discards a round's steps. Its last part is "whole"."""
        _, state = self._departure = self._departure or (
            list(self._role.model.trained),
            State(allocate=self._free_staging().room),
        )
        try:
            return None if state is None or "whole" in state.opaque else state.room(name, size, is_dense)
        except (MemoryError, RuntimeError):  # PyTorch has no memory; the last save then has only the outer state
            self._departure = [], None
            return None

    def _take(self, stage: Stage) -> Callable[[], None] | None:
        """Copies the state, and returns the function that writes it."""
        self._token, self._taken, self._taken_at = self._token + 1, (self._step, self.steps_made), time.monotonic()
        role, staging, folder = self._role, self._free_staging(), folder_name(self._step, self._token)
        try:
            # The library comes first: during a long copy, it can begin a round without the program.
            record, (mirrors, outer) = role.record, self._departure or ([], None)
            if outer is None or "whole" not in outer.opaque:
                mirrors, outer = role.model.trained, State("own".__ne__, staging.room)  # the module has that part
                if self.team.is_first_replica:
                    role.snapshot(outer.room, outer.wants)
            with torch.no_grad():
                snapshot = self.describe()
                snapshot.copy_to(staging)
            if self.team.is_first_replica:
                add_outer(snapshot, mirrors, outer)
                snapshot.manifest["outer"] |= {"recut": True} if role.recut else {}
        except Exception as error:
            self._report(self._step, error)
            return None
        if role._setup.method == Method.LOCAL:  # it has no run that would keep a record
            record = dataclasses.replace(record, lineage=self._local_lineage, length=self._length, step=self._step)
        if role.traits.applies_on_arrival and self.team.is_first_replica:
            # The model lags behind its last change, and a departure applies one more average after its snapshot.
            record = dataclasses.replace(record, outer_step=_pccl.Trainer.model_step_of(bytes(outer.opaque["counters"].tolist())))
            self._model_step = min(self._step, record.outer_step)
        head = {"name": self._name, "progress": (self._model_step, self._step, stage), "parts": self.team.parts}
        snapshot.manifest = head | {"record": dataclasses.asdict(record)} | snapshot.manifest
        return lambda: self._writer.write(folder, snapshot)

    def _collect(self) -> None:
        if (job := self._job) is None or not job.is_over():
            return
        self._job = None
        if isinstance(job.error, FrozenChanged):
            self._objects.changing.update(job.error.args)
            self._due_at = self._overdue_at = 0.0
        elif self._job_step is not None:
            self._report(self._job_step, job.error)
            if self._due_at:  # or an operator has asked meanwhile
                self._plan(0.0 if job.error else job.active_at - job.began_at)

    def _report(self, step: int, error: Exception | None) -> None:
        if isinstance(error, NotExported):
            _tell(f"{self.unit} {step} is saved in {self._url}, but {error}")
        elif error is not None:
            _tell(
                f"{self.unit} {step} is not saved in {self._url}: {type(error).__name__}: {error}. The earlier checkpoints stay"
            )
        elif self.failure:
            _tell(f"{self.unit} {step} is saved in {self._url}, which works again")
        self.failure = None if error is None else str(error) or type(error).__name__
        if self._role._setup.communicator is not None and not self._role.library.closed:
            with contextlib.suppress(PCCLError):
                self._role.library.note_saved(step, self.failure or "")

    # ----------------------------------------------------------------------------------------------------------------- at the end

    def _await(self, job: Job) -> None:
        with waiting_for(f"its save to {self._url}"):
            job.wait()

    def take_last(self, status: TrainerStatus, stage: Stage, waits: bool) -> Callable[[], None] | None:
        """`waits` for the running job, to reuse its memory."""
        if waits and self._job is not None:
            self._await(self._job)
        self._follow(status)
        return self._take(stage)

    def end(self, write: Callable[[], None] | None) -> None:
        """Waits for the running job, and for `write`. An operator learns only the last outcome."""
        if self._job is not None:
            self._await(self._job)
        if write is None:
            self._collect()
        else:
            for pause_s in _LAST_PAUSES_S:
                time.sleep(pause_s)
                self._await(job := Job(write))
                is_slow = time.monotonic() - job.began_at > 10.0  # its client has tried again already
                if job.error is None or is_slow or isinstance(job.error, FloatingPointError | TimeoutError):
                    break
            self._report(self._step, job.error)
        self._job, self._staging, self._departure, self._held = None, Staging(), None, (0, None)

    def await_team(self) -> None:
        """After `end`, in all processes. One that returned earlier would wait in the program's next collective, whose timeout
        ends them all within the save."""
        try:
            failures = self.team.each(lambda: self.failure, "the last save of the other processes")
        except RuntimeError as error:
            failures = [None if self.team.rank == 0 else f"a process of this island was lost during the last save: {error}"]
        self.failure = next(filter(None, [self.failure, *failures]), None)
