"""Checks and converts the quantization options of a process group."""

from __future__ import annotations

import dataclasses

from ..._arguments import instance
from ..._descriptors import QuantizationOptions
from ..._enums import DataType, QuantizationAlgorithm

LEAST_ELEMENTS = 1 << 16
"""A collective with fewer elements than this is never quantized. Such calls carry losses, norms and counts, and would hardly
become faster."""


def fields_of(given: object) -> tuple[int, int, int, int, int]:
    """Returns the quantization options and the smallest quantized size as the plain integers that the backend takes."""
    exact = QuantizationOptions(DataType.UINT8, QuantizationAlgorithm.NONE)
    # Making a copy checks the fields again, because the program can have changed them.
    options = exact if given is None else dataclasses.replace(instance(given, QuantizationOptions, "quantization"))
    return options.quantized_datatype, options.algorithm, options.block, options.scale, LEAST_ELEMENTS
