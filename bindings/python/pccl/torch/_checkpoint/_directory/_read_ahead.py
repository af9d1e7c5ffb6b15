"""Reads the files of one checkpoint from a store in the network, in large blocks and several at a time."""

from __future__ import annotations

import functools
from collections.abc import Callable

from .._job import Job
from .._store import PIECE_BYTES, Store

_MOST_BLOCKS = 24


class ReadAhead:
    """A cache that fetches the following blocks of a remote file in parallel. The files must not change while it is in use."""

    def __init__(self, store: Store, size_of: Callable[[str], int]) -> None:
        self._store = store
        self._size_of = size_of
        self._blocks: dict[tuple[str, int], Job] = {}
        """The download of each block, by file name and offset. The most recently used block is last."""

    def _block(self, name: str, first: int) -> bytes:
        size = self._size_of(name)
        store = self._store
        for at in range(first, size, PIECE_BYTES)[: store.lanes]:
            read = functools.partial(store.read, name, at, min(at + PIECE_BYTES, size))
            self._blocks[name, at] = self._blocks.pop((name, at)) if (name, at) in self._blocks else Job(read, store.lanes)
        for old in list(self._blocks)[:-_MOST_BLOCKS]:
            del self._blocks[old]
        return bytes(self._blocks[name, first].result())

    def read(self, name: str, begin: int, end: int) -> bytes:
        firsts = range(begin - begin % PIECE_BYTES, end, PIECE_BYTES)
        return b"".join(self._block(name, at)[max(0, begin - at) : end - at] for at in firsts)
