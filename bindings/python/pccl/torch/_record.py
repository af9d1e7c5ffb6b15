"""The state of a member's schedulers and counters, which a newcomer receives together with the model.

The record is a shared tensor of fixed size with compressed JSON. It has only numbers, texts, lists and dictionaries, so reading
it cannot run code. A member that cannot write its schedulers' state leaves that part out, and never fails.
"""

from __future__ import annotations

import json
import numbers
import zlib
from collections.abc import Callable
from typing import Any

import torch

from ._schedule import steps_per_step

_BYTES, _MOST_UNPACKED = 16 << 10, 16 << 20
_SCHEDULED = ("lr", "initial_lr", "momentum", "betas")
"""The entries of a parameter group that schedulers set. Others can belong to the optimizer's state, which stays at its peer."""


def _plain(value: Any) -> Any:
    """None stands for a value that is not sent."""
    if isinstance(value, dict):
        return {key: _plain(one) for key, one in value.items() if isinstance(key, str)}
    if isinstance(value, list | tuple):
        return [_plain(one) for one in value]
    if isinstance(value, bool | str):
        return value
    if isinstance(value, torch.Tensor):
        return value.item() if value.numel() == 1 else None
    if isinstance(value, numbers.Real):
        return int(value) if isinstance(value, numbers.Integral) else float(value)
    return None


def _overlaid(own: Any, theirs: Any) -> Any:
    """`own` with the values of `theirs`. Objects, functions and the types of containers stay."""
    if theirs is None:
        return own
    if isinstance(own, dict) and isinstance(theirs, dict):
        merged = own.copy()
        for key, value in theirs.items():
            if value is not None:
                merged[key] = _overlaid(own.get(key), value)
        return merged
    if type(own) in (list, tuple) and isinstance(theirs, list):
        return type(own)(map(_overlaid, own, theirs)) if len(own) == len(theirs) else type(own)(theirs)
    if isinstance(own, torch.Tensor):
        return own.detach().clone().fill_(theirs) if isinstance(theirs, int | float) else own
    return theirs if own is None or _plain(own) is not None else own


def _kind(scheduler: Any) -> str:
    """Schedulers of one kind have the same state at the same step."""
    return f"{type(getattr(scheduler, 'scheduler', scheduler)).__name__} {steps_per_step(scheduler)}"


class Record:
    def __init__(self, optimizers: list[Any], schedulers: list[Any], total_steps: int | None) -> None:
        self.tensor = torch.zeros(_BYTES, dtype=torch.uint8, device="cpu")
        self.schedulers: Callable[[], list[Any]] = lambda: schedulers
        self.counters: Callable[[], dict[str, int]] = dict
        """A framework's numbers."""
        self.step = 0
        """The step that the schedulers are at when `write` is called."""
        self.run: dict[str, Any] = {}
        """The result of `read`."""
        self._optimizers, self._total_steps = optimizers, total_steps

    def _groups(self) -> list[dict[str, Any]]:
        return [group for optimizer in self._optimizers for group in getattr(optimizer, "param_groups", [])]

    def _schedules(self) -> dict[str, Any]:
        return {
            "kinds": [_kind(one) for one in self.schedulers()],
            "schedulers": [_plain(one.state_dict()) for one in self.schedulers()],
            "groups": [_plain({key: group[key] for key in _SCHEDULED if key in group}) for group in self._groups()],
        }

    def write(self) -> None:
        head = {"step": self.step, "total_steps": self._total_steps, "counters": self.counters()}
        try:
            packed = zlib.compress(json.dumps(head | self._schedules()).encode())
        except Exception:  # the program's own scheduler; a newcomer then repeats the schedule's steps
            packed = b""
        if not 0 < len(packed) <= _BYTES:
            packed = zlib.compress(json.dumps(head).encode())
        self.tensor.copy_(torch.frombuffer(bytearray(packed.ljust(_BYTES, b"\0")), dtype=torch.uint8))

    def read(self) -> None:
        """Reads the record that the run has given this peer. Raises ValueError if the run has another length."""
        if not self.tensor.any():
            return
        self.run = json.loads(zlib.decompressobj().decompress(bytes(self.tensor.tolist()), _MOST_UNPACKED))
        total = self.run["total_steps"]
        if None not in (total, self._total_steps) and total != self._total_steps:
            raise ValueError(
                f"this peer cannot join: it would end after {self._total_steps} steps, and the run ends after {total} steps. "
                "Give all peers one number of steps (total_steps, max_steps); epochs depend on the data and the batch size"
            )

    def adopt(self) -> bool:
        """Gives the schedulers the state of the run's. Returns False if the run has none of their kinds."""
        if self.run.get("kinds") != [_kind(one) for one in self.schedulers()]:
            return False
        for scheduler, state in zip(self.schedulers(), self.run["schedulers"], strict=True):
            scheduler.load_state_dict(_overlaid(scheduler.state_dict(), state))
        for group, values in zip(self._groups() if self.run["kinds"] else [], self.run["groups"], strict=False):
            group.update({key: _overlaid(group[key], value) for key, value in values.items() if key in group})
        return True
