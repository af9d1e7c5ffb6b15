"""Tracks where a program is in its training loop, as a pure state machine. `Loop` reports the events, and acts on the result.

Guarantee: a `Life` changes only through `after`, which refuses each pair of a state and an event that the table `_RULES` lacks.
"""

from __future__ import annotations

import enum
from collections.abc import Container, Mapping
from typing import Any, NamedTuple

from .._trainer._record import StopCause


class Phase(enum.Enum):
    """Whether the peer is in a run, and whether its training state is consistent enough for a checkpoint."""

    OUTSIDE = enum.auto()
    """The peer has not joined its run yet, or has ended its training."""
    SOUND = enum.auto()
    """The state is consistent: the model, the optimizers, the schedulers and the C++ trainer are all at the same step."""
    UPDATING = enum.auto()
    """A step or the join is changing the training state, so the state must not be saved."""


class Place(enum.Enum):
    """How far the program has come in its current epoch."""

    BATCHES = enum.auto()
    """The epoch has batches left, or a framework such as Lightning has yet to end it."""
    RUN_THROUGH = enum.auto()
    """One call of `batches` has iterated through all epochs, because the program has no loop over `epochs`."""
    ENDED = enum.auto()
    """The run has ended the current epoch, and the program has yet to validate its model."""
    CUT = enum.auto()
    """The epoch has ended, but the program has left its loop over `batches` through `break` or an exception."""
    TAIL = enum.auto()
    """The loop over `batches` has ended normally, and the program runs the rest of the epoch's body, such as a validation."""
    LATE = enum.auto()
    """The program has made an optimizer step with the epoch's leftover gradients, after its loop over `batches` ended."""
    REPEATING = enum.auto()
    """The program runs the body of a completed epoch again, in order to validate it. Its optimizer steps are undone."""
    REPEATED = enum.auto()
    """The program runs the body of a completed epoch again, and its loop over `batches` in that body has ended."""


class Owner(enum.Enum):
    """Which code moves the program from one epoch to the next."""

    BATCHES = enum.auto()
    """The iterator `batches` or a framework begins each next epoch. This also applies once `break` or an exception has ended a
    loop over `epochs`, which leaves the `Place` unchanged."""
    EPOCHS = enum.auto()
    """The program is in the body of a loop over `epochs`, so that iterator begins the next epoch."""


class Event(enum.Enum):
    """Something that happens in a training loop and can change its `Life`."""

    JOIN = enum.auto()
    UPDATE = enum.auto()
    """An optimizer or the C++ trainer begins to change the model."""
    SETTLE = enum.auto()
    """An update is complete, so the training state is consistent again."""
    STOP = enum.auto()
    """The training loop ends. The peer stays connected until its trainer is closed."""
    OWE = enum.auto()
    """The peer is in an epoch that the run has ended, and the program must still run that epoch's validation."""
    ENTER = enum.auto()
    """The peer enters an epoch that has batches left, or that a framework will end."""
    BODY = enum.auto()
    """The iterator `epochs` yields an epoch's number, so the body of the program's loop begins."""
    EPOCH_ENDS = enum.auto()
    BREAK = enum.auto()
    """The program leaves its loop over `batches` through `break` or an exception."""
    RETURN = enum.auto()
    """The iterator `batches` ends normally."""
    LATE_STEP = enum.auto()
    RUN_THROUGH = enum.auto()
    LAST_BODY_RETURNS = enum.auto()
    LEAVE_EPOCHS = enum.auto()
    NEXT_EPOCH = enum.auto()
    """The program moves on to the next epoch. PCCL's iterators or a framework's callback report this event."""
    BEFORE_BATCHES = enum.auto()
    """An epoch's first batch is about to be read. The iterator `batches` or a framework's callback reports this event."""
    AFTER_BATCHES = enum.auto()
    """An epoch has no more batches for this peer. The iterator `batches` or a framework's callback reports this event."""


class Departure(enum.Enum):
    """Why a program leaves its run within the body of an epoch."""

    PLANNED = enum.auto()
    """The program leaves on purpose: it calls `sys.exit` or `leave`, or raises an exception of a class that it defines. If the
    epoch's body were repeated after a restart, it would end at the same line."""
    FAILURE = enum.auto()
    """The program ends with an error. That includes `sys.exit` with an error message."""
    SIGNAL = enum.auto()
    CTRL_C = enum.auto()


class _Rule(NamedTuple):
    """One row of the transition table: the states in which an event can happen, and its effect."""

    phases: Container[Phase] = tuple(Phase)
    places: Container[Place] = tuple(Place)
    owners: Container[Owner] = tuple(Owner)
    changes: Mapping[Any, Any] = {}
    """Maps each phase, place and owner that the event changes to its new value."""


