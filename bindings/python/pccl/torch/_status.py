"""Stored pickles name `TrainerStatus` by the path of this module."""

from ._training._status import TrainerStatus as TrainerStatus
