"""The names that the first 2.0 release had and later releases changed. Those of pccl.torch are in torch/_old_names.py.

Programs and pickles of that release keep working, without a warning. In the manual, only the
migration page lists the names. Entries are only added. The package imports this module last, and the import attaches the names to
the present classes.
"""

from __future__ import annotations

import enum
import functools
import inspect
import uuid
from collections.abc import Callable
from typing import Any

from . import _enums
from ._communicator import Communicator
from ._descriptors import TensorInfo
from ._enums import LossPolicy, Merge, Newcomers, Variance

Fault = LossPolicy

_MEMBERS: dict[type[enum.Enum], dict[str, enum.Enum]] = {
    Newcomers: {"EAVESDROP": Newcomers.RESYNC},
    Merge: {"ARRIVED": Merge.AVAILABLE, "FULL": Merge.AFTER_ALL, "WAIT": Merge.SYNCHRONOUS},
    Variance: {"OTHERS": Variance.OF_RECEIVED, "SELF": Variance.OF_OWN, "FOLLOW": Variance.WEIGHTED},
}


class _MembersByName(dict[str, enum.Enum]):
    """The members of an enumeration. `Merge["FULL"]` finds an old name, and `Merge.__members__` does not list it."""

    def __init__(self, present: dict[str, enum.Enum], old: dict[str, enum.Enum]) -> None:
        super().__init__(present)
        self._old = old

    def __missing__(self, name: str) -> enum.Enum:
        return self._old[name]


def attach(owner: object, **attributes: object) -> None:
    """Gives a class or a module further attributes."""
    for name, value in attributes.items():
        setattr(owner, name, value)


def rename(keywords: dict[str, Any], old: str, new: str) -> None:
    """Moves an argument from its old keyword to the present one. Raises TypeError if both have a value."""
    value = keywords.pop(old, None)
    if value is None:
        return
    if keywords.get(new) is not None:
        raise TypeError(f"invalid argument: {new} and {old} are two names of one setting. Pass only {new}")
    keywords[new] = value


def _accepting_fault(call: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(call)
    def accepting(*arguments: Any, **keywords: Any) -> Any:
        if "fault" in keywords:
            rename(keywords, "fault", "on_peer_loss")
        return call(*arguments, **keywords)

    # Tools that bind arguments to the signature, such as unittest.mock, must accept the old keyword too.
    shown = inspect.signature(call)
    rest = inspect.Parameter("old_names", inspect.Parameter.VAR_KEYWORD)
    attach(accepting, __signature__=shown.replace(parameters=[*shown.parameters.values(), rest]))
    return accepting


def _rank(self: Communicator) -> uuid.UUID:
    """The old name of `peer_id`.

    :meta private:
    """
    return self.peer_id()


for _kind, _old in _MEMBERS.items():
    attach(_kind, **_old, _member_map_=_MembersByName(_kind._member_map_, _old))
attach(_enums, Fault=Fault)  # pickles name this module
attach(TensorInfo, _pointer=None)  # old pickles lack this attribute
attach(
    Communicator,
    rank=_rank,
    all_reduce=_accepting_fault(Communicator.all_reduce),
    all_reduce_async=_accepting_fault(Communicator.all_reduce_async),
)
