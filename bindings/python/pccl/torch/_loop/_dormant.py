"""Sends newcomers the values of *dormant* parameters (`Mirror.dormant`).

A dormant parameter is frozen, but is part of the outer state because the run comes from a checkpoint of PCCL 2.2.0. The outer
state has its initial values. If the program has changed them since, a newcomer gets the current ones from a member's record.
"""

from __future__ import annotations

import base64
from collections.abc import Callable

import torch

from .._base._launcher import refusal
from .._model._encoding import bytes_of
from .._model._model import Mirror

_MOST_BYTES = 4 << 20


def save(trained: list[Mirror]) -> dict[str, str | None]:
    """Returns the current values of the frozen parameters that still have an outer state, by name, for a newcomer.

    An entry is base64 of float32 values, "" if they equal the outer state, or None if they exceed the size limit."""
    saved: dict[str, str | None] = {}
    room = _MOST_BYTES
    for mirror in (one for one in trained if one.dormant):
        if torch.equal(mirror.local.to(mirror.memory), mirror.memory):
            saved[mirror.name] = ""
        else:
            room -= 4 * mirror.local.numel()
            saved[mirror.name] = base64.b64encode(bytes(bytes_of(mirror.local.float()).tolist())).decode() if room >= 0 else None
    return saved


def load(trained: list[Mirror], relocate: Callable[[Mirror], None], saved: dict[str, str | None]) -> None:
    """Sets the frozen parameters to the values that `save` has returned at a member.

    The peer must have received the outer state."""
    for mirror in trained:
        values = saved.get(mirror.name, "")
        if mirror.dormant and values == "":
            mirror.dormant = False
            mirror.put()
        if mirror.name in saved and not mirror.tensor.requires_grad and not mirror.dormant:
            mirror.lie_dormant()
            relocate(mirror)
        if values:
            mirror.local.copy_(
                torch.frombuffer(bytearray(base64.b64decode(values)), dtype=torch.float32).view(mirror.local.shape)
            )
    if missing := [name for name, values in saved.items() if values is None]:
        raise refusal(
            RuntimeError(
                f"this peer cannot join: it lacks frozen parameters that the members have changed, such as '{missing[0]}', "
                "because the run comes from a checkpoint of PCCL 2.2.0. Start the run from its model, without the state of PCCL"
            )
        )
