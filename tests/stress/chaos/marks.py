"""Proves from a model's values that it contains the steps of an earlier one.

Each process raises one element of the tensor `marks` in every step, and no other process raises that element. Training again
cannot replace a lost mark. A model may lack the marks of a checkpoint only if another branch of the run has trained as far.
"""

from __future__ import annotations

import collections
import contextlib
import json
import pathlib
import time
from dataclasses import dataclass, field

import numpy as np
import safetensors.numpy

MARKS = 1024
NOISE, NOISE_SHARE = 1.0, 0.02
"""Of quantized averages. A step adds 1."""
WITNESS_S = 60.0


@dataclass(eq=False)
class State:
    step: int
    marks: np.ndarray
    at: float = field(default_factory=time.monotonic)
    own: int | None = None
    """The mark of the process that holds it, which has steps that are not averaged yet."""

    def lacks(self, earlier: State) -> dict[int, tuple[float, float]]:
        lower = np.flatnonzero(~(self.marks >= earlier.marks * (1 - NOISE_SHARE) - NOISE)).tolist()
        return {i: (float(self.marks[i]), float(earlier.marks[i])) for i in lower if i not in (self.own, earlier.own)}


def furthest_checkpoint(directory: pathlib.Path) -> State | None:
    """The outer model of the furthest checkpoint that has its manifest. No code of PCCL reads it."""
    found = []
    for manifest in directory.glob("step-*/0-of-1.json"):
        with contextlib.suppress(FileNotFoundError):  # a peer removes old ones
            found.append((json.loads(manifest.read_text())["content"]["progress"], manifest))
    if not found:
        return None
    progress, manifest = max(found)
    return State(progress[0], safetensors.numpy.load_file(manifest.with_suffix(".safetensors"))["outer.parameters.marks"].copy())


def exported_model(directory: pathlib.Path) -> State | None:
    try:
        content = (directory / "model.safetensors").read_bytes()
    except FileNotFoundError:
        return None
    header = json.loads(content[8 : 8 + int.from_bytes(content[:8], "little")])
    return State(int(header["__metadata__"]["pccl.step"]), safetensors.numpy.load(content)["marks"])


class Judge:
    def __init__(self) -> None:
        self.faults: list[str] = []
        self.proofs = self.overtaken = 0
        self._trained: collections.deque[tuple[float, State]] = collections.deque()
        self._doubts: list[tuple[str, State, State]] = []

    def note_trained(self, state: State, joined_at: float) -> None:
        self._trained.append((joined_at, state))
        while self._trained[0][1].at < state.at - WITNESS_S:
            self._trained.popleft()

    def require(self, what: str, state: State, earlier: State) -> bool:
        """True if `state` descends from `earlier`. Otherwise it is a fault, or `settle` must find its branch."""
        if state.step < earlier.step:
            self.faults.append(f"{what} has gone back from step {earlier.step} to {state.step}")
        elif state.lacks(earlier):
            self._doubts.append((what, state, earlier))
        else:
            self.proofs += 1
            return True
        return False

    def settle(self, before: float) -> None:
        """The report of a witness can arrive after the state that it explains."""
        for what, state, earlier in [doubt for doubt in self._doubts if doubt[1].at < before]:
            self._doubts.remove((what, state, earlier))
            witnesses = (one for joined_at, one in self._trained if joined_at < state.at and one.own != state.own)
            if any(one.step >= earlier.step and one.lacks(earlier) and not state.lacks(one) for one in witnesses):
                self.overtaken += 1
            else:
                self.faults.append(f"{what} at step {state.step} lacks marks of step {earlier.step}: {state.lacks(earlier)}")
