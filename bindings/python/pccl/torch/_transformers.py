"""Stored pickles and configuration files name `TransformersCallback` by the path of this module."""

from ._frameworks._transformers import TransformersCallback as TransformersCallback
