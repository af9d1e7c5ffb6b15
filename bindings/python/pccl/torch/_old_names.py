"""Stored pickles of a whole wrapped model name the hook of `outer_parameters()` by the path of this module."""

from ._state._wrapped_names import restore_wrapped_names

_restore_wrapped_names = restore_wrapped_names
