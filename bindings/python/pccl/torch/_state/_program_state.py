"""The state that a program has beside its parameters: one table of named parts for newcomers, checkpoints and the end of a run.

The library chooses the peer that sends a part (src/train/program). This file only saves and loads.
"""

from __future__ import annotations

import enum
import functools
import json
import warnings
import zlib
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

import torch

from ... import _pccl
from ._encoding import bytes_of

_MOST_UNPACKED = 256 << 20
MOST_ATTACHED = 512 << 20
"""Each member holds a record several times while it travels. src/train/run/words.h has room for this."""


class Scope(enum.Enum):
    RUN = enum.auto()
    """A newcomer gets a member's part. The saver returns what JSON can hold, such as the trees of `_encoding`."""
    PEER = enum.auto()
    """A checkpoint has the part under its name. The saver returns what `torch.load(weights_only=True)` reads."""
    OBJECT = enum.auto()
    """As PEER, for an object of the program. A checkpoint stores its tensors as it does the model's."""
    END = enum.auto()
    """Peers that finish together get the part of one of them. The saver returns tensors, which are written in place."""
    MEAN = enum.auto()
    """As END, with the mean of their parts."""


class Attached(NamedTuple):
    """A part of the run with files, which follow the record's JSON."""

    value: Any
    files: Mapping[str, Any]
    """Their bytes, together at most MOST_ATTACHED."""


class Record:
    """The parts of a run that this peer has received."""

    def __init__(self, packed: bytes = b"") -> None:
        reader = zlib.decompressobj()
        content = json.loads(reader.decompress(packed, _MOST_UNPACKED)) if packed else {}
        self._files: dict[str, dict[str, memoryview]] = {}
        rest = memoryview(reader.unused_data)
        for part, name, size in content.get("files", ()):
            self._files.setdefault(part, {})[name] = rest[:size]
            rest = rest[size:]
        self.parts: dict[str, Any] = content.get("parts", {})
        self.failures: dict[str, str] = content.get("failures", {})
        """The parts that the sender could not save, with the reasons."""

    def take_attached(self, part: str) -> Attached | None:
        """Frees all files."""
        files = self._files.get(part, {})
        self._files = {}
        return Attached(self.parts[part], files) if part in self.parts else None


class Directory(NamedTuple):
    """The checkpoints from which a peer can return to a run that is further than it is."""

    is_ahead: Callable[[int, int, int], bool]
    """Compares the newest checkpoint with a lineage, its roll-backs and its outer step."""
    load: Callable[[], None]


class ProgramState:
    def __init__(self) -> None:
        self._saves: dict[Scope, dict[str, Callable[[], Any]]] = {scope: {} for scope in Scope}
        self.loads: dict[str, Callable[[Any], object]] = {}
        self.stream: int | None = None
        """That of a loaded checkpoint, which the peer asks for when it joins."""
        self.patience_s = 5.0
        """How long the end waits for a member that neither finishes nor makes a step."""
        self.step_weight = 1.0, _pccl.WeightUnit.BATCHES
        """The weight of the next step in this process, and its unit."""
        self.loss: float | None = None
        """The last loss that the program has published."""
        self.directory: Directory | None = None

    def add(self, name: str, scope: Scope, save: Callable[[], Any], load: Callable[[Any], object] = lambda _: None) -> None:
        """Parts are loaded in the order in which they were added."""
        self._saves[scope][name] = save
        self.loads[name] = load

    def parts(self, scope: Scope) -> dict[str, Callable[[], Any]]:
        return self._saves[scope]

    def save(self, scope: Scope) -> dict[str, Any]:
        return {name: save() for name, save in self.parts(scope).items()}

    def load(self, scope: Scope, saved: dict[str, Any]) -> None:
        """A part that `saved` lacks stays as it is."""
        for name in filter(saved.__contains__, self.parts(scope)):
            self.loads[name](saved[name])

    def record(self) -> bytes:
        """Empty if a receiver would refuse its size."""
        parts = {}
        failures = {}
        files = []
        for name, save in self.parts(Scope.RUN).items():
            try:
                value, attached = saved if isinstance(saved := save(), Attached) else (saved, {})
                parts[name] = json.loads(json.dumps(value))
                files += [(name, *file) for file in attached.items()]
            except Exception as error:  # a member must not fail because of a newcomer
                failures[name] = f"{type(error).__name__}: {error}"
        sizes = [(part, name, len(content)) for part, name, content in files]
        text = json.dumps({"parts": parts, "failures": failures, "files": sizes}).encode()
        return b"".join([zlib.compress(text, 1), *(content for *_, content in files)]) if len(text) <= _MOST_UNPACKED else b""

    def adopt(self, record: Record) -> None:
        for name, why in record.failures.items():
            warnings.warn(f"this peer has not received the run's {name}: a member could not save that ({why})", stacklevel=5)
        self.load(Scope.RUN, record.parts)

    def end(self, make_equal: Callable[[torch.Tensor, int], None]) -> None:
        """`make_equal` gets bytes in host memory, and the number of floats at their start that are averaged."""
        averaged, taken = ([one for part in self.save(scope).values() for one in part] for scope in (Scope.MEAN, Scope.END))
        sent = [one.float() for one in averaged] + taken
        if not any(one.numel() for one in sent):
            return
        values = torch.cat([bytes_of(one) for one in sent])
        make_equal(values, sum(one.numel() for one in averaged))
        for tensor, own, part in zip(averaged + taken, sent, torch.split(values, [one.nbytes for one in sent]), strict=True):
            if not torch.equal(part, bytes_of(own)):
                with torch.inference_mode(tensor.is_inference()):
                    tensor.copy_(part.clone().view(own.dtype).reshape(tensor.shape))


class Hooks:
    """Functions for the library, which cannot pass exceptions on. The first one is raised when the `with` block ends."""

    def __init__(self) -> None:
        self._raised: list[BaseException] = []

    def of(self, function: Any) -> Callable[..., Any]:
        return functools.partial(_pccl.call_and_record, self._raised, function)

    def __enter__(self) -> Hooks:
        return self

    def __exit__(self, *_: object) -> None:
        if self._raised:
            del self._raised[1:]
            raise self._raised.pop() from None
