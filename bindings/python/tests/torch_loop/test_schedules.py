"""A newcomer has the rates that its own program would have at the run's step."""

import collections
import json

import numpy
import pytest
import torch
from hypothesis import given, settings
from hypothesis import strategies as st
from pccl.torch._model._encoding import decode, encode, unsent
from pccl.torch._model._schedules._schedule import advance, steps_by_itself
from pccl.torch._model._schedules._schedule_part import Schedules
from torch.optim import lr_scheduler as lr

pytestmark = pytest.mark.filterwarnings("ignore:.*lr_scheduler.step")


class HandsOver(lr.LRScheduler):
    """Stops counting after its warm-up."""

    def __init__(self, optimizer, length):
        self.then = lr.CosineAnnealingLR(optimizer, length)
        super().__init__(optimizer)

    def get_lr(self):
        return [rate * (self.last_epoch + 1) / 4 for rate in self.base_lrs]

    def step(self):
        super().step() if self.last_epoch < 3 else self.then.step()


class Counts:
    def __init__(self, optimizer, length):
        self.optimizer, self.length, self.lr, self.made = optimizer, length, optimizer.param_groups[0]["lr"], 0
        optimizer.param_groups[0]["lr"] = 0.0

    def step(self):
        self.made += 1
        self.optimizer.param_groups[0]["lr"] = self.lr * (1 - self.made / self.length)

    def state_dict(self):
        return dict(vars(self))

    def load_state_dict(self, state):
        vars(self).update(state)


KINDS = {
    "cosine": lr.CosineAnnealingLR,
    "restarts": lambda optimizer, length: lr.CosineAnnealingWarmRestarts(optimizer, length // 20, 2),
    "function": lambda optimizer, length: lr.LambdaLR(optimizer, lambda step: 1 - step / length),
    "milestones": lambda optimizer, length: lr.MultiStepLR(optimizer, [length // 10, length // 2]),
    "cycle": lambda optimizer, length: lr.OneCycleLR(optimizer, optimizer.param_groups[0]["lr"], length),
    "sequence": lambda one, length: lr.SequentialLR(one, [lr.LinearLR(one), lr.CosineAnnealingLR(one, length)], [5]),
    "plateau": lambda optimizer, _: lr.ReduceLROnPlateau(optimizer, factor=0.5, patience=3),
    "nested": HandsOver,
    "own": Counts,
}


class Program:
    def __init__(self, kind, every=1, rate=1.0, length=100):
        optimizer = torch.optim.SGD([torch.nn.Parameter(torch.zeros(1))], lr=rate, momentum=0.9)
        self.group, self.scheduler, self.every = optimizer.param_groups[0], KINDS[kind](optimizer, length), every
        self.part = Schedules([optimizer], lambda: [self.scheduler], length)

    def train(self, first, last):
        seen = []
        for step in range(first + 1, last + 1):
            seen += [float(self.group["lr"]), self.group["momentum"]]
            if step % self.every == 0:
                self.scheduler.step(*[1.0] * hasattr(self.scheduler, "patience"))
        return seen

    def join(self, member, step):
        if not self.part.load(json.loads(json.dumps(member.part.save())), step):
            advance(self.scheduler, step)


@pytest.mark.parametrize("own", [{}, {"rate": 0.125}, {"length": 80}], ids=str)
@pytest.mark.parametrize("every", [1, 4])
@pytest.mark.parametrize("kind", KINDS)
def test_newcomer_has_the_progress_of_the_run_and_its_own_settings(kind, every, own):
    member, newcomer, later = Program(kind, every), Program(kind, every, **own), Program(kind, every)
    member.train(0, 30)
    newcomer.join(member, 30)
    assert newcomer.train(30, 50) == pytest.approx(Program(kind, every, **own).train(0, 50)[60:])
    later.join(newcomer, 50)
    assert later.train(50, 70) == pytest.approx(member.train(30, 70)[40:])


def test_own_rate_stays_above_the_least_one():
    member, newcomer = Program("plateau"), Program("plateau", rate=0.5)
    member.scheduler.min_lrs = newcomer.scheduler.min_lrs = [0.25]
    member.train(0, 30)
    newcomer.join(member, 30)
    assert newcomer.group["lr"] == 0.25


def test_tensor_of_a_rate_keeps_its_address():
    member, newcomer = (Program("cosine", rate=torch.tensor(1.0)) for _ in range(2))
    member.train(0, 50)
    rate = newcomer.group["lr"]
    newcomer.join(member, 50)
    assert newcomer.group["lr"] is rate and rate == member.group["lr"] < 0.6


def test_value_that_cannot_travel_is_named():
    member, newcomer = Program("plateau"), Program("plateau")
    member.scheduler.window = collections.deque()
    with pytest.warns(UserWarning, match=r"window \(collections.deque\)"):
        newcomer.join(member, 5)


LEAVES = st.none() | st.booleans() | st.integers() | st.floats(allow_nan=False) | st.text(max_size=5) | st.binary(max_size=5)
KEYS = st.sampled_from(["kind", "items", 1, 2.5, (1, "a"), None])


@settings(derandomize=True, database=None, deadline=None)
@given(st.recursive(LEAVES, lambda one: st.lists(one) | st.tuples(one, one) | st.dictionaries(KEYS, one), max_leaves=10))
def test_values_survive_the_encoding(value):
    tree = json.loads(json.dumps(encode(value)))
    assert decode(tree) == value and not list(unsent(tree, ""))


def test_arrays_keep_their_types():
    values = [torch.tensor(1 / 3, dtype=torch.bfloat16), torch.arange(6).reshape(2, 3).t(), numpy.ones(2, numpy.int16)]
    torch.testing.assert_close(decode(json.loads(json.dumps(encode(values)))), values, rtol=0, atol=0)


def test_scheduler_can_name_a_type_that_is_not_imported():
    exec("class Own:\n    def step(self, metric: Missing = None): ...", scope := {})
    assert steps_by_itself(scope["Own"]())
