"""What the experiments share: a file of results, and tables between the marks of a page."""

from __future__ import annotations

import fcntl
import json
import pathlib
import re
from collections.abc import Callable, Mapping, Sequence
from typing import Any


class Store:
    """Results by key. Several processes can share the file, which is whole at any time. Without one, they stay in memory."""

    def __init__(self, path: pathlib.Path | None = None) -> None:
        self._path = path
        self._known: dict[str, Any] = {}

    def all(self) -> dict[str, Any]:
        if self._path and self._path.exists():
            self._known = json.loads(self._path.read_text() or "{}")
        return self._known

    def put(self, key: str, value: Any) -> None:
        with open(__file__) as lock:  # the results' file is replaced, so it cannot hold a lock
            fcntl.flock(lock, fcntl.LOCK_EX)
            self.all()[key] = value
            if self._path:
                rows = (f"{json.dumps(name)}: {json.dumps(row)}" for name, row in sorted(self._known.items()))
                replace(self._path, "{\n" + ",\n".join(rows) + "\n}\n")

    def once(self, key: str, measure: Callable[[], Any]) -> Any:
        if key not in self.all():
            self.put(key, measure())
        return self._known[key]


def replace(path: pathlib.Path, text: str) -> None:
    part = path.with_suffix(".part")
    part.write_text(text)
    part.replace(path)


def table(head: Sequence[str], rows: Sequence[Sequence[str]]) -> str:
    return "".join(f"| {' | '.join(row)} |\n" for row in [head, ["---", *["---:"] * (len(head) - 1)], *rows])


def fill(page: pathlib.Path, blocks: Mapping[str, str]) -> None:
    """Replaces the text between `<!-- measured: NAME -->` and `<!-- end -->`."""
    marks = r"(?s)(<!-- measured: (\w+) -->\n)(.*?)(?=<!-- end -->)"
    replace(page, re.sub(marks, lambda found: found[1] + blocks.get(found[2], found[3]), page.read_text()))
