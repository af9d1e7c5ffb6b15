"""The pure state machine of a loop."""

import pytest
from pccl.torch._loop._life import Departure, Event, Life, Owner, Phase, Place
from pccl.torch._loop._restore import epoch_after_return
from pccl.torch._trainer._record import StopCause

IN_BODY = "JOIN ENTER SETTLE BODY"
OPEN, WITHIN = "before the body of its epoch has returned", "within a step"


def after(events):
    life = Life()
    for name in events.split():
        life = life.after(Event[name])
    return life


@pytest.mark.parametrize(
    ("events", "is_open", "planned", "failure"),
    [
        ("JOIN ENTER SETTLE", False, "", ""),
        (IN_BODY, True, "", ""),
        (f"{IN_BODY} UPDATE LEAVE_EPOCHS", False, WITHIN, WITHIN),
        (f"{IN_BODY} EPOCH_ENDS", True, OPEN, OPEN),
        (f"{IN_BODY} EPOCH_ENDS BREAK LEAVE_EPOCHS", False, OPEN, OPEN),
        (f"{IN_BODY} EPOCH_ENDS RETURN UPDATE LATE_STEP SETTLE LEAVE_EPOCHS", False, "", OPEN),
        (f"{IN_BODY} EPOCH_ENDS RETURN NEXT_EPOCH", True, "", ""),
        ("JOIN OWE SETTLE BODY", True, OPEN, OPEN),
        ("JOIN OWE SETTLE BODY RETURN LEAVE_EPOCHS", False, "", ""),
    ],
)
def test_place_decides_what_a_checkpoint_has(events, is_open, planned, failure):
    life = after(events)
    assert (life.is_open, life.why_unsound(Departure.PLANNED), life.why_unsound(Departure.FAILURE)) == (is_open, planned, failure)


@pytest.mark.parametrize(
    "events",
    [
        *("STOP", f"{IN_BODY} LATE_STEP", f"{IN_BODY} RUN_THROUGH", f"{IN_BODY} LAST_BODY_RETURNS"),
        *("JOIN OWE BODY RETURN LATE_STEP", f"{IN_BODY} EPOCH_ENDS RETURN LATE_STEP"),
    ],
)
def test_impossible_event_is_refused(events):
    with pytest.raises(AssertionError, match="cannot happen"):
        after(events)


@pytest.mark.parametrize("event", ["JOIN", "BODY", "NEXT_EPOCH", "EPOCH_ENDS", "BEFORE_BATCHES", "RUN_THROUGH"])
def test_event_can_follow_a_failed_step_or_a_handler_that_leaves(event):
    assert after(f"JOIN SETTLE UPDATE {event}").in_run
    assert after(f"JOIN SETTLE STOP {event}").in_run == (event == "JOIN")


def test_each_state_is_reached_and_can_leave_its_loop():
    reached, todo = set(), [Life()]
    while todo:
        if (life := todo.pop()) not in reached:
            reached.add(life)
            for event in Event:
                try:
                    todo.append(life.after(event))
                except AssertionError:
                    assert event in (Event.STOP, Event.LATE_STEP, Event.RUN_THROUGH, Event.LAST_BODY_RETURNS)
    assert len(reached) == len(Phase) * (len(Place) * len(Owner) - 1), "only a loop without a body runs through all epochs"
    for life in reached:
        left = life.after(Event.LEAVE_EPOCHS)
        assert not left.in_body and left.after(Event.BODY).in_body and left.repeats == life.repeats
        assert life.after(StopCause.SIGNAL).after(None) == life


def test_returning_peer_validates_only_a_model_that_it_has():
    between_and_validating = [(False, False), (False, True), (True, False), (True, True)]
    assert [epoch_after_return(5, between, False, validates) for between, validates in between_and_validating] == [5, 5, 5, 4]
    assert epoch_after_return(5, False, True, False) == 4
