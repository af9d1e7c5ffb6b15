"""Passes PyTorch's current GPU streams to other threads. Each thread has its own current stream, and starts with the default
one."""

from __future__ import annotations

from typing import Any

import torch


def accelerator() -> str | None:
    """Returns the type of accelerator for which this PyTorch was built, such as "cuda", "mps" or "xpu", or None."""
    device = torch.accelerator.current_accelerator()
    return None if device is None else device.type


def device_types() -> list[str]:
    """Returns the device types that PCCL's backend of torch.distributed supports."""
    return list(dict.fromkeys(["cpu", "cuda", accelerator() or "cpu"]))


def current_stream(tensor: torch.Tensor) -> Any:
    """Returns the calling thread's current stream on the tensor's device, or None if that device has no streams."""
    has_streams = not tensor.is_cpu and (tensor.is_cuda or tensor.device.type == accelerator())
    return torch.accelerator.current_stream(tensor.device) if has_streams else None


class Streams:
    """Remembers one stream for each GPU that was passed to `include`, so that another thread can queue its work there."""

    def __init__(self) -> None:
        self._of: dict[torch.device, Any] = {}

    def include(self, tensor: torch.Tensor) -> None:
        """Remembers the current stream of the tensor's GPU. If another stream is remembered for that GPU already, it will wait
        for the work that the calling thread has queued."""
        if (current := current_stream(tensor)) is not None:
            if (kept := self._of.setdefault(tensor.device, current)) != current:
                kept.wait_stream(current)

    def make_current(self) -> None:
        """Makes the remembered streams the calling thread's current ones, until it sets others."""
        for stream in list(self._of.values()):
            torch.accelerator.set_stream(stream)
