"""Keeps the state that a program has besides its parameters, as one table of named parts.

Newcomers, checkpoints and the end of a run all use this table. The C++ trainer chooses the peer that sends a part
(src/train/program). This file only saves and loads."""

from __future__ import annotations

import enum
import functools
import json
import zlib
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

import torch

from ... import _pccl
from .._base._launcher import refusal
from ._encoding import bytes_of

_MOST_UNPACKED = 256 << 20
_MOST_PACKED = 576 << 20
"""The limit of src/train/run/words.h."""
MOST_ATTACHED = 512 << 20
"""The most bytes of files that can be attached to the record that a newcomer receives. It is limited because each member holds
the record several times while it travels."""


class Scope(enum.Enum):
    """Says when a part of the program's state is saved, and who receives it."""

    RUN = enum.auto()
    """A newcomer receives this part from a member. Its save function returns what JSON can hold, such as a tree of
    `_encoding`."""
    PEER = enum.auto()
    """The peer's checkpoint stores this part under its name. Its save function returns what `torch.load(weights_only=True)`
    reads."""
    OBJECT = enum.auto()
    """The peer's checkpoint stores this part, which is an object of the program. Its tensors are stored like the model's."""
    END = enum.auto()
    """Peers that finish together all get this part from one of them. Its save function returns tensors, which are overwritten."""
    MEAN = enum.auto()
    """Peers that finish together all get the mean of this part. Its save function returns tensors, which are overwritten."""


class Attached(NamedTuple):
    """A piece of state for newcomers that consists of a JSON value and binary files. The files are sent after the record's
    JSON."""

    value: Any
    files: Mapping[str, Any]
    """The bytes of each file, by its name. All files together may have at most MOST_ATTACHED bytes."""


class Record:
    """The program state, such as schedules and counters, that this peer has received from a member, unpacked into named parts."""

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
        """The reason for each part that the sender could not save, by the part's name."""

    def check(self) -> None:
        """Raises if the sender has left out a part, so that this peer does not continue with its own version."""
        for name, why in self.failures.items():
            raise refusal(RuntimeError(f"this peer cannot join: a member could not send the run's {name} ({why})"))

    def take_attached(self, part: str) -> Attached | None:
        """Returns the named part with its files, or None if it is missing. The record then drops the files of all parts."""
        files = self._files.get(part, {})
        self._files = {}
        return Attached(self.parts[part], files) if part in self.parts else None


class Directory(NamedTuple):
    """Gives access to the checkpoint directory, from which a peer can rejoin a run that has advanced beyond the peer's own
    state."""

    is_ahead: Callable[[int, int, int], bool]
    """Returns whether the newest checkpoint is ahead of the state with the given run id, number of roll-backs and outer step."""
    load: Callable[[], None]


class ProgramState:
    """The registry of a program's state besides its parameters. Each named part has a scope, a save and a load function."""

    def __init__(self) -> None:
        self._saves: dict[Scope, dict[str, Callable[[], Any]]] = {scope: {} for scope in Scope}
        self.loads: dict[str, Callable[[Any], object]] = {}
        self.stream: int | None = None
        """The index of the data order and random numbers (`Participant.stream`) that a loaded checkpoint had, or None. The peer
        asks for the same index when it joins."""
        self.patience_s = 5.0
        """The seconds for which a finishing peer waits for a member that neither finishes nor makes a step."""
        self.step_weight = 1.0, _pccl.WeightUnit.BATCHES
        """The weight of this process's next step in the average, and the unit of that weight."""
        self.loss: float | None = None
        """The last loss that the program has published."""
        self.directory: Directory | None = None

    def add(self, name: str, scope: Scope, save: Callable[[], Any], load: Callable[[Any], object] = lambda _: None) -> None:
        """Registers a named part of the state with its save and load functions. Parts are loaded in the order of their
        registration."""
        self._saves[scope][name] = save
        self.loads[name] = load

    def parts(self, scope: Scope) -> dict[str, Callable[[], Any]]:
        return self._saves[scope]

    def save(self, scope: Scope) -> dict[str, Any]:
        return {name: save() for name, save in self.parts(scope).items()}

    def load(self, scope: Scope, saved: dict[str, Any]) -> None:
        """Loads the parts of this scope from `saved`. A part that `saved` lacks stays as it is."""
        for name in filter(saved.__contains__, self.parts(scope)):
            self.loads[name](saved[name])

    def record(self) -> bytes:
        """Returns the parts of `Scope.RUN`, packed for a newcomer. If they are too large, the record names the largest."""
        parts = {}
        failures = {}
        files = []
        for name, save in self.parts(Scope.RUN).items():
            try:
                value, attached = saved if isinstance(saved := save(), Attached) else (saved, {})
                parts[name] = json.loads(json.dumps(value))
                files += [(name, *file) for file in attached.items()]
            # The error is sent to the newcomer, because a newcomer must not make a member fail.
            except Exception as error:
                failures[name] = f"{type(error).__name__}: {error}"
        sizes = [(part, name, len(content)) for part, name, content in files]
        text = json.dumps({"parts": parts, "failures": failures, "files": sizes}).encode()
        packed = b"".join([zlib.compress(text, 1), *(content for *_, content in files)])
        if len(text) <= _MOST_UNPACKED and len(packed) <= _MOST_PACKED:
            return packed
        largest = max(parts, key=lambda name: len(json.dumps(parts[name])))
        why = f"the state has {len(text) >> 20} MiB as text, which is too much. Leave constant tables out of state_dict()"
        return zlib.compress(json.dumps({"failures": {largest: why}}).encode())

    def end(self, make_equal: Callable[[torch.Tensor, int], None]) -> None:
        """Makes the tensors of `Scope.MEAN` and `Scope.END` equal at all peers that finish together.

        `make_equal` does the exchange. It gets the tensors' bytes in host memory, and the number of floats at their start that
        are averaged."""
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
    """Wraps Python callbacks for the C++ trainer, which cannot pass their exceptions on.

    The exceptions are recorded, and the first one is raised when the `with` block ends."""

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
