"""Takes the snapshots for `checkpoint_dir`, writes them in a background job, and reports the outcome of each save.

At most one job runs at a time. A failure of the store or of a snapshot is reported, and never raised. The program's thread calls
every method except `rescue`."""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import math
import secrets
import sys
import threading
import time
import weakref
import zlib
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

import torch

from ...._communicator import Communicator
from ...._errors import PCCLError
from ...._pccl import DirectoryFacts, Setup, StepReport
from ...._serving import _tell
from ..._base import _launcher
from ..._base._groups import waiting_for
from ..._model._layouts._transfer import State
from ..._model._masters import Masters
from ..._model._model import Mirror
from ..._trainer._calls import RunCalls
from ..._trainer._status import TrainerStatus
from ..._trainer._traits import Traits
from .._budget import SMALL_BYTES, Budget
from .._catalogue import Catalogue
from .._claim import CLAIM_FILE, Claim
from .._exit import excuse
from .._job import Cancelled, Job
from .._save_schedule import Copied, Costs, Effect, Ended, Requested, interval_s, stops_running_save, writes_model_first
from .._save_timer import SaveTimer
from .._store import check_is_no_url, open_store
from .._team import Team
from ._background_copy import BackgroundCopy, ChangedDuringCopy
from ._checkpoint import MODEL_FILE, Checkpoint, Stage, folder_name
from ._export import has_final_model, is_other_end, order_of, present_model
from ._model_only import model_only
from ._objects import Objects
from ._outer import OuterPart, add_outer, drop_repeated
from ._progress import Progress
from ._resume import Resumer
from ._snapshot import Snapshot, Staging
from ._writer import FrozenChanged, NotExported, Writer


class Taken(NamedTuple):
    """A snapshot that is ready to be written, with the step and the token that name its folder."""

    step: int
    token: int
    snapshot: Snapshot
    is_end: bool
    """Whether the training loop has ended normally, and the peer has not left the run early. Such a save exports the model."""


class SaveOptions(NamedTuple):
    """The settings of the program that concern its checkpoints."""

    name: str
    exports: bool | None
    """The program's `export_each_save`."""
    max_gb_per_hour: float


