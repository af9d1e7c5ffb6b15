"""Loads the most advanced complete checkpoint. All processes of an island load the same one, or all raise."""

from __future__ import annotations

import contextlib
import errno
import functools
import math
import re
import secrets
import socket
import time
from collections.abc import Callable
from typing import Any

from ...._serving import _tell
from ..._model._masters import Masters
from ..._trainer._calls import RunCalls
from .._budget import SMALL_BYTES, Budget
from .._catalogue import Catalogue
from .._claim import Claim
from .._exit import excuse, note_unsaved
from .._job import Job
from .._reading import marked
from .._team import Team
from ._checkpoint import MANIFEST, MODEL_FILE, Checkpoint, Stage, folder_name
from ._export import export, present_model, sources_of
from ._held import Held
from ._objects import Loading, Objects
from ._outer import OuterPart
from ._snapshot import Staging
from ._tensor_file import Damaged

_PROBE_S = 5.0
_MOST_FOREIGN = 100
_FOREIGN = re.compile(r"checkpoint[-_]?\d*|.*\.(pt|pth|ckpt|safetensors|bin)")
_LASTING = errno.EROFS, errno.ENOSYS, errno.ENOTSUP, errno.ENOTDIR, errno.EINVAL, errno.EXDEV
"""The error numbers of a failed write that a later attempt would get again."""
Resumed = tuple[Checkpoint, dict[str, Any]]
"""A loaded checkpoint, and the state of the training loop that it contains."""


