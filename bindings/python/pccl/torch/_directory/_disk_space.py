"""Lets older checkpoints give way when a store is full, in either layout."""

from __future__ import annotations

import collections
import contextlib
import errno
import math
import re
import time
from collections.abc import Callable
from typing import Any

from ._catalogue import Catalogue
from ._tensor_file import Damaged


class NoRefusal(Exception):
    """A save has failed for a reason that more room would not remove."""


_NO_REFUSALS = NoRefusal, Damaged, FileNotFoundError, FileExistsError, ValueError, TimeoutError, ConnectionError, MemoryError
"""The errors of PCCL's own checks, and of a store that has not answered."""
_FULL = re.compile("QuotaExceeded|StorageFull|InsufficientStorage|No space left|quota exceeded|file write failed|unexpected pos")
"""Codes of S3 servers, for which s3fs has no number, and the words of safetensors and of `torch.save`."""
_REMOVAL_S = 1.0
_TRIAL_REMOVALS = 2
"""If a write still fails after that many, the store has another reason than its quota."""


class DiskSpace:
    def __init__(self, catalogue: Catalogue[Any], processes: int) -> None:
        self._catalogue = catalogue
        self._processes = processes
        self._removed_for: collections.Counter[str] = collections.Counter()
        """For each kind of write: the checkpoints that have given way since its last success."""

    def make_for(self, size: int) -> None:
        """Frees that many bytes on a disk, as far as checkpoints that nobody has requested can give way."""
        while not self._catalogue.store.has_room(size) and self._catalogue.give_way(with_ordered=False):
            pass

    def write(self, what: str, work: Callable[[], object]) -> None:
        """Each store reports its quota in another way, so older checkpoints give way after any refusal."""
        refusals = 0
        can_have_been_freed = self._processes > 1
        while True:
            try:
                work()
                break
            except _NO_REFUSALS:
                raise
            except Exception as error:
                refusals += 1
                if self._give_way(what, error):
                    continue
                if not can_have_been_freed:
                    raise
                can_have_been_freed = False  # by another process of this island, which is refused at the same time
                time.sleep(_REMOVAL_S)
        self._removed_for[what] = 0
        if refusals:
            self._catalogue.note_full()

    def _give_way(self, what: str, refusal: Exception) -> bool:
        """Unless the store has said that it is full, few checkpoints give way, and no requested one."""
        is_full = getattr(refusal, "errno", 0) in (errno.ENOSPC, errno.EDQUOT) or _FULL.search(f"{refusal} {refusal.__cause__}")
        with contextlib.suppress(Exception):  # the refusal is the better reason for the failure
            self._catalogue.scan()
            self._catalogue.remove_leftovers(math.inf)
            may_remove = is_full or self._removed_for[what] < _TRIAL_REMOVALS
            if may_remove and self._catalogue.give_way(with_ordered=bool(is_full), is_full=bool(is_full)):
                self._removed_for[what] += 1
                return True
        return False
