"""Reports that a release of a framework lacks a feature. pyproject.toml has the releases that PCCL requires."""

from __future__ import annotations


def lacks(name: str, version: str, missing: list[str], effect: str) -> str:
    """Returns the message that this version of a framework lacks private names that PCCL uses."""
    return f"PCCL cannot find {', '.join(missing)} in {name} {version}. {effect}. Use a version that PCCL supports"
