"""Marker files with which a peer keeps other peers from removing the checkpoint that it reads.

Their expiry does not compare the clocks of different machines."""

from __future__ import annotations

import contextlib
import re
import secrets
import threading
import time
from collections.abc import Iterable, Iterator

from ._job import Job
from ._store import Store

_MARK = re.compile(r"\.pccl-reading-[0-9a-f]{16}-(.+)")
_RENEW_S = 60.0
"""A reader replaces its marker file by one with a new name at this interval, to show that it is alive."""
VALID_S = 600.0
"""A marker file expires when a peer has seen it for this many seconds, because its reader must have been killed."""


@contextlib.contextmanager
def marked(store: Store, folder: str) -> Iterator[None]:
    """Keeps a marker file in the store during the `with` block, so that no peer removes the checkpoint in `folder`. A reader that
    cannot write to the store continues without a marker."""
    names: list[str] = []
    ends = threading.Event()

    def place() -> None:
        store.write(name := f".pccl-reading-{secrets.token_hex(8)}-{folder}", lambda: [b"\n"], 1, "")
        names.append(name)
        clear(1)

    def clear(kept: int) -> None:
        while len(names) > kept:
            store.remove(names.pop(0))

    def renew() -> None:
        while not ends.wait(_RENEW_S):
            Job(place).wait()

    Job(place).wait()
    threading.Thread(target=renew, name="pccl-reading", daemon=True).start()
    try:
        yield
    finally:
        ends.set()
        Job(lambda: clear(0)).wait()


class Readers:
    """Tracks the marker files of the peers that are reading checkpoints."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._seen_at = dict[str, float]()

    def note(self, names: Iterable[str]) -> None:
        """Records when each marker file was first seen. `names` is a listing of the store's top folder."""
        self._seen_at = {name: self._seen_at.get(name, time.monotonic()) for name in filter(_MARK.fullmatch, names)}

    def folders(self) -> set[str]:
        """Returns the checkpoint folders that some peer is reading. Also removes the marker files that have expired."""
        for name in [name for name, at in self._seen_at.items() if time.monotonic() - at > VALID_S]:
            del self._seen_at[name]
            with contextlib.suppress(OSError):
                self._store.remove(name)
        return {found[1] for found in map(_MARK.fullmatch, self._seen_at) if found}
