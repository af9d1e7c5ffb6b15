"""The checkpoints of `autosave=True`. Each training has a `Catalogue` in ROOT/_pccl. All processes make each call."""

from __future__ import annotations

import collections
import contextlib
import glob
import os
import pathlib
import re
import secrets
import time
from collections.abc import Callable
from typing import Any, NamedTuple, NoReturn

from ..._serving import _tell
from .._base import _launcher
from .._directory._catalogue import Catalogue
from .._directory._checkpoint import Stage
from .._directory._claim import Claim
from .._directory._entry import TOP, Entry
from .._directory._job import Job
from .._directory._reading import marked
from .._directory._store import Store, open_store
from .._directory._team import Processes
from .._training import _entry
from ._facts import LAUNCHED, PROGRAM, command_hash, digest, of_program
from ._match import EARLIER, OPTIMIZER, Facts, Identity, Match, Stored, differences, listed, match, place_of

_NUMBERED = re.compile(r"[^/]*\d\d[-_:]?\d\d[-_:]?\d\d[^/]*")


class Stages:
    """The trainings of this process."""

    def __init__(self) -> None:
        self.folders: list[str] = []
        self.counts: collections.Counter[tuple[str, str]] = collections.Counter()
        """The finished ones, by root and settings. The folds of a cross-validation can differ in nothing else."""
        self.hashes: dict[str, str] = {}
        """Of the runs of the finished ones. A later stage continues their model."""


stages = Stages()


class Found(NamedTuple):
    """The latest checkpoint of a training."""

    run: str
    entry: Entry
    stored: Stored

    @property
    def path(self) -> str:
        return f"{self.run}/{self.entry.folder}/{self.entry.head['target']}"


def refuse(cause: str) -> NoReturn:
    _launcher.write("refused", text := f"this training cannot begin: {cause}")
    raise FileExistsError(text)


def stage_of(path: str) -> int:
    """The number of this process's training that has this local path, counted from 1. It is 0 for any other path."""
    real = pathlib.Path(path).resolve()
    return max((number for number, folder in enumerate(stages.folders, 1) if real.is_relative_to(folder)), default=0)


def catalogue_of(store: Store) -> Catalogue[Entry]:
    return Catalogue(store, Claim.read(store) or Claim(""), Entry)


def _name_of_run(head: dict[str, Any]) -> str:
    return digest(head.get("lineage"), head.get("rollbacks"))


def _found_in(top: Store, runs: list[str]) -> list[Found]:
    """Machines that share a directory each save the final model, with facts of their own."""
    found = []
    for run in runs:
        whole, (parent, name) = catalogue_of(top.at(run)).scan(), run.rsplit("/", 1)
        for entry in [one for one in whole if one.stage is Stage.FINISHED] or whole[:1]:
            facts = entry.head["identity"], name, place_of(top.root, parent), entry.stage is Stage.FINISHED, entry.head["facts"]
            found.append(Found(run, entry, Stored(*facts)))
    unfinished = [one.stored.facts or {} for one in found if not one.stored.is_final]
    continued = {name for facts in unfinished for name in facts.get(EARLIER, {}).values()}
    return [one._replace(stored=one.stored._replace(is_continued=_name_of_run(one.entry.head) in continued)) for one in found]


def _runs_in(top: Store) -> list[str]:
    return [f"{top.root}/{name}" for name in top.names() if top.is_folder(name)]


def found_for_command(root: str) -> Found | None:
    """In a local directory, before the settings and the data are known. This process's own goes first."""
    top, own = open_store(f"{root}/{TOP}"), of_program()
    is_one_of_several = int(os.environ.get("WORLD_SIZE", 1)) > 1

    def fits(one: Found) -> bool:
        """A launcher can give each process its own arguments, and all must find the same."""
        facts = one.stored.facts or {}
        if is_one_of_several and own[PROGRAM][LAUNCHED] == facts.get(PROGRAM, {}).get(LAUNCHED) != "":
            facts = facts | {PROGRAM: own[PROGRAM]}
        elif f"-{command_hash()}-" not in one.stored.identity:
            return False
        return not one.stored.is_final or one.stored.is_continued or not differences(facts, own)

    return max(filter(fits, _found_in(top, _runs_in(top))), key=lambda one: (stage_of(one.run), one.entry.progress), default=None)


