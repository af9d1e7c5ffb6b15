"""Reads the signatures of a program's functions."""

from __future__ import annotations

import inspect
from collections.abc import Callable


def signature_of(function: Callable[..., object]) -> inspect.Signature:
    """Returns the signature of `function`, even if its annotations name a type that only a type checker imports.

    Python allows such annotations since 3.14, and `inspect.signature` raises NameError for them by default."""
    try:
        import annotationlib
    except ModuleNotFoundError:
        # A Python without this module has evaluated the annotations already.
        return inspect.signature(function)
    return inspect.signature(function, annotation_format=annotationlib.Format.FORWARDREF)