def _to(value: Phase | Place | Owner) -> dict[Any, Any]:
    """Returns the `changes` of a rule that sets `value`, whatever the previous member of its enumeration was."""
    return dict.fromkeys(type(value), value)


_IN_RUN = Phase.SOUND, Phase.UPDATING
_OUTSIDE = (Phase.OUTSIDE,)
_RULES: dict[Event, tuple[_Rule, ...]] = {
    # A program can join again after a step that has failed.
    Event.JOIN: (_Rule(changes=_to(Phase.UPDATING)),),
    # A hook or a signal handler can leave the run at any line. So an event that begins in the run can arrive outside it.
    Event.UPDATE: (_Rule(changes={Phase.SOUND: Phase.UPDATING}),),
    Event.SETTLE: (_Rule(changes={Phase.UPDATING: Phase.SOUND}),),
    Event.STOP: (_Rule(_IN_RUN, changes=_to(Phase.OUTSIDE)),),
    Event.OWE: (_Rule(changes=_to(Place.ENDED) | _to(Owner.BATCHES)),),
    Event.ENTER: (_Rule(changes=_to(Place.BATCHES)),),
    Event.NEXT_EPOCH: (_Rule(changes=_to(Place.BATCHES)),),
    Event.BODY: (
        _Rule(places=[Place.ENDED], owners=[Owner.BATCHES], changes=_to(Place.REPEATING) | _to(Owner.EPOCHS)),
        _Rule(changes={Place.RUN_THROUGH: Place.BATCHES} | _to(Owner.EPOCHS)),
    ),
    Event.EPOCH_ENDS: (_Rule(owners=[Owner.EPOCHS], changes={Place.BATCHES: Place.ENDED}), _Rule()),
    Event.LATE_STEP: (_Rule([Phase.UPDATING, Phase.OUTSIDE], [Place.TAIL], changes=_to(Place.LATE)),),
    Event.RUN_THROUGH: (_Rule(places=[Place.BATCHES], owners=[Owner.BATCHES], changes=_to(Place.RUN_THROUGH)),),
    Event.LAST_BODY_RETURNS: (
        _Rule(_OUTSIDE, owners=[Owner.EPOCHS], changes={Place.REPEATING: Place.CUT, Place.REPEATED: Place.TAIL}),
        _Rule(_OUTSIDE),
    ),
    Event.BEFORE_BATCHES: (_Rule(),),
    Event.AFTER_BATCHES: (_Rule(),),
    # Generators report BREAK, RETURN and LEAVE_EPOCHS when they end. These are allowed in every state, because the program or
    # Python's garbage collector can end a generator at any time.
    Event.BREAK: (_Rule(owners=[Owner.EPOCHS], changes={Place.ENDED: Place.CUT}), _Rule()),
    Event.RETURN: (
        _Rule(owners=[Owner.EPOCHS], changes={Place.ENDED: Place.TAIL, Place.CUT: Place.TAIL, Place.REPEATING: Place.REPEATED}),
        _Rule(),
    ),
    Event.LEAVE_EPOCHS: (_Rule(changes=_to(Owner.BATCHES)),),
}
"""The transition table. The first rule of an event that fits the state applies. If no rule fits, the event is an error."""


class Life(NamedTuple):
    """The immutable state of a training loop. `after` returns the state that follows an event."""

    phase: Phase = Phase.OUTSIDE
    place: Place = Place.BATCHES
    owner: Owner = Owner.BATCHES
    stop_cause: StopCause | None = None
    """Why the framework ends its loop early. None means that an early end is treated like a `break` in a hand-written loop."""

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
        """Returns whether the code that follows this epoch's batches, such as a validation, has yet to affect the program's
        state."""
        return self.awaits_validation or (self.in_body and self.place is Place.BATCHES)

    @property
    def owes_epoch(self) -> bool:
        """Returns whether the next loop over `epochs` must first repeat the body of a completed epoch, to validate it."""
        return self.place is Place.ENDED and not self.in_body

    @property
    def awaits_validation(self) -> bool:
        return self.place in (Place.ENDED, Place.REPEATING)

    @property
    def is_past_batches(self) -> bool:
        """Returns whether the program is past the epoch's batches, where it can have changed its state for a validation."""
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
        """Returns why the current state must not be saved in a checkpoint, or "" if it can be saved.

        The code after an epoch's batches counts as done if repeating it would end the program again, or if its repetition has
        just failed."""
        is_done = departure is Departure.PLANNED or (departure is Departure.FAILURE and self.repeats)
        if self.awaits_validation or self.place is Place.CUT or (self.is_past_batches and not is_done):
            return "before the body of its epoch has returned"
        return "" if self.phase is Phase.SOUND else "within a step"
