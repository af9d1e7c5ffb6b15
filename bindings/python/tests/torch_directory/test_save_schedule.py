"""The pure decisions about saves."""

import random

import pytest
from pccl.torch._checkpoint._save_schedule import (
    Copied,
    Costs,
    Effect,
    Ended,
    Pace,
    Requested,
    SaveSchedule,
    Stay,
    Stepped,
    TurnAnswered,
    Validates,
    plan_end,
    plan_retry,
    reserve_s,
    stops_running_save,
    writes_model_first,
)
from pccl.torch._trainer._record import Outcome

ALONE, IN_TURNS = Stepped(takes_turns=False, is_idle=True), Stepped(takes_turns=True, is_idle=True)


@pytest.mark.parametrize("seed", range(20))
def test_saves_keep_their_shares_and_come_within_an_hour(seed):
    dice = random.Random(seed)
    schedule, blocked_s, writing_s = SaveSchedule(now := 0.0), dice.uniform(0, 30), dice.uniform(0, 600)
    for number in range(20):
        ended = now
        while schedule.step(now, ALONE) is Effect.NONE:
            now += dice.uniform(1, 9)
        assert now - ended < 3610 and (not number or now - ended >= max(50 * blocked_s, 3 * writing_s))
        schedule.step(now := now + blocked_s, Copied(blocked_s, is_written=True))
        assert schedule.step(now := now + writing_s, ALONE) is Effect.NONE
        schedule.step(now, Ended(writing_s, has_failed=False))


def test_order_lasts_until_a_later_save_succeeds():
    (schedule := SaveSchedule(0)).step(1, Copied(0, True))
    schedule.step(2, Requested(by_operator=True))
    schedule.step(3, Ended(1, has_failed=False))
    for has_failed in (True, False):
        assert schedule.is_ordered and schedule.step(3 if has_failed else 100, ALONE) is Effect.SAVE
        schedule.step(4, Copied(0, True))
        schedule.step(5, Ended(1, has_failed))
    assert not schedule.is_ordered


def test_peer_saves_only_with_the_turn():
    schedule = SaveSchedule(0)
    assert [schedule.step(now, IN_TURNS) for now in (4, 5, 6)] == [Effect.NONE, Effect.ASK_TURN, Effect.NONE]
    schedule.step(7, TurnAnswered(False))
    assert schedule.step(8, Validates(True, True, writes=True)) is Effect.NONE
    assert [schedule.step(now, IN_TURNS) for now in (11, 12)] == [Effect.NONE, Effect.ASK_TURN]
    schedule.step(13, TurnAnswered(True))
    assert [schedule.step(now, IN_TURNS) for now in (13, 17)] == [Effect.SAVE_SOON, Effect.SAVE]


@pytest.mark.parametrize("writes", [False, True])
@pytest.mark.parametrize(("validation_s", "can_get_notice", "holds"), [(60, True, True), (60, False, False), (9, True, False)])
def test_dear_copy_precedes_only_a_long_validation(validation_s, can_get_notice, holds, writes):
    (schedule := SaveSchedule(0)).step(0, event := Validates(True, can_get_notice, writes))
    schedule.step(validation_s, ALONE)
    schedule.step(100, Copied(10, is_written=False))
    assert (schedule.step(110, event) is Effect.HOLD) == holds


def test_last_save_gets_the_time_that_it_needs():
    costs = Costs(copy_s=2, whole_s=40, model_s=8)
    assert [reserve_s(costs, notice_s) for notice_s in (120, 50, 30, 5)] == [65, 50, 17, 5]
    assert [writes_model_first(costs, left_s) for left_s in (60, 45)] == [False, True]
    assert not writes_model_first(Costs(2, 40, 39), 5)
    assert [stops_running_save(costs, left_s, running_s=35) for left_s in (100, 30, 8, 4)] == [False, True, False, True]


def test_only_a_needed_save_is_repeated_for_long():
    assert [plan_retry(Pace(), failures, 1, 5, False).pause_s for failures in (1, 2, 3)] == [0.5, 2.0, None]
    assert [plan_retry(Pace(), 1, 60, total_s, True) for total_s in (60, 301)] == [(2.0, True), (None, True)]


@pytest.mark.parametrize(
    ("outcome", "stay", "save", "holds"),
    [
        (("open", False), Stay(), "last", "needed"),
        (("open", True), Stay(), "last", "needed connected"),
        (("open", False), Stay(has_worked=False), "last", "needed visitor"),
        (("final", False), Stay(), "final", "needed connected"),
        (("final", False), Stay(has_worked=False), "final", "needed connected"),
        (("final", False), Stay(has_worked=False, has_whole_length=False), "final", "needed connected visitor"),
        (("final", False), Stay(is_shorter=True), "final", "connected"),
        (("behind", False), Stay(), "none", "behind"),
        (("behind", True), Stay(), "last", "connected"),
    ],
)
def test_end(outcome, stay, save, holds):
    """Both layouts end by this table."""
    end = plan_end(Outcome(*outcome), stay)
    found = {"needed": end.is_needed(False), "connected": end.stays_connected, "behind": end.is_behind}
    found["visitor"] = end.has_nothing_to_save
    assert (end.save, {name for name in found if found[name]}) == (save, set(holds.split()))
    assert end.is_harmless(False, False) != found["needed"]
    assert end.is_harmless(True, False) and end.is_harmless(False, True) and not end.is_needed(True)
