"""Stored pickles and configuration files name `LightningCallback` by the path of this module."""

from ._frameworks._lightning import LightningCallback as LightningCallback
