"""Chooses, loads and writes the checkpoints of `autosave=True`.

A training is one call of a framework's `train` or `fit`, and has its own `Catalogue` of checkpoints in ROOT/_pccl. All processes
of a machine must make each call of an `AutosaveFolder`."""

from __future__ import annotations

import collections
import contextlib
import dataclasses
import os
import pathlib
import secrets
import time
from collections.abc import Callable
from typing import Any, NoReturn

from .... import _runner
from ...._serving import _tell
from ..._base import _launcher
from ..._base._locks import Lock
from ..._trainer import _entry
from .._catalogue import Catalogue
from .._claim import Claim
from .._disk_space import DiskSpace
from .._job import Job
from .._reading import marked
from .._store import open_store
from .._team import Processes
from . import _doubt, _search, _start
from ._entry import TOP, Entry
from ._experiment import experiment_of, is_of_samples
from ._facts import NO_SAMPLES
from ._match import Obstacle, Program, Verdict, match
from ._search import Found, Identity
from ._training import (
    BASE,
    DATA,
    EARLIER,
    HASH,
    LAUNCHED,
    OPTIMIZER,
    PROGRAM,
    SOURCE,
    TRAINING,
    Facts,
    Training,
    changes,
    differences,
    digest,
    listed,
)

_OBSTACLES = {
    Obstacle.COMMAND: "it has another command",
    Obstacle.ARRAY_INDEX: "it belongs to another task of a job array",
    Obstacle.OWNER: "a running program uses it",
    Obstacle.FINISHED_ELSEWHERE: "it has finished in the directory of an earlier start",
    Obstacle.NAMED_CHECKPOINT: "the program names another checkpoint",
    Obstacle.REPLACED: "a later run has replaced it",
    Obstacle.DOUBT: "PCCL_OLD_RUN is ignore",
}
_NOT_WANTED = Obstacle.NAMED_CHECKPOINT, Obstacle.REPLACED, Obstacle.DOUBT
"""The obstacles of an autosave that fits, and that the user has set aside."""


class Stages:
    """Records the trainings (stages) that this process has run so far, such as a pretraining and then a fine-tuning."""

    def __init__(self) -> None:
        self.folders: list[str] = []
        """The resolved path of each training's autosave folder, in the order in which the trainings began."""
        self.counts: collections.Counter[tuple[str, str]] = collections.Counter()
        """The number of finished trainings for each root directory and hash of settings.

        This count can be the only difference between the folds of a cross-validation."""
        self.settings: set[str] = set()
        """The hashes of the settings of this process's finished trainings, each as it was when its run first started.

        A later training compares them with those in its autosave, to detect that an earlier one was repeated with other settings.
        """
        self.hashes: dict[str, str] = {}
        """Maps each finished training's hash of settings to a hash of its run's id.

        A later training continues from the model of those runs, so its autosaves record them."""
        self.locks: dict[str, Lock] = {}
        """This process's file lock for each autosave folder. A held lock shows other programs that the folder is in use."""


stages = Stages()


def refuse(cause: str) -> NoReturn:
    """Raises an error because the training cannot begin, and gives `pccl-run` the cause."""
    _launcher.note_refusal(text := f"this training cannot begin: {cause}")
    raise FileExistsError(text)


def stage_of(path: str) -> int:
    """Returns the number, counted from 1, of this process's training whose autosave folder contains the local `path`.

    Returns 0 if there is no such training."""
    real = pathlib.Path(path).resolve()
    return max((number for number, folder in enumerate(stages.folders, 1) if real.is_relative_to(folder)), default=0)


def found_for_command(root: str) -> Found | None:
    """Returns an autosave in the local directory `root` that was written by the same command line, or None.

    This works before the training's settings and data are known. It prefers this process's own trainings, and then the most
    progress."""
    top = open_store(f"{root}/{TOP}")
    own = _start.describe(os.path.dirname(top.root), {})
    is_one_of_several = int(os.environ.get("WORLD_SIZE", 1)) > 1

    def fits(one: Found) -> bool:
        """Returns whether an autosave belongs to this program's command.

        A launcher can give each process other arguments, and all processes must find the same autosave. So with several
        processes, an equal command under `pccl-run` is enough."""
        stored = one.autosave.training
        is_edited = any(change.group == SOURCE for change in differences(stored, own))
        is_in_doubt = not one.autosave.is_stage and (not own.has_job_of(stored) if one.autosave.is_final else is_edited)
        if one.autosave.is_replaced or (is_in_doubt and _launcher.old_run() == "ignore"):
            return False
        program = own.facts[PROGRAM]
        if is_one_of_several and program[LAUNCHED] == stored.facts.get(PROGRAM, {}).get(LAUNCHED) != "":
            stored = dataclasses.replace(stored, facts=stored.facts | {PROGRAM: program})
        elif not stored.has_command_of(own):
            return False
        return not one.autosave.is_final or one.autosave.is_stage or not differences(stored, own)

    found = _search.found_in(top, _search.runs_in(top), own, None, set())
    return max(filter(fits, found), key=lambda one: (stage_of(one.run), one.entry.progress), default=None)