class Resumer:
    """Chooses the checkpoint from which a peer continues, and loads it into the program's objects and the C++ trainer."""

    def __init__(
        self,
        catalogue: Catalogue[Checkpoint],
        team: Team,
        calls: RunCalls,
        objects: Objects,
        outer: OuterPart,
        masters: Masters,
        exports: bool,
        budget: Budget,
    ) -> None:
        self._url = catalogue.store.url
        self._catalogue = catalogue
        self._store = catalogue.store
        self._exports = exports
        self._tried: set[str] = set()
        self._budget = budget
        self._reading = contextlib.ExitStack()
        self._team = team
        self._calls = calls
        self._outer = outer
        self._masters = masters
        self._objects = objects

    def _job(self, work: Callable[[], Any]) -> Any:
        try:
            return Job(work).result()
        except (ValueError, Damaged):
            raise
        except Exception as error:
            # Each file system of fsspec raises its own types of exceptions.
            raise OSError(
                f"checkpoint_dir {self._url} cannot be used: {type(error).__name__}: {error}. Correct that, or use another one"
            ) from error

    def resume(self) -> Resumed | None:
        """Loads the most advanced checkpoint that is not damaged, and returns it. Returns None if the directory has none yet."""
        self._team.first(lambda: self._job(self._store.check))
        self._check_is_shared()
        if claim := self._team.first(lambda: self._job(lambda: Claim.read(self._store))):
            self._catalogue.claim.check_name(claim.name, self._store)
            self._catalogue.claim = claim
        while folder := self._team.first(lambda: self._job(self._choose)):
            if resumed := self._load(folder, with_outer=True):
                self._team.first(functools.partial(self._report, *resumed))
                return resumed
        return None

    def try_writing(self) -> tuple[str, bool]:
        """Writes a test file. Returns the reason of a failure, or "" after a success, and whether the failure is permanent."""
        try:
            Job(self._store.try_writing).result()
        except Exception as error:
            is_lasting = isinstance(error, PermissionError | FileNotFoundError | NotImplementedError)
            return f"{type(error).__name__}: {error}", is_lasting or getattr(error, "errno", 0) in _LASTING
        return "", False

    def claim(self) -> None:
        """Reserves the directory for this training by writing its claim file."""
        # A failure is harmless here, because each save tries to write the claim file again.
        with contextlib.suppress(OSError):
            self._job(functools.partial(self._catalogue.claim.check, self._store, self._calls.run.record.rollbacks))

    def has_further(self, lineage: int, rollbacks: int, outer_step: int) -> bool:
        """Returns whether the directory has a more advanced checkpoint than the state that the arguments describe.

        A peer asks this before it leads the run with that state. The target of a later roll-back counts as more advanced too."""
        try:
            claim = self._job(lambda: Claim.read(self._store))
            if claim and claim.rollbacks > max(self._catalogue.claim.rollbacks, rollbacks):
                return True
            whole = self._job(self._catalogue.scan)
        except OSError as error:
            _tell(f"this peer leads the run, and can be behind its checkpoints: {error}")
            return False
        return any(
            not lineage
            or (one.lineage == lineage and (one.rollbacks, one.head["record"]["outer_step"]) > (rollbacks, outer_step))
            for one in whole[:1]
            if one.folder not in self._tried
        )

    def find_final(self, total_steps: int | None, rollbacks: int) -> str | None:
        """Returns the folder of the checkpoint with the run's final model. Returns None if there is none, or if one of the run's
        `rollbacks` has discarded it. Among equal ones, it prefers that of the exported model."""

        def find() -> str | None:
            whole = self._catalogue.scan()
            finals = [one for one in whole if one.progress == whole[0].progress and one.is_final(total_steps)]
            finals = [one for one in finals if one.rollbacks >= rollbacks and one.is_still_final()]
            return self._prefer_exported(finals)

        with contextlib.suppress(OSError):
            folder: str | None = self._job(find)
            return folder
        return None

    def load_final_model(self, total_steps: int | None) -> Resumed | None:
        """Loads the final checkpoint without its outer state, for a peer whose run has finished while it was joining. Returns
        None if there is no usable one."""
        folder = self._team.first(lambda: self.find_final(total_steps, self._calls.run.rollbacks))
        if resumed := self._load(folder, with_outer=False) if folder else None:
            self._team.first(functools.partial(self._report, *resumed))
        return resumed

    def _check_is_shared(self) -> None:
        """Raises unless all processes that save together see the same directory. Otherwise no checkpoint would ever be
        complete."""
        team = self._team
        store = self._store
        if len(set(team.each(lambda: (socket.gethostname(), store._root)))) == 1:
            return

        def write() -> str | None:
            # Skip the check if the probe cannot be written, because a full disk must not end the training.
            with contextlib.suppress(OSError):
                folder = folder_name(0, secrets.randbits(64))
                store.write(f"{folder}/probe", lambda: [b"\n"], 1, folder)
                return folder
            return None

        def sees() -> bool:
            until = time.monotonic() + _PROBE_S
            while not (names := store.names(folder)) and time.monotonic() < until:
                time.sleep(0.1)
            return bool(names)

        if folder := team.first(lambda: self._job(write)):
            seen = team.each(lambda: self._job(sees))
            team.first(lambda: self._job(lambda: self._catalogue.remove(folder)))
            if not all(seen):
                raise ValueError(
                    f"invalid argument: process {seen.index(False)} of this island has another checkpoint_dir than process 0. "
                    "Give all its processes one directory, on a network file system or in a bucket"
                )

    def _choose(self) -> str | None:
        """Returns the folder of the checkpoint to load, or None if the run starts from the beginning."""
        # Look for the exported model before the checkpoints, because another peer writes it after its checkpoint.
        has_model = MODEL_FILE in (names := self._store.names())
        whole = self._catalogue.begin()
        damaged = self._catalogue.damaged
        for one in whole[:1]:
            self._catalogue.claim.check_name(one.head["name"], self._store)
        if not whole and (damaged or has_model):
            why = f"all its checkpoints are damaged ({min(damaged.values())})" if damaged else f"it has only a {MODEL_FILE}"
            raise ValueError(f"checkpoint_dir {self._url} cannot be resumed: {why}. Restore a checkpoint, or change the path")
        if not whole and any(map(MANIFEST.fullmatch, names)):
            raise ValueError(
                f"checkpoint_dir {self._url} is one checkpoint. Pass the folder above it. To continue from this checkpoint, run "
                "`pccl-checkpoints roll-back` first"
            )
        if not whole:
            self._report_foreign(names)
        equals = [one for one in whole if one.progress == whole[0].progress]
        self._tried.update(one.folder for one in equals)
        equals = [one for one in equals if not one.head.get("is_brief")] or equals
        equals = [one for one in equals if one.head.get("has_repeated")] or equals
        return self._prefer_exported(equals)

    def _prefer_exported(self, equals: list[Checkpoint]) -> str | None:
        """Returns the folder of one of these equally advanced checkpoints, or None if the list is empty.

        Two separate groups of peers can each have saved a final model, so it prefers a checkpoint of the exported one."""
        with contextlib.suppress(FileExistsError):
            if len(equals) > 1 and (present := present_model(self._store)):
                equals = list(sources_of(present, equals)) or equals
                # The members of one group can differ in their buffers, so the exported checkpoint itself comes first.
                equals = [one for one in equals if one.folder == present.get("pccl.checkpoint")] or equals
        return equals[0].folder if equals else None

    def release(self) -> None:
        """Lets other peers remove the loaded checkpoint. Call it after the join, during which that checkpoint can be read
        again."""
        self._reading.close()

    def _report_foreign(self, names: list[str]) -> None:
        """Tells the user about a renamed checkpoint or a file of another tool in the directory, which this peer will not load."""
        others = sorted(name for name in names if not Checkpoint.can_be_named(name))[:_MOST_FOREIGN]
        for name in others:
            with contextlib.suppress(OSError, Damaged, ValueError):
                if self._store.is_folder(name) and (found := Checkpoint.open(self._store, name)):
                    return _tell(
                        f"{self._url}/{name} is a checkpoint under a name that PCCL has not given it, so this peer starts "
                        f"without it. To resume from it, stop, and rename it to {folder_name(found.position.count, 0)}"
                    )
        if file := next(filter(_FOREIGN.fullmatch, others), None):
            _tell(f"PCCL has not written {self._url}/{file}, so this peer starts without it. To use it, load it before the join")

    def _load(self, folder: str, with_outer: bool) -> Resumed | None:
        """Loads the checkpoint in `folder` in all processes. Returns None, and changes no object, if any process finds it
        damaged."""
        team = self._team
        loading = Loading(self._objects)
        self._tried.add(folder)
        # Only the first process has scanned the directory, so the others get the count from it.
        rollbacks = team.first(lambda: self._catalogue.rollbacks_of(folder))
        found: list[tuple[Resumed, Callable[[], None]]] = []

        def read() -> None:
            if (checkpoint := self._catalogue.open(folder)) is None:
                raise Damaged(f"{folder} lacks the files of a process")
            checkpoint.rollbacks = rollbacks
            stored = sum(math.prod(one["shape"]) * 4 for one in checkpoint.head["tensors"].values() if "frozen" not in one)
            size = stored * math.ceil(checkpoint.parts / team.parts)
            with checkpoint.reading(Held(self._store, Staging(size > SMALL_BYTES and not self._budget.take(size)))):
                read_from(checkpoint)

        def read_from(checkpoint: Checkpoint) -> None:
            part = team.rank % team.parts
            has_same_shard = checkpoint.parts == team.parts and loading.is_saved_by(checkpoint, part)
            is_same = has_same_shard and checkpoint.processes == team.size
            rank = team.rank if is_same else part * has_same_shard
            has_own_state = is_same or (has_same_shard and not checkpoint.head.get("replicas_differ"))
            values = loading.read(checkpoint, rank, has_same_shard, has_own_state, team.has_stages)
            resumed = checkpoint, loading.decoded("loop")
            dormant = frozenset(resumed[1]["dormant"])
            if not with_outer:
                found.append((resumed, lambda: None))
            elif not team.is_first_replica:
                found.append((resumed, self._outer.read_steps(checkpoint, dormant)))
            else:
                found.append((resumed, self._outer.read(checkpoint, part if has_same_shard else None, values, dormant)))

        def find_damage() -> str:
            try:
                self._job(read)
            except Damaged as error:
                return str(error)
            return ""

        self.release()
        if team.rank == 0:
            self._reading.enter_context(marked(self._store, folder))
        if damage := max(team.each(find_damage)):
            if team.rank == 0:
                self._catalogue.note_damage(folder, damage)
            return None
        [(resumed, load_outer)] = found

        def load() -> None:
            loading.load_model()
            load_outer()
            self._masters.tell()
            loading.load_others()

        team.each(load)
        return resumed

    def _report(self, checkpoint: Checkpoint, loop: dict[str, Any]) -> None:
        """Logs which checkpoint was loaded, and exports its model in case the save was killed before its export."""
        unit = "sample" if "epochs" in loop else "step"
        _tell(f"this peer has loaded the checkpoint of {unit} {checkpoint.position.count} from {self._url}")
        if checkpoint.head.get("is_brief"):
            _tell("a notice has left time only for the model, so the optimizers start afresh, with a warm-up")
        elif checkpoint.lacks_optimizers:
            _tell("the optimizers start afresh, with a warm-up: their saved state fits only as many processes as have saved it")
        if not self._exports and checkpoint.stage is not Stage.FINISHED:
            return
        try:
            job = Job(lambda: export(self._store, checkpoint, self._catalogue.scan, set_aside=self._catalogue.set_aside))
            step = int(job.result()["pccl.step"])
            if checkpoint.stage is Stage.FINISHED:
                excuse(self._url)
            if step > checkpoint.position.count:
                _tell(f"{MODEL_FILE} has {unit} {step}, and stays until the run has passed that or has finished")
        except Exception as error:
            _tell(f"{MODEL_FILE} in {self._url} cannot be updated: {error}. The next save tries again")
            if checkpoint.stage is Stage.FINISHED and not isinstance(error, FileExistsError):
                note_unsaved(self._url, str(error))