class Shelf:
    """Call `choose` before the framework loads a checkpoint."""

    def __init__(self, root: str, settings: str, data: str, facts: Facts, origin: str = "") -> None:
        """`data` is empty if it is not known. `origin` is the name of the model with which the training began."""
        self._top, self.team, self._origin = open_store(f"{root}/{TOP}"), Processes(_entry.processes()), origin
        self._key = self._top.root, settings
        identity = Identity(digest(settings, stages.counts[self._key]), command_hash(), data)
        self._facts: Facts
        self._identity, self._facts = self.team.first(lambda: (identity, of_program() | facts | {EARLIER: dict(stages.hashes)}))
        self._found: list[Found] = self.team.first(lambda: Job(self._find).result())
        self._chosen: Found | None = None
        self._last_path: str | None = None
        """The checkpoint that this training has loaded or saved last."""
        self._reading, self._earlier = contextlib.ExitStack(), list[str]()
        self.catalogue: Catalogue[Entry]

    def __reduce__(self) -> tuple[Any, ...]:
        """A callback can be pickled after its training. The next one opens a new shelf."""
        return type(None), ()

    def _find(self) -> list[Found]:
        """Some trainers put the date of each start into the name of their directory."""
        pattern = _NUMBERED.sub(lambda found: re.sub(r"\d+", "[0-9]*", found[0]), glob.escape(self._top.root))
        others = [] if self._top.is_remote else glob.glob(f"{pattern}/{self._identity.settings}-{self._identity.command}-*")
        return _found_in(self._top, sorted({*_runs_in(self._top), *(one.replace(os.sep, "/") for one in others)}))

    def _matches(self) -> list[tuple[Found, Match]]:
        """The furthest comes first."""
        ordered = sorted(self._found, key=lambda one: (one.entry.progress, one.entry.head.get("time", 0)), reverse=True)
        return [(one, match(one.stored, self._identity, self._facts)) for one in ordered]

    @property
    def needs_all_facts(self) -> bool:
        """A finished run fits so far, so `learn` must precede `choose`."""
        return any(verdict.kind == "finished" and one.stored.facts for one, verdict in self._matches())

    def learn(self, facts: Facts) -> None:
        """Those that a framework knows only later. It replaces an optimizer's settings by those of the checkpoint."""
        facts = {group: one for group, one in self.team.first(lambda: facts).items() if group not in self._facts}
        self._facts |= facts
        if self._chosen and (found := differences(self._chosen.stored.facts or {}, facts)) and self.team.rank == 0:
            kept = ". The checkpoint's optimizer keeps its settings" if OPTIMIZER in facts else ""
            _tell(f"since this training's checkpoint was saved, {listed(found)}{kept}")

    def choose(self) -> None:
        matches = self._matches()
        self._chosen, verdict = next((one for one in matches if one[1].kind != "other"), (None, Match("other", [])))
        run = self._chosen.run if self._chosen else f"{self._top.root}/{self._identity}"
        while not self._chosen and any(one.run == run for one in self._found):  # that of a finished run stays as it is
            run = f"{self._top.root}/{self._identity}-{digest(run.rpartition('/')[2])}"
        self.catalogue = Catalogue(self._top.at(run), Claim(""), Entry)
        self.team.first(lambda: self._open(verdict, matches))
        self._earlier = self._earlier_stages()
        self._last_path = self.checkpoint
        stages.folders.append(os.path.realpath(run))
        if self._chosen and self.is_final:
            self.note_end(self._chosen.entry.head)

    def _open(self, verdict: Match, matches: list[tuple[Found, Match]]) -> None:
        store = self.catalogue.store
        if not (chosen := self._chosen):
            if matches:
                one, nearest = min(matches, key=lambda one: len(one[1].differences) or 1 << 30)
                why = listed(nearest.differences) or "it has another directory, command, settings or data"
                _tell(f"the program starts as it would without the checkpoint {self._top.at(one.run).url}: {why}")
            return
        self.catalogue.claim = Job(lambda: Claim.read(store)).result() or Claim("")
        Job(self.catalogue.begin).result()
        what = "this training has finished, so it only loads" if self.is_final else "this peer has loaded the checkpoint"
        _tell(f"{what} {store.url}/{chosen.entry.folder}. To begin again, remove {store.url} at each machine")
        if verdict.differences:
            _tell(f"since this training's checkpoint was saved, {listed(verdict.differences)}")
        if not self.is_final:
            self._reading.enter_context(marked(store, chosen.entry.folder))

    def check_is_other_run(self, lineage: int) -> None:
        """After the join. A machine that has left the last experiment early resumes it, and its state wins over a new one."""
        for one in () if self._chosen else self._found:
            if one.stored.is_final and one.entry.lineage == lineage != 0:
                refuse(
                    f"another machine has resumed the run that has finished in {self._top.at(one.run).url}, from an earlier "
                    f"checkpoint. To train anew, end all machines, and remove the folder that its log names or choose a new name"
                )

    def has_loaded(self) -> None:
        self._reading.close()

    def _earlier_stages(self) -> list[str]:
        """A restart can skip a stage. If it has replaced one, the checkpoint would discard that stage's new model."""
        now, saved = {settings for _, settings in +stages.counts}, set(self.newest.head["earlier"] if self.newest else ())
        if now - saved and saved - now:
            self.has_loaded()
            refuse(
                f"an earlier training of this program has other settings than when {self.catalogue.store.url} was saved. "
                "Restore those settings, or remove that folder at each machine to train this stage again"
            )
        return sorted(now | saved)

    def note_end(self, head: dict[str, Any]) -> None:
        """This training has finished. `head` has its lineage, unless release 2.5 has saved it."""
        if self._last_path:
            _launcher.write("model", f"the final model is in {self._last_path}, and wherever the program itself has saved it")
        stages.counts[self._key] += 1
        if "lineage" in head:
            stages.hashes[self._identity.settings] = _name_of_run(head)

    @property
    def newest(self) -> Entry | None:
        return self._chosen.entry if self._chosen else None

    @property
    def is_final(self) -> bool:
        return bool(self._chosen and self._chosen.stored.is_final)

    @property
    def checkpoint(self) -> str | None:
        chosen = self._chosen
        return self.catalogue.store.address(f"{chosen.entry.folder}/{chosen.entry.head['target']}") if chosen else None

    def _facts_to_store(self) -> Facts:
        saved: Facts = (self._chosen.stored.facts if self._chosen else None) or {}
        kept = {OPTIMIZER: saved[OPTIMIZER]} if OPTIMIZER in saved else {}
        return self._facts | kept | {EARLIER: self._facts[EARLIER] | saved.get(EARLIER, {})}

    def add(self, write: Callable[[str], str], position: int, is_final: bool, **more: Any) -> str:
        """`write` fills a folder, and returns the name there that the framework loads. Returns that folder."""
        folder, store = self.team.first(lambda: f"{position:012d}-{secrets.token_hex(4)}"), self.catalogue.store
        head = {"is_final": is_final, "position": position, "is_ordered": False, "identity": str(self._identity)}
        head |= {"origin": self._origin, "earlier": self._earlier, "facts": self._facts_to_store(), "time": time.time()} | more
        try:
            store.make_folder(folder)
            head["target"] = write(store.address(folder))
            self.team.least(0)  # all have written
            self.team.first(lambda: Job(lambda: self._complete(folder, head)).result())
        except Exception:
            Job(lambda: Entry.remove(store, folder)).wait()
            store.reconnect()
            self._last_path = None
            raise
        self._last_path = store.address(f"{folder}/{head['target']}")
        return f"{store.url}/{folder}"

    def _complete(self, folder: str, head: dict[str, Any]) -> None:
        catalogue = self.catalogue
        if Claim.read(catalogue.store):
            catalogue.claim.check(catalogue.store, head.get("rollbacks", 0))
        new = Entry.seal(catalogue.store, folder, head)
        try:
            catalogue.prune(new)
        except OSError as error:
            _tell(f"old checkpoints cannot be removed: {error}. The next save tries again")
