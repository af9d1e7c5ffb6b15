"""Deletes older checkpoints when a store is full. It serves both `checkpoint_dir` and the autosaves of the callbacks."""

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
from ._directory._tensor_file import Damaged


class NoRefusal(Exception):
    """A save has failed for a reason other than a full store, so deleting older checkpoints would not help."""


_NO_REFUSALS = NoRefusal, Damaged, FileNotFoundError, FileExistsError, ValueError, TimeoutError, ConnectionError, MemoryError
"""The errors that do not indicate a full store. They come from PCCL's own checks, or from a store that has not answered."""
_FULL = re.compile("QuotaExceeded|StorageFull|InsufficientStorage|No space left|quota exceeded|file write failed|unexpected pos")
"""Matches error messages that indicate a full store: the codes of S3 servers for which s3fs sets no errno, and the messages of
safetensors and `torch.save`."""
_REMOVAL_S = 1.0
_TRIAL_REMOVALS = 2
"""The most checkpoints that are deleted for a write that fails for an unknown reason. If the write still fails then, the store's
quota is not the cause."""


class DiskSpace:
    """Makes space in a store for new files by deleting older checkpoints."""

    def __init__(self, catalogue: Catalogue[Any], processes: int) -> None:
        self._catalogue = catalogue
        self._processes = processes
        self._removed_for: collections.Counter[str] = collections.Counter()
        """For each kind of write, the number of checkpoints that were deleted since it last succeeded."""

    def make_for(self, size: int) -> None:
        """Deletes older checkpoints until the disk has `size` free bytes, if possible. Those that an operator has requested
        stay."""
        while not self._catalogue.store.has_room(size) and self._catalogue.give_way(with_ordered=False):
            pass

    def write(self, what: str, work: Callable[[], object]) -> None:
        """Calls `work`, which writes to the store. If the store refuses the write, deletes an older checkpoint and tries again.

        Each store reports an exceeded quota in another way, so any refusal counts. `what` names the kind of write."""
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
                # Try once more. Another process that saves the same checkpoint was refused too, and can have freed space.
                can_have_been_freed = False
                time.sleep(_REMOVAL_S)
        self._removed_for[what] = 0
        if refusals:
            self._catalogue.note_full()

    def _give_way(self, what: str, refusal: Exception) -> bool:
        """Deletes one older checkpoint after a refused write, and returns whether it did.

        Unless the error says that the store is full, only a few checkpoints are deleted, and none that an operator has
        requested."""
        is_full = getattr(refusal, "errno", 0) in (errno.ENOSPC, errno.EDQUOT) or _FULL.search(f"{refusal} {refusal.__cause__}")
        # Errors of the cleanup are ignored, because the refused write is the more useful error to report.
        with contextlib.suppress(Exception):
            self._catalogue.scan()
            self._catalogue.remove_leftovers(math.inf)
            may_remove = is_full or self._removed_for[what] < _TRIAL_REMOVALS
            if may_remove and self._catalogue.give_way(with_ordered=bool(is_full), is_full=bool(is_full)):
                self._removed_for[what] += 1
                return True
        return False
