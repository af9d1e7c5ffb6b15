"""The marks with which a reader keeps other peers from removing its checkpoint. They compare no clocks of different machines."""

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
VALID_S = 600.0
"""A reader renames its mark at the first interval. One that a killed reader has left counts for the second."""


@contextlib.contextmanager
def marked(store: Store, folder: str) -> Iterator[None]:
    """A reader that cannot write has no mark."""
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
    def __init__(self, store: Store) -> None:
        self._store = store
        self._seen_at = dict[str, float]()

    def note(self, names: Iterable[str]) -> None:
        """With a listing of the store."""
        self._seen_at = {name: self._seen_at.get(name, time.monotonic()) for name in filter(_MARK.fullmatch, names)}

    def folders(self) -> set[str]:
        """Those that somebody reads. It removes the marks that have expired."""
        for name in [name for name, at in self._seen_at.items() if time.monotonic() - at > VALID_S]:
            del self._seen_at[name]
            with contextlib.suppress(OSError):
                self._store.remove(name)
        return {found[1] for found in map(_MARK.fullmatch, self._seen_at) if found}
