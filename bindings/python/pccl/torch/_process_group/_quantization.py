"""Checks and converts the quantization options of a process group."""

from __future__ import annotations

import dataclasses
import functools
import warnings

from ..._arguments import instance
from ..._descriptors import QuantizationOptions
from ..._enums import DataType, QuantizationAlgorithm

LEAST_ELEMENTS = 1 << 16
"""A collective with fewer elements than this is never quantized. Such calls carry losses, norms and counts, and would hardly
become faster."""


@functools.cache
def warn_of_default_group() -> None:
    """Warns, once in a process, that the default process group quantizes. Every library uses it, and not only for gradients."""
    warnings.warn(
        "pccl: the default process group quantizes every large sum, including averaged weights, so local SGD learns nothing. "
        "Groups that a DeviceMesh makes for HSDP do not quantize. Pass the options only to the group of the gradients: "
        "see 'Send fewer bits' in docs/training/torch-distributed.md",
        RuntimeWarning,
        stacklevel=2,
    )


def fields_of(given: object) -> tuple[int, int, int, int, int]:
    """Returns the quantization options and the smallest quantized size as the plain integers that the backend takes."""
    exact = QuantizationOptions(DataType.UINT8, QuantizationAlgorithm.NONE)
    # Making a copy checks the fields again, because the program can have changed them.
    options = exact if given is None else dataclasses.replace(instance(given, QuantizationOptions, "quantization"))
    return options.quantized_datatype, options.algorithm, options.block, options.scale, LEAST_ELEMENTS
