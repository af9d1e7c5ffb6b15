"""Carries PyTorch's current streams to other threads. The current stream belongs to a thread, and a new one has the default."""

from __future__ import annotations

from typing import Any

import torch

_GPUS: Any = getattr(torch, "accelerator", torch.cuda)  # PyTorch has the first one from 2.6 on


def accelerator() -> str | None:
    """The type of device for which this PyTorch was built, such as "cuda", "mps" or "xpu"."""
    try:
        return str(_GPUS.current_accelerator().type)
    except (AttributeError, RuntimeError):  # it has none, or is older than 2.6
        return None


def device_types() -> list[str]:
    """Those that the backend serves."""
    return list(dict.fromkeys(["cpu", "cuda", accelerator() or "cpu"]))


def current_stream(tensor: torch.Tensor) -> Any:
    """None: the device of the tensor has no streams."""
    has_streams = not tensor.is_cpu and (tensor.is_cuda or tensor.device.type == accelerator())
    return _GPUS.current_stream(tensor.device) if has_streams else None


class Streams:
    """One stream for each GPU that was included."""

    def __init__(self) -> None:
        self._of: dict[torch.device, Any] = {}

    def include(self, tensor: torch.Tensor) -> None:
        """Orders the later work of these streams behind the work that the calling thread has queued for `tensor`."""
        if (current := current_stream(tensor)) is not None:
            if (kept := self._of.setdefault(tensor.device, current)) != current:
                kept.wait_stream(current)

    def make_current(self) -> None:
        """Applies to the calling thread until it sets other streams."""
        for stream in list(self._of.values()):
            _GPUS.set_stream(stream)
