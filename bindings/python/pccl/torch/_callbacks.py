"""Training methods as callbacks of other trainers."""

from __future__ import annotations

from typing import Any

from ._loop._participant import ForFramework, Participant, check_method
from ._trainer import Trainer, TrainerStatus


class Callback:
    """The part that the callbacks of all frameworks share."""

    def __init__(self, method: type[Trainer] | None = None, **settings: Any) -> None:
        self._method, self.settings = check_method(method), settings
        self.participant: Participant | None = None
        """The part in the present run, or in the last one."""

    def make_participant(self, model: Any, **program: Any) -> Participant:
        """Called whenever training begins. `program` has the arguments of `Participant` that come from the framework."""
        peer = Participant(self._method, model, **{**program, **self.settings})
        ForFramework(peer).share_early_stop()
        return peer

    @property
    def _loop(self) -> ForFramework:
        assert self.participant is not None
        return ForFramework(self.participant)

    @property
    def method(self) -> Trainer | None:
        """The method's trainer. None before training begins."""
        return self.participant.method if self.participant else None

    @property
    def status(self) -> TrainerStatus | None:
        return self.participant.status if self.participant else None


def transformers_callback(method: type[Trainer] | None = None, **settings: Any) -> Any:
    """Returns `TransformersCallback(method, **settings)`."""
    from ._frameworks._transformers import TransformersCallback

    return TransformersCallback(method, **settings)


def lightning_callback(method: type[Trainer] | None = None, **settings: Any) -> Any:
    """Returns `LightningCallback(method, **settings)`."""
    from ._frameworks._lightning import LightningCallback

    return LightningCallback(method, **settings)
