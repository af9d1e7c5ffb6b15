"""Where a program is in its training loop. Pure: `Loop` reports the events, and acts on the result.

Guarantee: a `Life` changes only by `after`, which refuses each pair of a state and an event that its table lacks.
"""

from __future__ import annotations

import enum
from collections.abc import Container, Mapping
from typing import Any, NamedTuple

from .._training._record import StopCause


class Phase(enum.Enum):
    OUTSIDE = enum.auto()
    """Before the join, and after the end."""
    SOUND = enum.auto()
    """The model, the optimizers, the schedulers and the library are at one step."""
    UPDATING = enum.auto()


class Place(enum.Enum):
    """How far the program has come in its present epoch."""

    BATCHES = enum.auto()
    """The epoch has batches left, or a framework will end it."""
    RUN_THROUGH = enum.auto()
    """`batches` has made all epochs without a loop over `epochs`."""
    ENDED = enum.auto()
    """The run has ended the epoch, and the program has yet to validate it."""
    CUT = enum.auto()
    """`break` or an exception has come in place of the return of `batches`."""
    TAIL = enum.auto()
    """`batches` has returned."""
    LATE = enum.auto()
    """The program has made a step with the epoch's last gradients after that return."""
    REPEATING = enum.auto()
    """The program repeats the batches of an epoch that has ended, in order to validate it. Its steps are undone."""
    REPEATED = enum.auto()
    """`batches` has returned in such a repetition."""


class Owner(enum.Enum):
    """The code that moves the program from one epoch to the next."""

    BATCHES = enum.auto()
    """`batches` or a framework does. The place stays when `break` or an exception ends a loop over `epochs`."""
    EPOCHS = enum.auto()
    """The program is in the body of a loop over `epochs`."""


class Event(enum.Enum):
    JOIN = enum.auto()
    UPDATE = enum.auto()
    """An optimizer or the library begins to change the model."""
    SETTLE = enum.auto()
    STOP = enum.auto()
    """The peer stays connected until it is closed."""
    OWE = enum.auto()
    ENTER = enum.auto()
    """The peer is in an epoch that has batches left, or that a framework will end."""
    BODY = enum.auto()
    """`epochs` gives the program a number."""
    EPOCH_ENDS = enum.auto()
    BREAK = enum.auto()
    RETURN = enum.auto()
    LATE_STEP = enum.auto()
    RUN_THROUGH = enum.auto()
    LAST_BODY_RETURNS = enum.auto()
    LEAVE_EPOCHS = enum.auto()
    NEXT_EPOCH = enum.auto()
    """This and the next two also come from a framework."""
    BEFORE_BATCHES = enum.auto()
    AFTER_BATCHES = enum.auto()


class Departure(enum.Enum):
    """Why a program leaves its run within the body of an epoch."""

    PLANNED = enum.auto()
    """It calls `sys.exit` or `leave`, or raises an exception of its own class. A repetition would end at the same line."""
    FAILURE = enum.auto()
    """This includes `sys.exit` with the text of an error."""
    SIGNAL = enum.auto()
    CTRL_C = enum.auto()


class _Rule(NamedTuple):
    """The states in which an event can happen, and its effect."""

    phases: Container[Phase] = tuple(Phase)
    places: Container[Place] = tuple(Place)
    owners: Container[Owner] = tuple(Owner)
    changes: Mapping[Any, Any] = {}
    """The new value of each phase, place and owner that the event changes."""


def _to(value: Phase | Place | Owner) -> dict[Any, Any]:
    return dict.fromkeys(type(value), value)


