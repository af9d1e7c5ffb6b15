"""Lists and orders the checkpoints of a directory, and removes old ones. Other peers can write to the directory at any time."""

from __future__ import annotations

import contextlib
import math
from collections.abc import Callable

from ..._serving import _tell
from ._claim import Claim
from ._directory._checkpoint import Saved, Stage
from ._directory._tensor_file import Damaged
from ._job import in_parallel
from ._reading import Readers
from ._store import Store

OLDER_STEPS = 6
"""Pruning also keeps at most this many older checkpoints, so that an operator can roll the run back further."""
_SAVES_PER_TRIAL = 16
"""After a full store has refused a write, a peer keeps fewer old checkpoints. It tries to keep one more each time that it has
made this many saves."""


def thinned(steps: list[int], oldest_recent: int, newest: int, most: int) -> list[int]:
    """Returns at most `most` of the older `steps`, whose checkpoints stay. Their distances from the `newest` step grow by about
    equal factors. This function is pure."""
    chain = [-1, *sorted(steps), oldest_recent]
    while len(chain) - 2 > most:
        gaps = [(newest - before) / max(1, newest - after) for before, after in zip(chain, chain[2:], strict=False)]
        del chain[1 + gaps.index(min(gaps))]
    return chain[1:-1]


class Catalogue[Layout: Saved]:
    """The list of the checkpoints in one store. It orders them by training progress, and decides which ones are removed."""

    def __init__(self, store: Store, claim: Claim, layout: type[Layout]) -> None:
        self.store = store
        self.claim = claim
        self._layout = layout
        self._readers = Readers(store)
        self._has_given_way = False
        self._older_left: int | None = None
        """How many older checkpoints were left when a full store accepted a write that it had refused. It is None if the store
        has never refused one."""
        self._saves_since_refusal = 0
        self.set_aside: list[Layout] = []
        """The checkpoints that a roll-back has discarded, as of the last `scan`. The operator can have made the roll-back in this
        directory or in another one of the run."""
        self._found: dict[str, Layout | None] = {}
        """The checkpoint in each folder, as of the last `scan`. The value is None for an incomplete or damaged one."""
        self.damaged: dict[str, str] = {}
        """The reason why a checkpoint is damaged, by the name of its folder."""
        self.leftovers: set[str] = set()
        """The checkpoint folders that were incomplete when this peer started."""
        self.own: set[str] = set()
        """The checkpoint folders that this peer has found at its start or has written. Only they count as the recent steps that
        pruning keeps. Otherwise the saves of many peers would remove each checkpoint before a joining peer has read it."""

    def note_damage(self, folder: str, why: str) -> None:
        self.damaged[folder] = why
        _tell(f"checkpoint {folder} is damaged or was removed: {why}. This peer does not use it")

    def open(self, folder: str) -> Layout | None:
        return self._layout.open(self.store, folder)

    def forget(self, folder: str) -> None:
        """Drops the cached checkpoint of a folder whose manifest has changed, so that the next `scan` reads it again."""
        self._found.pop(folder, None)

    def _step_of(self, folder: str) -> float:
        """Returns the step in a folder's name. Returns infinity for a name that a user has chosen, so that such a checkpoint
        never counts as old."""
        return int(found[1]) if (found := self._layout.FOLDER.fullmatch(folder)) else math.inf

    def rollbacks_of(self, folder: str) -> int:
        """Returns the number of roll-backs of the checkpoint in `folder`. An earlier `scan` must have found that checkpoint."""
        return one.rollbacks if (one := self._found.get(folder)) else 0

    def _with_rollback(self, one: Layout) -> Layout:
        """Raises the roll-back count of a checkpoint that the directory's last roll-back has kept, and returns the checkpoint.

        A roll-back changes no checkpoint, so only the claim file records it. It does not apply to checkpoints of other runs. It
        is also ignored if release 2.5 has continued from it, because other directories can then have later steps that lack its
        count."""
        aim = self._found.get(self.claim.kept[0]) if self.claim.kept else None
        if one.folder in self.claim.kept and (aim or one).lineage == one.lineage:
            same = [other for other in self._found.values() if other and other.lineage == one.lineage]
            if not any(other.rollbacks < self.claim.rollbacks <= other.head.get("rollbacks", 0) for other in same):
                one.rollbacks = max(one.rollbacks, self.claim.rollbacks)
        return one

    def _claim_accepts(self, one: Layout) -> bool:
        """Returns whether a checkpoint was saved after the directory's last roll-back, or was kept by that roll-back."""
        return bool(one.head.get("rollbacks", 0) >= self.claim.rollbacks or one.folder in self.claim.kept)

    def scan(self) -> list[Layout]:
        """Reads the directory, and returns its complete checkpoints that no roll-back has discarded, the most advanced first."""
        self._readers.note(names := self.store.names())
        found: dict[str, Layout | None] = dict.fromkeys(sorted(filter(self._layout.can_be_named, names)))

        def look_at(folder: str) -> None:
            try:
                found[folder] = self._found.get(folder) or self.open(folder)
            except Damaged as error:
                # A folder that is gone is not damaged: another peer has removed it.
                if folder in self.store.names():
                    self.note_damage(folder, str(error))

        in_parallel(look_at, found.keys() - self.damaged.keys(), self.store.lanes)
        self._found = found
        whole = sorted(map(self._with_rollback, filter(None, found.values())), key=lambda one: one.progress, reverse=True)
        valid = list(filter(self._claim_accepts, whole))
        most = {one.lineage: one.rollbacks for one in sorted(valid, key=lambda one: one.rollbacks)}
        valid = [one for one in valid if one.rollbacks == most[one.lineage]]
        self.set_aside = [one for one in whole if one not in valid]
        return valid

    def begin(self) -> list[Layout]:
        """Makes the first `scan` of a starting peer and returns its result. Also records which folders exist already."""
        whole = self.scan()
        self.leftovers = self.incomplete()
        self.own = {one.folder for one in whole}
        return whole

    def incomplete(self) -> set[str]:
        absent = (folder for folder, found in self._found.items() if found is None and folder not in self.damaged)
        return set(filter(self._layout.FOLDER.fullmatch, absent))

    def remove(self, folder: str) -> None:
        self._layout.remove(self.store, folder)

    def remove_leftovers(self, until_step: float) -> None:
        """Removes the folders up to `until_step` that have been incomplete since this peer started. Call `scan` first."""
        for folder in self.leftovers & self.incomplete():
            if self._step_of(folder) <= until_step:
                self.remove(folder)

    def _older(self, whole: list[Layout], step: int, keeps_last: bool = True) -> list[Layout]:
        """Returns the checkpoints before `step` that a save may remove.

        It leaves out the target of a roll-back, any that a peer is reading, and with `keeps_last` the last one of each run."""
        furthest = {one.lineage: one for one in reversed(whole) if keeps_last or one.stage is Stage.FINISHED}.values()
        earlier = [one for one in whole if self._step_of(one.folder) < step and one.head["name"] == self.claim.name]
        needed = self._readers.folders().union(self.claim.kept[:1])
        return [one for one in earlier if one not in furthest and one.folder not in needed]

    def prune(self, new: Layout) -> list[Layout]:
        """Removes old checkpoints after `new` was saved, but none that is more advanced than `new`. Returns the complete
        checkpoints that it found before the removal."""
        whole = self.scan()
        self.own = self.own & self._found.keys() | {new.folder}
        counted = [one for one in whole if one.progress <= new.progress and one.folder in self.own and one.lineage == new.lineage]
        counted = [one for one in counted if not one.head.get("is_brief")]
        steps = list(dict.fromkeys(one.position.count for one in counted))[: self._layout.KEPT_STEPS]
        self.remove_leftovers(new.position.count)
        if len(steps) == self._layout.KEPT_STEPS:
            old = [
                one for one in self._older(whole, min(steps)) if one.progress <= new.progress and not one.head.get("is_ordered")
            ]
            by_step = {one.position.count: one for one in reversed(old) if one.lineage == new.lineage}
            kept = [by_step[step] for step in thinned(list(by_step), min(steps), new.position.count, self._most_older())]
            self._saves_since_refusal += 1
            self._remove_whole([one for one in old if one not in kept], whole)
            for folder in [
                folder for folder, found in self._found.items() if found is None and self._step_of(folder) < min(steps)
            ]:
                self.remove(folder)
        return whole

    def remove_model_only(self, new: Layout, whole: list[Layout]) -> None:
        """Removes the checkpoints that have only the model, if the full checkpoint `new` is at least as advanced."""
        model_only = [
            one for one in whole if one.head.get("is_brief") and one.lineage == new.lineage and one.progress <= new.progress
        ]
        needed = self._readers.folders().union(self.claim.kept[:1])
        if old := [one for one in model_only if one.folder not in needed]:
            self._remove_whole(old, whole)

    def remove_twins(self, new: Layout, whole: list[Layout], are_alike: Callable[[Layout], bool]) -> Layout:
        """Removes redundant checkpoints of the same step as `new`, and returns the one that stays.

        Among final checkpoints for which `are_alike` is true, the one that was saved first stays. All peers agree on that order,
        so two peers cannot remove each other's checkpoint."""
        needed = self._readers.folders().union(self.claim.kept[:1])
        same = [one for one in whole if (one.lineage, one.position.count) == (new.lineage, new.position.count)]
        twins = [one for one in same if one.folder != new.folder and one.progress == new.progress]
        old = [one for one in same if one.progress < new.progress]
        kept = new
        if new.stage is Stage.FINISHED:
            kept, *later = sorted([new, *filter(are_alike, twins)], key=lambda one: (one.head.get("time", 0), one.folder))
            old += later
        else:
            old += [one for one in twins if one.folder in self.own]
        removable = [one for one in old if self._step_of(one.folder) < math.inf and not one.head.get("is_ordered")]
        self._remove_whole([one for one in removable if one.folder not in needed], whole)
        return kept

    def _most_older(self) -> int:
        """Returns how many older checkpoints pruning keeps in addition to the recent ones.

        The number falls after a store was full. Otherwise that store would refuse each save once, which costs a whole upload."""
        if not self._layout.KEEPS_OLDER:
            return 0
        if self._older_left is None:
            return OLDER_STEPS
        return min(OLDER_STEPS, self._older_left + self._saves_since_refusal // _SAVES_PER_TRIAL)

    def note_full(self) -> None:
        """Records how many older checkpoints fit into the store. Call it when a refused write has succeeded after `give_way`."""
        steps = {one.position.count for one in self._found.values() if one and not one.head.get("is_ordered")}
        self._older_left = max(0, len(steps) - self._layout.KEPT_STEPS)
        self._saves_since_refusal = 0

    def give_way(self, with_ordered: bool, is_full: bool = True, keeps_last: bool = True) -> bool:
        """Frees space by removing the oldest checkpoint that is not needed. Returns False if there is none.

        A checkpoint that an operator has requested is removed last, and only if `with_ordered` is set. Unless the store is known
        to be full, the most recent steps stay. Without `keeps_last`, no step stays for being recent."""
        whole = self.scan()
        steps = list(dict.fromkeys(one.position.count for one in whole))[
            : self._layout.FEWEST_STEPS if is_full else self._layout.KEPT_STEPS
        ]
        first_kept = min(steps, default=0) if keeps_last else max(steps, default=0) + 1
        older = [one for one in self._older(whole, first_kept, keeps_last) if with_ordered or not one.head.get("is_ordered")]
        # Remove a checkpoint that a roll-back in another directory has discarded. The operator of this directory does not know
        # that such checkpoints take its space.
        if with_ordered and not older:
            older = [one for one in self.set_aside if self._claim_accepts(one) and one.head["name"] == self.claim.name]
        for one in sorted(older, key=lambda one: (bool(one.head.get("is_ordered")), one.progress))[:1]:
            if with_ordered or not self._has_given_way:
                self._has_given_way = True
                _tell(f"{self.store.url} is nearly full or refuses a write, so the older checkpoint {one.folder} is deleted")
            self._remove_whole([one], whole)
        return bool(older)

    def _remove_whole(self, old: list[Layout], whole: list[Layout]) -> None:
        """Removes the checkpoints `old`, and the files of frozen parameters that no other checkpoint uses."""
        unused: set[str] = set()
        # A manifest can be missing because another peer is removing the same checkpoints.
        with contextlib.suppress(Damaged):
            used = {file for one in whole + self.set_aside if one not in old for file in one.frozen_files()}
            unused = {file for one in old for file in one.frozen_files()} - used
        for one in old:
            self.remove(one.folder)
            # The folder itself stays if the user has put files into it.
            self._found.pop(one.folder, None)
        for file in unused:
            self.store.remove(file)
