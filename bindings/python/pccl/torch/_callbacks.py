"""Training methods as callbacks of other trainers."""

from __future__ import annotations

from typing import Any

from ._frameworks._callback import Callback as Callback
from ._trainer import Trainer


def transformers_callback(method: type[Trainer] | None = None, **settings: Any) -> Any:
    """Returns `TransformersCallback(method, **settings)`."""
    from ._frameworks._transformers import TransformersCallback

    return TransformersCallback(method, **settings)


def lightning_callback(method: type[Trainer] | None = None, **settings: Any) -> Any:
    """Returns `LightningCallback(method, **settings)`."""
    from ._frameworks._lightning import LightningCallback

    return LightningCallback(method, **settings)
