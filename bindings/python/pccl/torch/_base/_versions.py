"""Checks that the frameworks are new enough for `Participant` and the callbacks. docs/start/install.md lists the versions."""

from __future__ import annotations

import re

_OLDEST = {"PyTorch": (2, 4), "Transformers": (4, 46), "Lightning": (2, 4)}


def numbers_of(version: str) -> tuple[int, ...]:
    return tuple(map(int, re.findall(r"\d+", version)[:2]))


def require(name: str, version: str) -> None:
    """Raises ImportError if this version of a framework is too old."""
    oldest = _OLDEST[name]
    if numbers_of(version) < oldest:
        raise ImportError(f"pccl.torch needs {name} {oldest[0]}.{oldest[1]} or newer, and {version} is installed. Upgrade it")


def lacks(name: str, version: str, missing: list[str], effect: str) -> str:
    """Returns the message that this version of a framework lacks private names that PCCL uses."""
    return f"PCCL cannot find {', '.join(missing)} in {name} {version}. {effect}. Use a version that PCCL supports"
