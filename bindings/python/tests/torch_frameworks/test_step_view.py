"""The `global_step` of code that cannot be replayed, at a peer that skips steps."""

import copy
import itertools
import json
import pickle
import random

import pytest
import torch
from pccl.torch._frameworks._step_view import StepViews

LENGTH = 1000


def views(seed, batches=1):
    """The steps of a peer whose run moves by 0 to 6 steps in each of its own."""
    dice, maker, step, seen = random.Random(seed), StepViews(), 0, []
    while step < LENGTH + 10:
        for batch in range(batches):
            seen.append(maker.view(step))
            maker.count(int(batch == batches - 1))
        step += dice.randrange(7)
    return seen


@pytest.mark.parametrize("seed", range(5))
def test_switch_happens_once(seed):
    seen = views(seed)
    for number in range(LENGTH):
        assert sum(step == number for step in seen) == sum(not number != step for step in seen) == 1  # noqa: SIM202
    assert sum(step + 1 in [100, 200] for step in seen) == 2
    assert sum(step == 100 for step in views(seed, batches=3)) == 3


@pytest.mark.parametrize("seed", range(5))
def test_interval_misses_no_multiple(seed):
    seen = views(seed)
    last = int(seen[-1])
    assert sum(step % 10 == 0 for step in seen) == sum(not step % 10 for step in seen) == last // 10 + 1
    assert sum(step % 100 == 99 for step in seen) == sum((step + 1) % 100 == 0 for step in seen) == (last + 1) // 100


@pytest.mark.parametrize("divisor", [2, 5])
def test_branches_keep_their_turns(divisor):
    assert [step % divisor for step in views(0)[:100]] == list(itertools.islice(itertools.cycle(range(divisor)), 100))


def test_value_is_the_step_of_the_run():
    maker = StepViews()
    assert type(maker.view(40)) is int
    maker.count(1)
    step = maker.view(50)
    assert (min(1.0, step / 100), f"{step}", json.dumps(step), step > 49, 0.5 + step) == (0.5, "50", "50", True, 50.5)
    assert (torch.ones(()) + step).item() == 51 and [*range(20)][step % 20] == 10
    assert type(copy.deepcopy(step)) is type(pickle.loads(pickle.dumps(step))) is int
    maker.count(1)
    assert maker.view(52) != step and maker.view(52) == maker.view(52)
    assert type(maker.view(20)) is int, "the run has gone back"


@pytest.mark.parametrize("seed", range(5))
def test_event_that_the_program_plans_from_a_step_happens(seed):
    due, events = 20, []
    for step in views(seed):
        if due == step:
            events.append(int(step))
            due = step + 20
    assert events[-1] > LENGTH - 26 and all(20 <= later - earlier <= 25 for earlier, later in itertools.pairwise(events))