_IN_RUN = Phase.SOUND, Phase.UPDATING
_OUTSIDE = (Phase.OUTSIDE,)
_RULES: dict[Event, tuple[_Rule, ...]] = {
    Event.JOIN: (_Rule(_OUTSIDE, changes=_to(Phase.UPDATING)),),
    # An optimizer's hook and a repetition can also report these two after the end.
    Event.UPDATE: (_Rule(changes={Phase.SOUND: Phase.UPDATING}),),
    Event.SETTLE: (_Rule(changes={Phase.UPDATING: Phase.SOUND}),),
    Event.STOP: (_Rule(_IN_RUN, changes=_to(Phase.OUTSIDE)),),
    Event.OWE: (_Rule(changes=_to(Place.ENDED) | _to(Owner.BATCHES)),),
    Event.ENTER: (_Rule(changes=_to(Place.BATCHES)),),
    Event.NEXT_EPOCH: (_Rule(_IN_RUN, changes=_to(Place.BATCHES)),),
    Event.BODY: (
        _Rule(places=[Place.ENDED], owners=[Owner.BATCHES], changes=_to(Place.REPEATING) | _to(Owner.EPOCHS)),
        _Rule(_IN_RUN, changes={Place.RUN_THROUGH: Place.BATCHES} | _to(Owner.EPOCHS)),
    ),
    Event.EPOCH_ENDS: (_Rule(_IN_RUN, owners=[Owner.EPOCHS], changes={Place.BATCHES: Place.ENDED}), _Rule(_IN_RUN)),
    Event.LATE_STEP: (_Rule([Phase.UPDATING], [Place.TAIL], changes=_to(Place.LATE)),),
    Event.RUN_THROUGH: (_Rule(_IN_RUN, [Place.BATCHES], [Owner.BATCHES], _to(Place.RUN_THROUGH)),),
    Event.LAST_BODY_RETURNS: (
        _Rule(_OUTSIDE, owners=[Owner.EPOCHS], changes={Place.REPEATING: Place.CUT, Place.REPEATED: Place.TAIL}),
        _Rule(_OUTSIDE),
    ),
    Event.BEFORE_BATCHES: (_Rule(_IN_RUN),),
    Event.AFTER_BATCHES: (_Rule(),),
    # Generators report the last three when they end. The program, or Python's collector, can end those in any state.
    Event.BREAK: (_Rule(owners=[Owner.EPOCHS], changes={Place.ENDED: Place.CUT}), _Rule()),
    Event.RETURN: (
        _Rule(owners=[Owner.EPOCHS], changes={Place.ENDED: Place.TAIL, Place.CUT: Place.TAIL, Place.REPEATING: Place.REPEATED}),
        _Rule(),
    ),
    Event.LEAVE_EPOCHS: (_Rule(changes=_to(Owner.BATCHES)),),
}
"""The first rule that fits a state applies. An event that no rule fits cannot happen."""


class Life(NamedTuple):
    phase: Phase = Phase.OUTSIDE
    place: Place = Place.BATCHES
    owner: Owner = Owner.BATCHES
    stop_cause: StopCause | None = None
    """Why the framework ends its loop early. None: as with `break`."""

    def after(self, event: Event | StopCause | None) -> Life:
        if not isinstance(event, Event):
            return self._replace(stop_cause=event)
        for rule in _RULES[event]:
            if self.phase in rule.phases and self.place in rule.places and self.owner in rule.owners:
                phase, place, owner = (rule.changes.get(value, value) for value in (self.phase, self.place, self.owner))
                return Life(phase, place, owner, self.stop_cause)
        raise AssertionError(f"{event} cannot happen in {self}")

    @property
    def in_run(self) -> bool:
        return self.phase is not Phase.OUTSIDE

    @property
    def in_body(self) -> bool:
        return self.owner is Owner.EPOCHS

    @property
    def is_open(self) -> bool:
        """The program's parts lack the effects of its code after the batches of the epoch."""
        return self.awaits_validation or (self.in_body and self.place is Place.BATCHES)

    @property
    def owes_epoch(self) -> bool:
        """The next loop over `epochs` must repeat the body of an epoch that has ended."""
        return self.place is Place.ENDED and not self.in_body

    @property
    def awaits_validation(self) -> bool:
        return self.place in (Place.ENDED, Place.REPEATING)

    @property
    def is_past_batches(self) -> bool:
        """The program can have changed its parts for a validation."""
        return self.place in (Place.CUT, Place.TAIL, Place.LATE, Place.REPEATED)

    @property
    def repeats(self) -> bool:
        return self.place in (Place.REPEATING, Place.REPEATED)

    @property
    def can_step_late(self) -> bool:
        return self.place is Place.TAIL

    @property
    def has_stepped_late(self) -> bool:
        return self.place is Place.LATE

    def why_unsound(self, departure: Departure) -> str:
        """For a checkpoint. A tail counts as done if its repetition would end the program again, or has done so."""
        is_done = departure is Departure.PLANNED or (departure is Departure.FAILURE and self.repeats)
        if self.awaits_validation or self.place is Place.CUT or (self.is_past_batches and not is_done):
            return "before the body of its epoch has returned"
        return "" if self.phase is Phase.SOUND else "within a step"