class Saver:
    """Saves the checkpoints of one process in `checkpoint_dir`: during the training loop, before a preemption, and at the end."""

    def __init__(
        self,
        url: str,
        entry: object,
        objects: Objects,
        outer: OuterPart,
        masters: Masters,
        calls: RunCalls,
        traits: Traits,
        options: SaveOptions,
        before_writes: list[Callable[[], None]],
        loop: Callable[[], dict[str, Any]],
        loss: Callable[[], float | None],
        budget: Budget,
    ) -> None:
        # Each peer group trains its own model, so it gets its own folder.
        if isinstance(entry, Communicator) and (group := entry._arguments.get("peer_group")):
            url = f"{url.rstrip('/')}/group-{group}"
        check_is_no_url(url)
        self._given_url = url
        self._store = open_store(url)
        self._calls = calls
        self._outer = outer
        self._traits = traits
        self._loss = loss
        self._max_gb_per_hour = options.max_gb_per_hour
        self._objects = objects
        self._loop = loop
        self._exports = options.exports
        claim = Claim(options.name)
        self.url = self._store.url
        self.catalogue = Catalogue(self._store, claim, Checkpoint)
        team = Team(objects._module, entry)
        self.team = team
        objects.ownership = team.ownership
        self._budget = budget
        self._looked_at = 0.0
        self.resumer = Resumer(self.catalogue, team, calls, objects, outer, masters, options.exports is not False, self._budget)
        self._writer = Writer(self.catalogue, team.rank, team.size)
        self.timer = SaveTimer(self._store, team, calls, traits.has_common_model, interval_s)
        self._token: int = team.first(lambda: secrets.randbits(63))
        """The number that makes a checkpoint's folder name unique. All processes that save together have the same one."""
        self._lineage = 0
        """The run id in the last snapshot."""
        self._founding = 0
        """The id of this peer's group. It changes when a group is formed again, so it tells separate groups of one run apart."""
        self._saved_lineage = 0
        """The run id of the checkpoint that this peer has last loaded or saved, or 0 if there is none."""
        self._bytes = 0
        """The bytes that the last save has written."""
        self._written = 0
        self.data = 0
        """A hash that identifies the program's training data."""
        self._has_told_of_budget = False
        self.error: Exception | None = None
        self._staging = Staging()
        self._background = BackgroundCopy(objects._held, before_writes)
        self._job: Job | None = None
        self._writing: Taken | None = None
        """The snapshot that `_job` writes. It is None if there is no job, or if the job only prepares the first save."""
        self._held: Taken | None = None
        """A snapshot that is kept in memory. It is written only if the peer ends, or is about to be preempted."""
        self._departure: tuple[list[Mirror], State | None] | None = None
        """The trained parameters and the outer state that the C++ trainer has copied just before this peer left the run."""
        self._progress = Progress(traits)
        self.steps_made = 0
        self._taken = (0, 0)
        """The values of the step and `steps_made` at the last snapshot."""
        self._saved_model_step = -1
        self._whole_s = 0.0
        """The seconds that the last save took until its checkpoint was complete."""
        self._model_only_share = 1.0
        """The size of a checkpoint with only the model, as a fraction of the last full checkpoint."""
        self._repeated_after: int | None = None
        """The value of `steps_made` when the program last began to run a finished epoch's code again, to repeat its
        validation."""
        self.guard = threading.RLock()
        """The lock that keeps `rescue`, which runs in another thread, from overlapping with the calls of the program's thread."""
        self.unit = "step"
        self.failure: str | None = None

    def describe(self) -> Snapshot:
        """Returns a snapshot that refers to the program's tensors without copying them. Raises if an object cannot be stored."""
        return self._objects.describe(self._loop(), self.team.is_first_replica)

    def begin(self, status: TrainerStatus, total_steps: int | None, loaded: Checkpoint | None) -> None:
        """Starts the schedule of saves after the peer has joined the run. `loaded` is the checkpoint from which it has
        resumed."""
        self._progress.begin(status, total_steps, loaded)
        self._saved_model_step = loaded.position.model if loaded else -1
        self._founding = self._calls.run.founding
        self._writer.resumed = loaded.head.get("founding", 0) if loaded else 0
        self.timer.begin()
        for values in [one.local for one in self._outer.trained if one.local.is_cuda][:1]:
            self._background.open(values.device)
        self._budget.take(0 if self._staging.is_in_file else self._staging.size)
        self.show()
        me = weakref.proxy(self)
        self._outer.copy_at_departure(lambda *part: me._room_at_departure(*part))

    def costs(self) -> Costs:
        """Returns the expected durations of a save. If the running save has taken longer than the last one already, its time is
        used, because the store has become slower."""
        running_s = time.monotonic() - job.began_at if (job := self._job) and self._is_storing() else 0.0
        whole_s = max(self._whole_s, running_s)
        return Costs(self.timer.schedule.blocked_s, whole_s, self._model_only_share * whole_s)

    def _is_storing(self) -> bool:
        """Returns whether a save is running that has not yet written all checkpoint files of this process."""
        job = self._job
        return job is not None and self._writing is not None and not job.is_over() and self._writer.written_at < job.began_at

    def _plan(self, writing_s: float, has_failed: bool) -> None:
        budget = self._max_gb_per_hour * 1e9 / 3600 * self._store.is_remote
        self.timer.tell(Ended(writing_s, has_failed, least_s := 2 * self._bytes / budget if budget else 0.0))
        pause_s = self.timer.schedule.pause_s
        if least_s >= pause_s > 0 and not self._has_told_of_budget:
            self._has_told_of_budget = True
            _tell(f"checkpoints come only every {pause_s:.0f} s, so that their uploads take half of max_gb_per_hour")
        self.show(bytes_per_s=0.0 if has_failed else self._bytes / max(1.0, pause_s + writing_s))

    def show(self, lineage: int = 0, bytes_per_s: float = 0.0) -> None:
        """Tells the C++ trainer the directory's run id and upload traffic. `lineage` is the run id of a checkpoint in the
        directory."""
        self._saved_lineage = lineage or self._saved_lineage
        is_remote = self._store.is_remote
        uploaded = self._store.written * is_remote
        upload_rate = bytes_per_s * is_remote
        facts = DirectoryFacts(
            lineage=self._saved_lineage,
            data=self.data if self._saved_lineage else 0,
            uploaded=uploaded,
            bytes_per_s=upload_rate,
            experiment=zlib.crc32(repr((sys.argv[1:], self._given_url, self.data)).encode(errors="replace")) + 1,
            repeats=_launcher.old_run() == "ignore",
        )
        self._calls.set_up(Setup(directory=facts))

    def _follow(self, status: TrainerStatus) -> None:
        self.timer.follow(status)
        self._progress.follow(status)

    # ---------------------------------------------------------------------------------------------------------------- in the loop

    def after_step(self, status: TrainerStatus, is_last: bool) -> None:
        self._follow(status)
        self.steps_made += 1
        # A last save cannot ask the other processes, so the answer must be known before.
        if self.steps_made.bit_count() == 1:
            self._objects.compare_replicas(self.team)
        if is_last:
            return
        if self.steps_made == 1 and self._repeated_after is None:
            self._prepare()
        self._collect()
        self._yield_memory()
        if status.save_requested:
            self.timer.order()
        if self._is_time(status):
            self._objects.compare_replicas(self.team)
            with self.timer.copying(is_written=True):
                # A copy in the background can be discarded, so a save that must succeed does not use it.
                is_routine = not self.timer.schedule.is_ordered and self.timer.left_s() == math.inf
                taken = self._take(Stage.TRAINING, may_overlap=is_routine)
            if taken:
                self._start(taken)
            else:
                self.timer.give_turn_up()
                self._plan(0.0, has_failed=True)

    def hold(self, status: TrainerStatus) -> None:
        """Copies the state before a validation, so that it can be saved if the peer must end during the validation. If a copy
        would take too long, the peer relies on an earlier snapshot."""
        self._background.wait()
        self._follow(status)
        self._collect()
        is_new = self.steps_made > 0 and self._taken != (self._progress.step, self.steps_made)
        is_free = self._job is None or self._writing is None or self._staging.size <= SMALL_BYTES
        if self.timer.holds(is_new and is_free, self._job is None, writes=False):
            with self.timer.copying(is_written=False):
                self._held = self._take(Stage.TRAINING)

    def hold_for_repetition(self, status: TrainerStatus) -> None:
        """Takes a snapshot before a resumed program repeats the validation that was interrupted.

        A resume from the loaded checkpoint would repeat the validation again. This snapshot of the same step records the
        repetition, and a resume prefers it."""
        self._follow(status)
        if not self.steps_made and self._repeated_after is None:
            self._prepare()
            self.is_done_within(float("inf"))
        self._repeated_after = self.steps_made
        self._held = self._take(Stage.ENDED)

    @property
    def has_repeated(self) -> bool:
        """Whether the program has begun to run a finished epoch's code again since its last step, to repeat a validation."""
        return self._repeated_after == self.steps_made

    def take_held(self) -> Taken | None:
        return self._held

    def rescue(self, is_sound: Callable[[], bool]) -> None:
        """Saves when the machine is about to be preempted and the program is too busy to do so. Another thread calls it while it
        holds `guard`.

        Only a peer with a single process can take a new snapshot then. Otherwise the snapshot that `hold` has kept is written."""
        self._collect()
        is_new = self.steps_made > 0 and self._taken != (self._progress.step, self.steps_made)
        takes = is_new and self.team.size == 1 and is_sound()
        if not takes and not self._held:
            return
        if self._job and (self.team.size > 1 or self._stops_job()):
            self._job.cancel()
        self.is_done_within(math.inf)
        self._collect()
        if takes and (taken := self._take(Stage.TRAINING)) and is_sound():
            self._held = taken
        if taken := self._held:
            _tell(f"this machine is about to go away while the program is busy, so this peer saves {self.unit} {taken.step} now")
            self._held = None
            self._start(taken, self.team.size == 1 and self._needs_model_only(taken))

    def _prepare(self) -> None:
        """Allocates the memory for snapshots and computes the checksums of frozen parameters, in a background job. Call it after
        the first step, when the optimizers have created their states."""
        snapshot = self.describe()
        writer = self._writer
        sizes = {name: shard.values.nbytes for name, shard in snapshot.tensors.items()}
        sizes |= self._outer.sizes() if self.team.is_first_replica else {}
        occasional = self._outer.occasional_bytes if self.team.is_first_replica and "outer.left" not in sizes else 0
        if not self._budget.take(needed := sum(sizes.values()) + occasional):
            self._use_file(needed)
        staging = self._staging
        if snapshot.frozen and self._store.is_remote and self._exports is None and self.team.rank == 0:
            _tell(f"each save uploads the frozen base within {MODEL_FILE}. export_each_save=False leaves that to the end")

        def prepare() -> None:
            writer.note_frozen(snapshot)
            staging.prepare(sizes)

        self._job = Job(prepare)
        self._writing = None

    def _use_file(self, needed: int) -> None:
        self._staging = Staging(is_in_file=True, last_resort="" if self._store.is_remote else self._store.root)
        self._budget.give_back()
        _tell(
            f"this peer can take {self._budget.limit() / 1e9:.2g} GB of host memory for a copy of its state, which needs "
            f"{needed / 1e9:.2g} GB. So each save blocks the program until that copy is in a temporary file on a disk"
        )

    def _yield_memory(self) -> None:
        """Moves later snapshots from memory to a temporary file if memory has become short, as when another peer starts on this
        host."""
        if self._job is None and not self._staging.is_in_file and (now := time.monotonic()) > self._looked_at + 1:
            self._looked_at = now
            if (size := self._staging.size) > SMALL_BYTES and self._budget.spare() < 0:
                self._held = None
                self._use_file(size)

    def _is_time(self, status: TrainerStatus) -> bool:
        """Returns whether to save after this step. All processes that save together get the same answer."""
        if (effect := self.timer.after_step(self._job is None, bool(self.error))) is Effect.NONE:
            return False
        can_wait = effect is Effect.SAVE_SOON
        if can_wait and self._traits.applies_on_arrival:
            # Save right after an outer step: the model is new then, and no average competes with the copy for the cores.
            return bool(self.team.least(self.team.rank != 0 or status.outer_step)[0])
        if not can_wait or not self._traits.awaits_average:
            return True
        # A save waits for the average in flight, so save when the next step would wait for that average anyway.
        return bool(self.team.least(not self.team.is_first_replica or self._outer.is_due())[0])

    def _free_staging(self) -> Staging:
        """Returns the buffers for the next snapshot. A large state has only one set of buffers, so this cancels a job that is
        still writing from them."""
        self._held = None
        self._background.end()
        if (job := self._job) is None or job.is_over():
            return self._staging
        if self._writing is None:
            job.wait()
        elif self._staging.size <= SMALL_BYTES:
            return Staging(self._staging.is_in_file, last_resort=self._staging.last_resort)
        else:
            self._whole_s = self.costs().whole_s
            job.cancel()
        return self._staging

    def _needs_running_job(self) -> bool:
        """Returns whether the running save must continue because no later save could finish before the preemption."""
        costs = self.costs()
        left_s = self.timer.left_s()
        return self.team.size == 1 and self._is_storing() and costs.copy_s + costs.model_s >= left_s and not self._stops_job()

    def _room_at_departure(self, name: str, size: int, is_dense: bool) -> torch.Tensor | None:
        """Returns a buffer for one part of the snapshot that the C++ trainer takes when this peer leaves the run, or None to skip
        it.

        The trainer takes that snapshot before it discards the steps of the unfinished round. Its last part, "whole", marks it as
        complete."""
        if self._departure is None and self._needs_running_job():
            self._departure = [], None
        elif self._departure is None:
            # Free the other buffers, because the last save reads the program's own tensors without a copy.
            (staging := self._free_staging()).drop_except("outer.")
            self._departure = self._outer.trained, State(allocate=staging.room)
        _, state = self._departure
        try:
            return None if state is None or "whole" in state.opaque else state.room(name, size, is_dense)
        except (MemoryError, RuntimeError, OSError):
            # There is no memory for this snapshot. The last save then has only the outer state from after the departure.
            self._departure = [], None
            return None

    def _take(self, stage: Stage, is_end: bool = False, is_last: bool = False, may_overlap: bool = False) -> Taken | None:
        """Takes a snapshot of the state. Returns None, and reports the error, if that fails.

        With `is_last`, the program waits until the save is done, so the snapshot refers to the program's tensors without a
        copy. With `may_overlap`, the copies from a GPU and of the outer state can end during the program's next steps."""
        staging = self._free_staging()
        self._background.seconds = 0.0
        copies = []
        self._taken = (self._progress.step, self.steps_made)
        # Each snapshot takes two tokens. The second names the folder of a checkpoint with only the model.
        self._token += 2
        try:
            # Copy the C++ trainer's state first. During a long copy of the program's tensors, it can begin a new round by itself.
            record = self._calls.run.record
            (mirrors, outer) = self._departure or ([], None)
            if outer is None or "whole" not in outer.opaque:
                mirrors = self._outer.trained
                # Skip the part "own", which has the program's parameters. They are saved with the module.
                outer = State("own".__ne__, staging.room)
                # A file can be so slow that the next average would wait for it.
                if self.team.is_first_replica and (rest := self._outer.copy_to(outer, may_overlap and not staging.is_in_file)):
                    copies.append(self._background.follow(rest))
            with torch.no_grad():
                snapshot = self.describe()
                snapshot.copies += copies
                snapshot.read_in_place() if is_last else snapshot.copy_to(staging, self._background if may_overlap else None)
            if self.team.is_first_replica:
                add_outer(snapshot, mirrors, outer)
                snapshot.manifest["outer"] |= {"recut": True} if self._outer.is_recut else {}
        except Exception as error:
            self._report(self._progress.step, error)
            return None
        record = self._progress.complete(record, outer if self.team.is_first_replica else None)
        head = {
            "name": self.catalogue.claim.name,
            "progress": (self._progress.model_step, self._progress.step, stage),
            "parts": self.team.parts,
        }
        self._founding = self._calls.run.founding or self._founding
        head |= {"time": time.time(), "loss": self._loss(), "is_ordered": self.timer.schedule.is_ordered}
        head |= {"founding": self._founding}
        head |= {"has_repeated": True} if self.has_repeated else {}
        head["rollbacks"] = max(self.catalogue.claim.rollbacks, record.rollbacks)
        self._lineage = record.lineage
        snapshot.manifest = head | {"record": dataclasses.asdict(record)} | snapshot.manifest
        return Taken(self._progress.step, self._token, snapshot, is_end)

    def _start(self, taken: Taken, with_model_only: bool = False) -> Job:
        self._model_only_share = (
            model_only(taken.snapshot).size / max(1, taken.snapshot.size) if self.timer.can_get_notice else 1.0
        )
        self._job = (job := Job(functools.partial(self._write, taken, with_model_only)))
        self._writing = taken
        return job

    def _write(self, taken: Taken, with_model_only: bool) -> None:
        folder = folder_name(taken.step, taken.token)
        snapshot = taken.snapshot
        try:
            for complete in snapshot.copies:
                complete()
            if self.team.parts == 1:
                drop_repeated(snapshot)
            if with_model_only:
                self._writer.write(folder_name(taken.step, taken.token + 1), model_only(snapshot), exports=False)
                _tell(f"the time is short, so this peer has first saved the model of {self.unit} {taken.step} alone")
            if (
                taken.is_end
                and self._exports is False
                and self._progress.members > 1
                and self._store.is_remote
                and self.team.rank == 0
            ):
                # Write the checkpoint before the wait only if there is an earlier one. A first save always exports the model, so
                # each peer would upload the frozen parameters within it.
                if self._saved_lineage:
                    self._writer.write(folder, snapshot, exports=False)
                self._await_other_export(snapshot)
            self._writer.write(folder, snapshot, exports=taken.is_end or self._exports is not False)
        except ChangedDuringCopy:
            with contextlib.suppress(OSError):
                self._writer.discard(folder)
            raise
        except Exception:
            with contextlib.suppress(Exception):
                self.timer.turn.give_up()
            raise

    def _await_other_export(self, snapshot: Snapshot) -> None:
        """Waits for another peer's export of the model, if that peer has the turn to save. Only one peer then uploads the frozen
        parameters. The time limit assumes an upload rate of at least 5 MB/s."""
        until = time.monotonic() + 10 + sum(one.values.nbytes for one in snapshot.frozen.values()) / 5e6
        step, _, stage = snapshot.manifest["progress"]
        if snapshot.frozen and not self.timer.turn.take(self._founding):
            while time.monotonic() < until and not ((file := present_model(self._store)) and order_of(file) >= (step, stage)):
                time.sleep(0.5)

    def _collect(self) -> None:
        """Handles the result of the background job if it has ended, and plans the next save."""
        if (job := self._job) is None or not job.is_over():
            return
        taken = self._writing
        self._writing = None
        self._job = None
        if taken is not None and taken.snapshot.copies:
            # The next step can have waited for the whole copy, and a save before a preemption does.
            self.timer.tell(Copied(self.timer.schedule.blocked_s + self._background.seconds, is_written=False))
        if isinstance(job.error, FrozenChanged):
            self._objects.changing.update(job.error.args)
        elif isinstance(job.error, ChangedDuringCopy):
            _tell(f"a save is repeated after the next step, because {job.error}. Later saves copy such tensors at once")
            self._taken = (0, 0)
        if isinstance(job.error, FrozenChanged | ChangedDuringCopy):
            self.timer.tell(Requested(by_operator=False))
        elif taken is not None and not isinstance(job.error, Cancelled):
            if not job.error:
                self._saved_model_step = taken.snapshot.manifest["progress"][0]
                self._whole_s = max(0.0, self._writer.written_at - job.began_at)
            self._report(taken.step, job.error)
            self._plan(job.active_at - job.began_at, bool(job.error))

    def _report(self, step: int, error: Exception | None) -> None:
        if isinstance(error, NotExported):
            _tell(f"{self.unit} {step} is saved in {self.url}, but {error}")
        elif error is not None:
            _tell(f"the checkpoint of {self.unit} {step} is not saved in {self.url}: {type(error).__name__}: {error}")
        elif self.failure:
            _tell(f"{self.unit} {step} is saved in {self.url}, which works again")
        self.error = error
        self._bytes = self._store.written - self._written
        self._written = self._store.written
        if error is None:
            self._saved_lineage = self._lineage
            excuse(self.url)
        self.failure = None if error is None else str(error) or type(error).__name__
        if self.team.is_first_replica and not self._traits.is_local and not self._calls.is_closed:
            with contextlib.suppress(PCCLError):
                self._calls.report(StepReport(saved_step=step, save_failure=self.failure))

    # ----------------------------------------------------------------------------------------------------------------- at the end

    def _await(self, job: Job) -> None:
        with self.cancelled_by_errors(), waiting_for(f"its save to {self.url}"):
            job.wait()

    @contextlib.contextmanager
    def cancelled_by_errors(self) -> Iterator[None]:
        """Cancels the running save if the `with` block raises. After an exception, the program can change the tensors that the
        last save is still reading."""
        try:
            yield
        except BaseException:
            if self._job is not None:
                self._job.cancel()
            raise

    def is_done_within(self, limit_s: float, only_if_saved: bool = False) -> bool:
        if self._job is not None:
            self._job.wait(limit_s)
        return self._job is None or (self._job.is_over() and not (only_if_saved and self._job.error))

    def _stops_job(self) -> bool:
        """Returns whether to cancel the running job so that the last save can finish before a preemption.

        A job that only has its export left can be cancelled safely, because the next resume completes the export."""
        if (job := self._job) is None or job.is_over() or (left_s := self.timer.left_s()) == math.inf:
            return False
        costs = self.costs()
        if self._writing and not self._is_storing():
            return 2 * (costs.copy_s + costs.whole_s) > left_s
        return stops_running_save(costs, left_s, time.monotonic() - job.began_at)

    def _needs_model_only(self, taken: Taken) -> bool:
        is_newer = taken.snapshot.manifest["progress"][0] > self._saved_model_step
        is_short_of_time = writes_model_first(self.costs(), self.timer.left_s())
        return is_newer and taken.snapshot.manifest["progress"][2] != Stage.FINISHED and is_short_of_time

    def _make_way(self, can_vote: bool) -> None:
        """Cancels the running job or waits for it, so that the last save can begin. With `can_vote`, all processes decide
        together.

        They also cancel if only some of them have begun a save in `rescue`, because that checkpoint would never be complete."""
        token = self._writing.token if self._writing else 0
        stops = self._stops_job()
        self._whole_s = self.costs().whole_s
        if can_vote:
            keeps, tokens = zip(*self.team.each(lambda: (not stops, (self._token, token))), strict=True)
            stops = not all(keeps) or (len({*tokens}) > 1 and self.timer.left_s() < math.inf)
            self._token = max(tokens)[0]
        if self._job is not None and stops and (can_vote or self.team.size == 1):
            self._job.cancel()
        if self._job is not None:
            self._await(self._job)

    def take_last(self, status: TrainerStatus, stage: Stage, is_orderly: bool, is_ordered: bool = False) -> Taken | None:
        """Takes the snapshot for this peer's last save.

        If it needs the memory of a running save, it lets that save finish while time allows, because the new snapshot can fail or
        be inconsistent."""
        if is_orderly or self._staging.size > SMALL_BYTES:
            self._make_way(can_vote=is_orderly)
        self._follow(status)
        if is_ordered:
            self.timer.order()
        return self._take(stage, is_end=is_orderly and not status.left, is_last=is_orderly)

    def begin_last(self, taken: Taken | None, is_orderly: bool) -> None:
        """Starts to write the last snapshot. If the loop has ended without an error (`is_orderly`), all processes must call
        it."""
        if taken is not None:
            self._make_way(can_vote=False)
        elif self._job is not None:
            self._await(self._job)
        with_model_only = taken is not None and self._needs_model_only(taken)
        with_model_only = not self.team.least(not with_model_only)[0] if is_orderly else with_model_only and self.team.size == 1
        if taken is not None:
            self._start(taken, with_model_only)

    def end(self, taken: Taken | None, is_needed: Callable[[], bool] = lambda: False) -> None:
        """Waits for the save that `begin_last` has started, and frees the snapshot memory.

        It retries a failed save for longer while `is_needed` returns True. The third failure is reported to the operator."""
        begun = [self._job] if self._job else []
        is_cancelled = bool(self._job and isinstance(self._job.error, Cancelled))

        def attempt() -> Exception | None:
            assert taken is not None
            job = begun.pop() if begun else self._start(taken, self.team.size == 1 and self._needs_model_only(taken))
            self._await(job)
            return job.error

        if taken is not None:
            self._report(taken.step, self.timer.keep_trying(attempt, is_needed, functools.partial(self._report, taken.step)))
        elif self._job is not None and self._writing is not None and (self._job.error or not self.error) and not is_cancelled:
            self._report(self._writing.step, self._job.error)
        if self.team.rank == 0 and not self._writer.written and not self._saved_lineage:
            Job(self._release).wait(5.0)
        self._job = None
        self._writing = None
        self._staging = Staging()
        self._departure = None
        self._held = None
        self._budget.close()

    def _release(self) -> None:
        """Removes the claim file of a directory without checkpoints, so that a start that has saved nothing does not reserve
        it."""
        if not any(name.startswith("step-") for name in self._store.names()) and Claim.read(self._store) == self.catalogue.claim:
            self._store.remove(CLAIM_FILE)

    def finds_other_end(self) -> bool:
        """Returns whether `model.safetensors` has a final model of this run from another group of peers, which stays in place.
        Call it after this peer has saved its own final model."""
        if self.team.rank != 0 or not self._founding:
            return False
        (job := Job(lambda: present_model(self._store))).wait()
        return not job.error and is_other_end(job.result(), self._lineage, self._founding)

    def has_final_model(self) -> bool:
        """Returns whether the directory can be read, and has the exported model of a finished run."""
        (job := Job(lambda: has_final_model(self._store, self.catalogue.scan()))).wait()
        return not job.error and bool(job.result())

    def withdraw_last(self) -> None:
        """Marks the last checkpoint as not final, because the run has another final model. A restart must not take this
        checkpoint for the final one. Its exported model stays until a final one displaces it."""
        if self.team.rank == 0 and (folder := self._writer.written):
            (job := Job(lambda: found.revoke_end() if (found := self.catalogue.open(folder)) else None)).wait()
            self.catalogue.forget(folder)
            fate = f"cannot be changed: {job.error}. Remove it" if job.error else "stays as an ordinary one"
            _tell(f"the model that this peer has saved in {self.url} is not the run's final one. Its checkpoint {folder} {fate}")

    def await_team(self) -> bool:
        """Waits until all processes have ended their last save, and returns whether the checkpoint is complete.

        All processes call it after `end`. A process that returned earlier would wait in the program's next collective, whose
        timeout would end all processes during the save."""
        own = self.failure, self.error is None or isinstance(self.error, NotExported)
        try:
            outcomes = self.team.each(lambda: own, "the last save of the other processes")
        except RuntimeError as error:
            outcomes = [
                own if self.team.rank == 0 else (f"a process of this island was lost during the last save: {error}", False)
            ]
        self.failure = next((failure for failure, _ in [own, *outcomes] if failure), None)
        return all(is_whole for _, is_whole in outcomes)
