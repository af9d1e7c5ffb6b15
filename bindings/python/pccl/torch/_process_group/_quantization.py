"""The quantization of a process group, for both backends."""

from __future__ import annotations

import dataclasses
import functools
import warnings

from ..._arguments import instance
from ..._descriptors import QuantizationOptions
from ..._enums import DataType, QuantizationAlgorithm

LEAST_ELEMENTS = 1 << 16
"""Smaller calls are exact. They carry losses, norms and counts, and would hardly become faster."""


def checked(given: object) -> QuantizationOptions | None:
    """A copy, so that a later change cannot make the ranks differ."""
    return None if given is None else dataclasses.replace(instance(given, QuantizationOptions, "quantization"))


@functools.cache
def warn_of_default_group() -> None:
    """Warns once in a process. Every library uses the default group, and not only for gradients."""
    warnings.warn(
        "pccl: the default process group quantizes every large sum, including averaged weights, so local SGD learns nothing. "
        "Groups that a DeviceMesh makes for HSDP do not quantize. Pass the options only to the group of the gradients: "
        "see 'Send fewer bits' in docs/training/torch-distributed.md",
        RuntimeWarning,
        stacklevel=2,
    )


def fields_of(given: object) -> tuple[int, int, int, int, int]:
    """For the backend in C++."""
    options = checked(given) or QuantizationOptions(DataType.UINT8, QuantizationAlgorithm.NONE)
    return options.quantized_datatype, options.algorithm, options.block, options.scale, LEAST_ELEMENTS
