"""The file layout of the callbacks' autosaves: a folder with a framework's own checkpoint, and whole.json, which is written
last."""

from __future__ import annotations

import contextlib
import json
import math
import re
from typing import Any, Self

from ..._trainer._record import Position
from .._directory._checkpoint import Saved, Stage
from .._directory._tensor_file import Damaged
from .._store import Store

FORMAT = 2
TOP = "_pccl"
MARKER = "whole.json"
_REQUIRED = {"is_final": bool, "position": int, "target": str, "is_ordered": bool, "identity": str, "sizes": dict}


class Entry(Saved):
    """One autosave of Transformers or Lightning. `head` is its whole.json, whose keys docs/internals/formats.md lists."""

    FOLDER = re.compile(r"(\d{12})-[0-9a-f]{8}")
    KEPT_STEPS = 2
    KEEPS_OLDER = False
    FEWEST_STEPS = 1

    def __init__(self, folder: str, content: dict[str, Any]) -> None:
        self.folder = folder
        self.head = {"origin": "", "earlier": [], "facts": None} | content | {"name": ""}
        count = content["position"]
        is_final = content["is_final"]
        self.progress = (is_final, count)
        self.position = Position(count, count)
        self.stage = Stage.FINISHED if is_final else Stage.TRAINING
        self.lineage = content.get("lineage", 0)
        self.rollbacks = content.get("rollbacks", 0)

    @classmethod
    def can_be_named(cls, name: str) -> bool:
        """Returns whether an autosave's folder can have this name. Most names can, because a user can rename the folder."""
        return not name.startswith(".") and not name.endswith((".json", ".partial"))

    @classmethod
    def open(cls, store: Store, folder: str) -> Self | None:
        try:
            content = json.loads(store.read(f"{folder}/{MARKER}"))
        except (FileNotFoundError, NotADirectoryError):
            return None
        except ValueError:
            content = None
        if isinstance(content, dict) and content.get("format", 1) not in range(1, FORMAT + 1):
            raise ValueError(
                f"checkpoint {store.address(folder)} cannot be loaded: it has format {content['format']}, and this release reads "
                f"formats up to {FORMAT}. Use the release of PCCL that has saved it, or a newer one"
            )
        if not isinstance(content, dict) or not all(isinstance(content.get(key), kind) for key, kind in _REQUIRED.items()):
            raise Damaged(f"its {MARKER} cannot be read")
        sizes = store.sizes(folder)
        if wrong := [name for name, size in content["sizes"].items() if sizes.get(name, math.nan) != size]:
            raise Damaged(f"{folder}{min(wrong)} is missing or has another size")
        return cls(folder, content)

    @classmethod
    def seal(cls, store: Store, folder: str, content: dict[str, Any]) -> Entry:
        """Completes an autosave after the framework has written its files: flushes them to the disk, and then writes
        whole.json."""
        sizes = store.sizes(folder)
        for name in sizes:
            store.make_durable(folder + name)
        content = {"format": FORMAT, **content, "folder": store.address(folder), "sizes": sizes}
        text = json.dumps(content).encode()
        store.write(f"{folder}/{MARKER}", lambda: [text], len(text), folder)
        return cls(folder, content)

    @classmethod
    def remove(cls, store: Store, folder: str) -> None:
        store.remove(f"{folder}/{MARKER}")
        with contextlib.suppress(FileNotFoundError):
            store.remove_tree(folder)

    def where(self) -> str:
        return f"epoch {self.head['epoch']:.2f}" if self.head.get("epoch") is not None else f"step {self.position.count}"
