"""A machine gets the batches that the script's own loader would make: alone, and with a late machine that is killed."""

import collections
import contextlib
import itertools
import statistics
import threading
import time

import pytest
import torch
from pccl.torch import Participant
from pipelines import BATCH, PIPELINES, ROWS
from world import all_at_once, await_newcomer

PASSES = 2


class Script:
    """`passes` has the batches of each epoch, and `validations` its number, its steps so far and its rate."""

    def __init__(self, pipeline, folder):
        self.pipeline = pipeline
        self.loader = pipeline.loader(folder)
        self.model = torch.nn.Linear(1, 1)
        self.optimizer = torch.optim.SGD(self.model.parameters(), 0.01)
        self.scheduler = torch.optim.lr_scheduler.StepLR(self.optimizer, 1, 0.5)
        self.passes = collections.defaultdict(list)
        self.validations = []

    def loop(self, epochs, batches, step, steps):
        for epoch in epochs:
            if self.pipeline.sets_epoch:
                self.loader.dataset.set_epoch(epoch)
            for batch in batches():
                self.passes[epoch].append(batch["labels"].tolist())
                self.model(torch.ones(1)).sum().backward()
                self.optimizer.step()
                self.optimizer.zero_grad()
                step()
            self.validations.append((epoch, steps(), self.scheduler.get_last_lr()[0]))
            self.scheduler.step()
        return self

    def steps(self):
        return sum(map(len, self.passes.values()))

    def alone(self):
        return self.loop(range(PASSES), lambda: self.loader, lambda: None, self.steps)

    def in_run(self, master, after=lambda: None):
        parts = {"optimizer": self.optimizer, "scheduler": self.scheduler, "loader": self.loader}
        with Participant(self.model, epochs=PASSES, master=master, **parts) as peer:
            self.is_lent = bool(peer._loop_parts.shared.stream.layout.parts)
            self.loop(peer.epochs(), peer.batches, lambda: (peer.step(), after()), lambda: peer.steps)
            assert peer.done
        return self


def samples_in(batches):
    return collections.Counter(itertools.chain(*batches))


def mixing_of(batches):
    """The mean number of tenths of the data in a batch, as if each were a class."""
    return statistics.mean(len({10 * number // ROWS for number in batch}) for batch in batches)


def check_batches(pipeline, alone, batches, machines):
    """`alone` has the batches of the same pass without PCCL. Each worker of a machine can have a short last batch."""
    assert max(map(len, batches)) == BATCH
    assert sum(len(batch) < BATCH for batch in batches) <= machines * max(1, pipeline.loading.get("num_workers", 0))
    assert all(len(set(group)) == 1 for batch in batches for group in itertools.batched(batch, pipeline.group, strict=False))
    assert mixing_of(batches) >= 0.6 * mixing_of(alone)


@pytest.mark.parametrize("name", PIPELINES)
def test_one_machine(master, tmp_path, name):
    pipeline = PIPELINES[name]
    alone = Script(pipeline, tmp_path).alone()
    script = Script(pipeline, tmp_path).in_run(master)
    assert script.is_lent == pipeline.is_lent
    assert script.validations == alone.validations or "num_workers" in pipeline.loading and pipeline.is_lent
    assert [(epoch, rate) for epoch, _, rate in script.validations] == [(epoch, rate) for epoch, _, rate in alone.validations]
    assert script.passes == alone.passes or not pipeline.is_exact
    for epoch in range(PASSES):
        assert samples_in(script.passes[epoch]) == samples_in(alone.passes[epoch])
        check_batches(pipeline, alone.passes[epoch], script.passes[epoch], machines=1)


@pytest.mark.parametrize("name", PIPELINES)
def test_late_machine_that_is_killed(master, tmp_path, name):
    pipeline = PIPELINES[name]
    alone, first, second = (Script(pipeline, tmp_path) for _ in range(3))
    alone.alone()
    has_begun = threading.Event()
    has_stepped = threading.Event()

    def admit():
        if first.steps() == 5:
            has_begun.set()
            await_newcomer(master)
        time.sleep(0.002 if has_stepped.is_set() else 0.02)

    def die_in_second_pass():
        has_stepped.set()
        time.sleep(0.002)
        if len(second.passes.get(1, ())) == 15:
            raise InterruptedError

    def follow():
        assert has_begun.wait(60)
        with contextlib.suppress(InterruptedError):
            second.in_run(master, die_in_second_pass)

    all_at_once(lambda: first.in_run(master, admit), follow)
    assert second.steps() > 0
    assert [(epoch, rate) for epoch, _, rate in first.validations] == [(epoch, rate) for epoch, _, rate in alone.validations]
    assert first.validations == alone.validations or pipeline.is_lent
    assert all(one in first.validations for one in second.validations)
    for epoch in range(PASSES):
        batches = first.passes[epoch] + second.passes[epoch]
        expected = samples_in(alone.passes[epoch])
        # Only the steps of the killed machine that no average contains are made again.
        repeatable = samples_in(second.passes[epoch]) if epoch == 1 else collections.Counter()
        assert expected <= samples_in(batches) <= expected + repeatable
        check_batches(pipeline, alone.passes[epoch], batches, machines=2 + epoch)
