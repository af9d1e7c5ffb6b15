"""Decides whether the outer state of a trainer is kept on a GPU."""

from __future__ import annotations

from collections.abc import Iterable

import torch

from ..._arguments import parse_enum
from ..._enums import DeviceType
from ..._tensors import is_accessible


def outer_state_device(requested: DeviceType | str | None, trained: Iterable[torch.Tensor]) -> DeviceType:
    """Returns the requested device, or the CPU if a trained tensor is on a GPU that libpccl cannot use."""
    device = DeviceType.CPU if requested is None else DeviceType(parse_enum(DeviceType, requested, "outer_state_device"))
    if device != DeviceType.CPU and any(tensor.is_cuda and not is_accessible(tensor) for tensor in trained):
        return DeviceType.CPU
    return device