class AutosaveFolder:
    """The folder with the autosaves of one training: it picks the checkpoint to resume from, and adds new ones.

    Call `choose` before the framework loads a checkpoint."""

    def __init__(
        self,
        root: str,
        settings: str,
        data: str,
        facts: Facts,
        origin: str = "",
        name: str | None = None,
        other_arguments: frozenset[str] = frozenset(),
        is_unseeded: bool = False,
    ) -> None:
        """Searches for the existing autosaves of the directory `root`.

        `settings` and `data` are the hashes that go into the folder's name (see `Identity`). `origin` is the name of the model
        with which the training began."""
        self._top = open_store(f"{root}/{TOP}")
        self.team = Processes(_entry.processes())
        self._origin = origin
        self._other_arguments = other_arguments
        self._key = self._top.root, settings
        self._settings = settings
        """The hash of the training's settings when its run first started. A resumed run takes it from the autosave."""

        def describe() -> tuple[Identity, Training]:
            count = stages.counts[self._key]
            own = {TRAINING: {"name": str(name), "number": str(count + 1)}, EARLIER: dict(stages.hashes)}
            training = _start.describe(os.path.dirname(self._top.root), facts | own, is_unseeded)
            return Identity(digest(settings, count), training.command, data), training

        self._identity: Identity
        self._training: Training
        self._identity, self._training = self.team.first(describe)
        self._found: list[Found] = self.team.first(lambda: Job(self._find).result())
        self._chosen: Found | None = None
        """The autosave that this training resumes from, or None if it starts anew."""
        self._last_path: str | None = None
        """The path of the checkpoint that this training has loaded or saved last."""
        self._last_bytes = 0
        self.is_writing = False
        """Whether the checkpoint that the framework writes at present is an autosave."""
        self._reading = contextlib.ExitStack()
        """Holds the mark that protects the chosen checkpoint from removal until the framework has loaded it."""
        self._earlier: list[str] = []
        self._beginning: dict[str, Any] = {}
        """How the run has begun: the checkpoint that the user has `named`, and the runs that it `replaces`."""
        self.catalogue: Catalogue[Entry]
        self._disk_space: DiskSpace

    def __reduce__(self) -> tuple[Any, ...]:
        """Pickles this object as None, so that a callback can be pickled after its training.

        The next training opens a new `AutosaveFolder`."""
        return type(None), ()

    # ---- The choice

    def _find(self) -> list[Found]:
        runs = sorted({*_search.runs_in(self._top), *_search.runs_of_earlier_starts(self._top, self._training)})
        return _search.found_in(self._top, runs, self._training, self._identity, set(stages.locks))

    def _verdicts(self, previewed: Facts, named: str = "") -> list[tuple[Found, Verdict]]:
        """Returns each found autosave with the decision whether this program can load it, the most advanced one first."""
        facts = previewed | self._training.facts | {HASH: self._identity._asdict()}
        is_hidden = any(text.strip('"') in (NO_SAMPLES, "") for text in facts.get(DATA, {}).values())
        training = dataclasses.replace(self._training, facts=facts)
        program = Program(
            training=training,
            needs_command=not self._identity.data,
            other_arguments=self._other_arguments,
            are_samples_hidden=is_hidden,
            named=named,
            own_runs=self.team.first(_runner.own_runs),
            trusts_old_run=self.team.first(_launcher.old_run) == "load",
        )
        ordered = sorted(self._found, key=lambda one: (one.entry.progress, one.entry.head.get("time", 0)), reverse=True)
        return [(one, match(one.autosave, program)) for one in ordered]

    def _fitting(self) -> list[Found]:
        """Returns the autosaves that store a description of their training which matches all that is known of this one so far."""
        possible = (one for one, verdict in self._verdicts({}) if verdict.obstacle in (None, Obstacle.DOUBT))
        return [one for one in possible if one.entry.head["facts"]]

    @property
    def needs_all_facts(self) -> bool:
        """Whether the autosave of a finished run matches so far.

        Such an autosave must match in every detail, so the caller must pass the remaining facts to `learn` before it calls
        `choose`."""
        return any(one.autosave.is_final for one in self._fitting())

    @property
    def has_candidate(self) -> bool:
        """Whether some autosave matches this training so far.

        The data and the optimizer can still show that it belongs to another experiment."""
        return bool(self._fitting())

    def learn(self, facts: Facts) -> None:
        """Adds facts that the framework knows only later, such as those of the data or the optimizer.

        Logs how they differ from the chosen checkpoint's, since the framework replaces an optimizer's settings by the saved
        ones."""
        facts = {group: one for group, one in self.team.first(lambda: facts).items() if group not in self._training.facts}
        self._training.facts.update(facts)
        if self._chosen and (found := changes(self._chosen.autosave.training.facts, facts)) and self.team.rank == 0:
            kept = ". The checkpoint's optimizer keeps its settings" if OPTIMIZER in facts else ""
            _tell(f"since this training's checkpoint was saved, {listed(found)}{kept}")

    def choose(self, previewed: Facts | None = None, named: str = "") -> None:
        """Picks the most advanced autosave that this program can load, or else names a new folder for the training.

        `previewed` has facts from a trial creation of the loaders and optimizers; `learn` will get the real ones later.
        `named` is the path of the checkpoint from which the user asks to resume."""
        previewed, named = self.team.first(lambda: (previewed or {}, named))
        verdicts = self._verdicts(previewed, named)
        considered = (None,) if self.team.first(_launcher.old_run) == "ignore" else (None, Obstacle.DOUBT)
        chosen, verdict = next((one for one in verdicts if one[1].obstacle in considered), (None, Verdict(None, [])))
        self._chosen = chosen
        if self._chosen and verdict.obstacle:
            refuse(_doubt.question(self._top.at(self._chosen.run).url, self._chosen.autosave.is_final, verdict.differences))
        set_aside = {one.name for one, verdict in verdicts if verdict.obstacle in _NOT_WANTED}
        head = self._chosen.entry.head if self._chosen else {"named": named, "replaces": sorted(set_aside)}
        self._beginning = {key: head[key] for key in ("named", "replaces") if head.get(key)}
        run = self._chosen.run if self._chosen else self._new_folder()
        self.catalogue = Catalogue(self._top.at(run), Claim(""), Entry)
        self._disk_space = DiskSpace(self.catalogue, 1)
        if self._chosen:
            found = [one for one in verdict.differences if one.group not in previewed and one.group != HASH]
            self.team.first(lambda: self._open(listed(found)))
            self._settings = self._chosen.entry.head.get("settings", self._settings)
            self._identity = self._identity._replace(settings=_search.identity_in(self._chosen.entry.head).settings)
        elif verdicts and self.team.rank == 0:
            self._explain(*min(verdicts, key=lambda one: (one[0].autosave.is_final, len(one[1].differences))))
        self._earlier = self._earlier_stages()
        self._last_path = self.checkpoint
        self._last_bytes = sum(self._chosen.entry.head["sizes"].values()) if self._chosen else 0
        stages.folders.append(os.path.realpath(run))
        if self._chosen and self.is_final:
            self.note_end(self._chosen.entry.head)
            _runner.note_run_is_over()

    def _new_folder(self) -> str:
        """Returns the path of a new autosave folder, whose name is the same on all machines of one experiment.

        It avoids the folders of existing runs, so a run that is not resumed stays untouched."""
        name = digest(experiment_of(self._training, self._other_arguments))
        start = f"{self._top.root}/{self._identity}-{self._training.recipe}"
        while any(one.run == f"{start}-{name}" for one in self._found):
            name = digest(name)
        return f"{start}-{name}"

    def _explain(self, aside: Found, verdict: Verdict) -> None:
        """Logs why the program does not load the autosave `aside`, and how to resume it if its run is unfinished."""
        assert verdict.obstacle is not None
        url = self._top.at(aside.run).url
        why = _OBSTACLES.get(verdict.obstacle) or listed(verdict.differences)
        if aside.autosave.is_final or verdict.obstacle in _NOT_WANTED:
            return _tell(f"the program starts as it would without the checkpoint {url}: {why}")
        steps = ["its own command"] if verdict.obstacle is Obstacle.COMMAND else []
        steps += ["the earlier values"] if verdict.obstacle is Obstacle.FACTS else []
        steps += [] if aside.autosave.is_in_own_directory else [f"the directory {os.path.dirname(os.path.dirname(aside.run))}"]
        has_other_samples = any(is_of_samples(one.group, one.name) for one in verdict.differences)
        advice = ". If the script shuffles or splits its data, that needs a fixed seed" if has_other_samples else ""
        _tell(
            f"the program starts anew, and leaves the unfinished run in {url} as it is: {why}. "
            f"To resume that run at {aside.entry.where()}, start the program with {' and '.join(steps)}{advice}"
        )

    def _open(self, changed: str) -> None:
        assert self._chosen is not None
        store = self.catalogue.store
        folder = self._chosen.entry.folder
        self._own_folder()
        self.catalogue.claim = Job(lambda: Claim.read(store)).result() or Claim("")
        Job(self.catalogue.begin).result()
        what = "this training has finished, so it only loads" if self.is_final else "this peer has loaded the checkpoint"
        _tell(f"{what} {store.url}/{folder}. To begin again, remove {store.url} at each machine")
        if changed:
            _tell(f"since this training's checkpoint was saved, {changed}")
        if not self.is_final:
            self._reading.enter_context(marked(store, folder))

    def _own_folder(self) -> None:
        if not (store := self.catalogue.store).is_remote:
            stages.locks.setdefault(store.root, Lock(_search.owner_file(store.root))).take(_search.LOOK_S, is_shared=True)

    def has_loaded(self) -> None:
        """Notes that the framework has read the chosen checkpoint, which can be removed from now on."""
        self._reading.close()

    def _earlier_stages(self) -> list[str]:
        """Returns the hashes of the settings of the trainings that came before this one in the program.

        A restarted program may skip such a training. If it has run one with other settings instead, this raises, because loading
        the checkpoint would discard that training's new model."""
        now = stages.settings
        saved = set(self.newest.head["earlier"] if self.newest else ())
        if now - saved and saved - now:
            self.has_loaded()
            refuse(
                f"an earlier training of this program has other settings than when {self.catalogue.store.url} was saved. "
                "Restore those settings, or remove that folder at each machine to train this stage again"
            )
        return sorted(now | saved)

    @property
    def newest(self) -> Entry | None:
        return self._chosen.entry if self._chosen else None

    @property
    def is_final(self) -> bool:
        return bool(self._chosen and self._chosen.autosave.is_final)

    @property
    def checkpoint(self) -> str | None:
        chosen = self._chosen
        return self.catalogue.store.address(f"{chosen.entry.folder}/{chosen.entry.head['target']}") if chosen else None

    # ---- In the run

    def experiment_hash(self, has_own_data: bool) -> int:
        """Returns a hash, never 0, of the settings and data that define this experiment.

        The run refuses a peer with another hash, unless that peer has loaded an autosave of this very run."""
        training = dataclasses.replace(self._training, facts=self._facts_to_store())
        return int(digest(experiment_of(training, self._other_arguments, has_own_data)), 16) + 1

    def job_hash(self, has_own_data: bool) -> int:
        """Returns a hash, never 0, of the experiment, the command and the source, and of this training's place in its program.

        If a run with this hash has finished, a machine without an autosave is a late one of that run."""
        program = self._training.recipe, sorted(self._training.facts.get(SOURCE, {}).items()), len(stages.folders)
        return int(digest(self.experiment_hash(has_own_data), program), 16) + 1

    @property
    def repeats(self) -> bool:
        """Whether the program begins again on purpose: the user says so, or it has seen a finished run and differs from it."""
        return self.team.first(_launcher.old_run) == "ignore" or any(one.autosave.is_final for one in self._found)

    def check_is_other_run(self, lineage: int) -> None:
        """Raises if this program starts anew, but has joined a run (`lineage` is its id) that has already finished in this
        directory. That happens if a machine that left the last experiment early resumes it, because its state wins over a new
        model."""
        for one in () if self._chosen else self._found:
            if one.autosave.is_final and one.entry.lineage == lineage != 0:
                refuse(
                    f"another machine has resumed the run that has finished in {self._top.at(one.run).url}, from an earlier "
                    f"checkpoint. To train anew, end all machines, and remove the folder that its log names or choose a new name"
                )

    def note_end(self, head: dict[str, Any]) -> None:
        """Records that this training has finished, for the later trainings of this process.

        `head` is the metadata of its final checkpoint, and has the run's id (`lineage`) unless release 2.5 has saved it."""
        if self._last_path and self.team.rank == 0:
            self._report_model()
        stages.counts[self._key] += 1
        stages.settings.add(self._settings)
        if "lineage" in head:
            stages.hashes[self._identity.settings] = _search.name_of_run(head)

    def _report_model(self) -> None:
        top = self._top.at(self.catalogue.store.root.rpartition("/")[0])
        text = f"the final model is in {self._last_path}, and wherever the program itself has saved it"
        with contextlib.suppress(OSError):
            size = sum(Job(lambda: top.sizes("")).result().values())
            text += f". The autosaves in {top.url} take {size / 1e6:.1f} MB"
            text += ". You can delete that folder once you have a copy of the model outside it"
        _launcher.write("model", text) if _launcher.read("settings") else _tell(text)

    def _facts_to_store(self) -> Facts:
        own = self._training.facts
        saved = self._chosen.autosave.training.facts if self._chosen else {}
        kept = {OPTIMIZER: saved[OPTIMIZER]} if OPTIMIZER in saved else {}
        return own | kept | {EARLIER: own[EARLIER] | saved.get(EARLIER, {}), BASE: saved.get(BASE, {}) | own[BASE]}

    def _head(self) -> dict[str, Any]:
        start = {name: value for name, value in vars(self._training).items() if name not in ("facts", "command")}
        return {
            "is_ordered": False,
            "identity": str(self._identity),
            "settings": self._settings,
            "origin": self._origin,
            "earlier": self._earlier,
            "facts": self._facts_to_store(),
            "start": start,
            **self._beginning,
        }

    def add(self, write: Callable[[str], str], position: int, is_final: bool, **more: Any) -> str:
        """Saves a checkpoint, and returns the address of its folder.

        `write` fills the folder that it is given, and returns the name of the file or subfolder that the framework loads."""
        folder = self.team.first(lambda: f"{position:012d}-{secrets.token_hex(4)}")
        store = self.catalogue.store
        head = self._head() | {"is_final": is_final, "position": position} | more
        self._last_path = None
        self.is_writing = True
        kept = ""

        def attempt() -> None:
            nonlocal kept
            try:
                store.make_folder(folder)
                self.team.first(self._prepare)
                head["target"] = write(store.address(folder))
                # This is a barrier: after it, all processes have written their files.
                self.team.least(0)
                kept, target = self.team.first(lambda: Job(lambda: self._complete(folder, head)).result())
            except Exception:
                Job(lambda: Entry.remove(store, folder)).wait()
                store.reconnect()
                raise
            self._last_path = store.address(f"{kept}/{target}")

        # Only a single process can retry a write. If one of several fails, the others still wait in the framework's barrier.
        try:
            self._disk_space.write("checkpoint", attempt) if self.team.size == 1 else attempt()
        finally:
            self.is_writing = False
        return f"{store.url}/{kept}"

    def make_room(self, path: str, size: int | None) -> None:
        """Deletes autosaves until `size` bytes fit at the local `path`, or else as many as an autosave has.

        The last autosave goes too, unless it has the final model."""
        store = self.catalogue.store
        if store.is_remote or not self._last_bytes:
            return
        # The program's own write has the more useful error.
        with contextlib.suppress(OSError):
            place = next(one for one in (pathlib.Path(path).absolute() / "file").parents if one.exists())
            if place.stat().st_dev != os.stat(store.root).st_dev:
                return
            size = size or self._last_bytes
            self._disk_space.make_for(size)
            while not store.has_room(size) and self.catalogue.give_way(False, keeps_last=False):
                self._last_path = None

    @property
    def is_short_of_room(self) -> bool:
        """Whether the disk lacks room for another autosave and for a checkpoint of that size."""
        try:
            return not self.catalogue.store.has_room(2 * self._last_bytes)
        except OSError:
            return False

    def _prepare(self) -> None:
        self._own_folder()
        Job(lambda: self._disk_space.make_for(self._last_bytes)).wait()

    def _complete(self, folder: str, head: dict[str, Any]) -> tuple[str, str]:
        """Marks the checkpoint in `folder` as complete, and removes old ones.

        Returns the folder that is kept for this step, which can be another machine's, and the name in it that the framework
        loads."""
        catalogue = self.catalogue
        if Claim.read(catalogue.store):
            catalogue.claim.check(catalogue.store, head.get("rollbacks", 0))
        kept = Entry.seal(catalogue.store, folder, head | {"time": time.time()})
        new = kept
        self._last_bytes = sum(new.head["sizes"].values())
        try:
            kept = catalogue.remove_twins(new, catalogue.prune(new), lambda one: one.head["facts"] == head["facts"])
            # Free the space for two checkpoints, because the program writes its own files too.
            self._disk_space.make_for(2 * self._last_bytes)
        except OSError as error:
            _tell(f"old checkpoints cannot be removed: {error}. The next save tries again")
        return kept.folder, kept.head["target"]
