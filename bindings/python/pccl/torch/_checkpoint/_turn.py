"""Chooses which of the peers that share a store makes the regular saves. If two peers race, that only costs one more upload."""

from __future__ import annotations

import contextlib
import json
import time
from typing import Any

from ._store import Store

_FILE = ".pccl-turn"
_SETTLE_S = 0.5
_LEAST_VALID_S = 60.0


class Turn:
    """A lease on making the regular saves, kept in a file of the store. Its expiry does not compare the clocks of different
    machines."""

    def __init__(self, store: Store, token: int) -> None:
        self._store = store
        self._token = token
        self._asked_at = time.monotonic()
        self._seen: tuple[dict[str, Any], float] = {}, 0.0
        """The last content of the lease file that this peer has read, and the local time at which it first saw that content."""
        self._doubted: int | None = None

    def _read(self) -> dict[str, Any]:
        with contextlib.suppress(FileNotFoundError, ValueError):
            return dict(json.loads(self._store.read(_FILE)))
        return {}

    def doubt(self) -> None:
        """Lets the next `take` override the current holder of the lease. Call it when a peer has left the run, because that peer
        can be the holder."""
        self._doubted = self._seen[0].get("token")

    def take(self, founding: int) -> bool:
        """Tries to take or renew the lease on saving, and returns whether this peer saves now.

        `founding` is the id of this peer's group. A lease that a peer of another group holds is ignored."""
        found = self._read()
        now = time.monotonic()
        valid_s = max(_LEAST_VALID_S, 3 * (now - self._asked_at))
        self._asked_at = now
        doubted = self._doubted
        self._doubted = None
        if found != self._seen[0]:
            self._seen = found, now
        is_valid = found.get("founding") == founding and now < self._seen[1] + found["valid_s"]
        if is_valid and found["token"] not in (self._token, doubted):
            return False
        text = json.dumps({"token": self._token, "founding": founding, "valid_s": valid_s, "at": now}).encode()
        self._store.write(_FILE, lambda: [text], len(text), "")
        if found.get("token") != self._token:
            time.sleep(_SETTLE_S)
            self._seen = self._read(), now
        return bool(self._seen[0].get("token", self._token) == self._token)

    def give_up(self) -> None:
        if self._read().get("token") == self._token:
            self._store.remove(_FILE)
