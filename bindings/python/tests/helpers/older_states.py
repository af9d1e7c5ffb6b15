"""Turns the last state of a participant into that of an earlier release."""

import json
import types
from typing import Any

import torch
from pccl.torch._loop._final_model import _checksums


def with_checksums(state: dict[str, Any], weights: dict[str, torch.Tensor]) -> dict[str, Any]:
    """Release 2.3.0 stored these instead of the final values."""
    sums = {name: list(_checksums(types.SimpleNamespace(local=one))) for name, one in weights.items()}
    return without_final_values(state) | {"final": json.dumps(sums)}


def without_final_values(state: dict[str, Any]) -> dict[str, Any]:
    return {key: value for key, value in state.items() if key not in ("run", "final_values", "by_process")}
