"""Every source of a peer's state restores every part, and an epoch is done when its body has returned."""

import contextlib
import copy
import io
import random
import signal
import sys
import time

import numpy as np
import pccl
import pytest
import torch
import torch.distributed.checkpoint as dcp
from pccl.torch import AutoDiLoCo, Participant
from pccl.torch._loop._restore import plan_restore
from pccl.torch._trainer._record import Position
from saving import pace
from torch import nn
from torch.optim import lr_scheduler
from torch.utils import data
from world import all_at_once, until

LENGTHS = {
    "steps": lambda: {"total_steps": 600},
    "steps with a loader": lambda: {"total_steps": 600, "loader": data.DataLoader(range(50), shuffle=True)},
    "epochs": lambda: {"epochs": 2, "loader": data.DataLoader(range(300), shuffle=True)},
    "shared steps": lambda: {"epochs": 1, "loader": range(600)},
}
SHORT = {"short epochs": lambda: {"epochs": 3, "loader": data.DataLoader(range(4))}}
OF_RUN = ("teacher", "rate", "module", "table", "variables")


def listed(module):
    return [one.tolist() for one in module.state_dict().values()]


class Script:
    """Its parts change in the first five steps only."""

    def __init__(self, master, length, **settings):
        self.model = nn.ModuleList([nn.Linear(2, 2), nn.Linear(2, 2).requires_grad_(False)])
        self.optimizer = torch.optim.Adam(self.model[0].parameters(), 0.1)
        self.scheduler = lr_scheduler.MultiStepLR(self.optimizer, [3])
        self.module, self.table, self.site = nn.BatchNorm1d(3), {"rows": torch.zeros(300_000)}, {"visits": 0}
        self.variables, self.has_batches = {"best": float("inf"), "history": torch.zeros(0)}, length != "steps"
        parts = {"optimizer": self.optimizer, "scheduler": self.scheduler} | (LENGTHS | SHORT)[length]()
        self.peer = Participant(AutoDiLoCo, self.model, master=master, **parts, **settings)
        self.peer.share(module=self.module, table=self.table, variables=self.variables)
        self.peer.register(site=self.site)

    def train(self, ends):
        for _ in self.peer.batches() if self.has_batches else range(600):
            if self.peer.steps < 5:
                self.model[0](torch.randn(2)).sum().backward()
                self.model[1].weight.data += random.random() + np.random.rand()
                self.module(torch.randn(4, 3))
                self.table["rows"] = self.table["rows"] + torch.rand(())
                self.variables.update(best=random.random(), history=torch.rand(self.peer.steps + 1))
                self.site["visits"] += 1
            self.optimizer.step()
            self.optimizer.zero_grad()
            self.scheduler.step()
            time.sleep(0.02)
            self.peer.step()
            if ends():
                return self.peer.synchronize()

    def parts(self):
        return {
            "teacher": listed(self.model[1]),
            "rate": round(self.optimizer.param_groups[0]["lr"], 9),
            "module": listed(self.module),
            "table": self.table["rows"].unique().tolist(),
            "variables": (self.variables["best"], self.variables["history"].tolist()),
            "model": listed(self.model[0]),
            "optimizer": [one["exp_avg"].tolist() for one in self.optimizer.state.values()],
            "site": dict(self.site),
            "step": self.peer.steps,
            "random": (torch.get_rng_state().tolist(), random.getstate(), np.random.get_state()[1].tolist()),
        }


def resumed(master, length, folder, source):
    directory = folder if source == "directory" else None
    first = Script(master, length, checkpoint_dir=directory)
    with contextlib.suppress(KeyboardInterrupt), first.peer:
        first.train(lambda: first.peer.steps == 8)
        before, file = first.parts(), io.BytesIO()
        torch.save({name: getattr(first, name).state_dict() for name in ("model", "optimizer", "scheduler", "peer")}, file)
        if source == "dcp":
            dcp.save({"peer": first.peer}, checkpoint_id=folder)
        raise KeyboardInterrupt
    random.seed(), np.random.seed()
    second = Script(master, length, checkpoint_dir=directory)
    for name, state in ({} if directory else torch.load(io.BytesIO(file.getvalue()), weights_only=True)).items():
        if (name, source) == ("peer", "dcp"):
            dcp.load({"peer": second.peer}, checkpoint_id=folder)
        else:
            getattr(second, name).load_state_dict(state)
    with second.peer:
        return before, second.parts()


def joined(master, length, folder, source):
    """A peer that has begun another run returns when the further checkpoint comes."""
    before, _ = resumed(master, length, folder, "directory")
    first, second, found = Script(master, length, checkpoint_dir=folder), Script(master, length), {}

    def with_checkpoint():
        until(lambda: source == "member" or second.peer.steps)
        with first.peer:
            first.train(lambda: found)

    def without():
        until(lambda: source == "return" or first.peer.in_run)
        with second.peer:
            if source == "return":
                second.train(lambda: second.peer.steps >= 8 or time.sleep(0.7))
            found.update(second.parts())

    with pytest.warns(UserWarning, match=r"only copy .* peer.share\(site="):
        all_at_once(with_checkpoint, without)
    assert source == "return" or found["site"] == {"visits": 0}
    return ({name: parts[name] for name in OF_RUN} for parts in (before, found))


@pytest.mark.parametrize("length", LENGTHS)
@pytest.mark.parametrize("source", ["directory", "state_dict", "dcp", "member", "return"])
def test_every_source_restores_every_part(master, tmp_path, source, length):
    before, after = (joined if source in ("member", "return") else resumed)(master, length, tmp_path, source)
    assert [name for name in before if before[name] != after[name]] == []


@pytest.mark.parametrize(
    ("own", "run", "member", "plan"),
    [
        ((0, 0, False), (0, 0), None, ("own", "member", "begin", False, 0)),
        ((0, 0, False), (10, 1), (0, False), ("member", "member", "begin", True, 1)),
        ((0, 0, False), (10, 1), (0, True), ("member", "member", "begin", True, 0)),
        ((10, 0, True), (10, 1), (1, False), ("own", "own", "continue", False, 0)),
        ((10, 0, False), (10, 1), None, ("own", "own", "continue", False, 1)),
        ((10, 0, True), (15, 1), (1, True), ("member", "member", "begin", False, 1)),
    ],
)
def test_plan_follows_its_table(own, run, member, plan):
    def at(count, *rest):
        return Position(count, count, count, *rest)

    assert plan_restore(at(*own), {"stream": 10} if own[0] else {}, at(*run), member and at(run[0], *member), run[0]) == plan


def interrupt(*_):
    raise KeyboardInterrupt


class Done(Exception):
    pass


def fail(kind):
    raise kind


def preempt(_):
    def handle(*_):
        signal.signal(signal.SIGUSR1, before)
        sys.exit()

    before = signal.signal(signal.SIGUSR1, handle)
    signal.raise_signal(signal.SIGUSR1)


def validating(folder, stops_in=None, accumulates=1, stop=interrupt, after=lambda peer: None):
    """It swaps its average into the model for each validation. Returns what each of them has seen."""
    torch.manual_seed(0)
    model, seen, sampler = nn.Sequential(nn.Linear(1, 2), nn.BatchNorm1d(2)), {}, data.SubsetRandomSampler(range(24))
    optimizers, average, kept = (
        [torch.optim.SGD(one.parameters(), 0.1, 0.5) for one in model],
        copy.deepcopy(model),
        {"epochs": 0},
    )
    steps = lr_scheduler.OneCycleLR(optimizers[0], 0.1, 18 // accumulates, cycle_momentum=False)
    epochs = lr_scheduler.ExponentialLR(optimizers[1], 0.5)
    parts = {"optimizer": optimizers, "scheduler": [steps, epochs], "loader": data.DataLoader(range(72), 4, sampler=sampler)}
    with contextlib.suppress(KeyboardInterrupt, SystemExit, Done, OSError), pccl.MasterNode("127.0.0.1:0") as node:
        node.run()
        peer = Participant(model, epochs=3, master=f"127.0.0.1:{node.port}", checkpoint_dir=folder, **parts)
        peer.share(average=average, kept=kept)
        with peer:
            for epoch in peer.epochs():
                sampler.indices, count = range(24 * epoch, 24 * epoch + 24), 0
                for count, batch in enumerate(peer.batches(), 1):
                    assert set(batch.tolist()) <= set(sampler.indices)
                    (model(batch[:, None].sin()) - batch[:, None].cos()).square().mean().backward()
                    if count % accumulates == 0:
                        for optimizer in optimizers:
                            optimizer.step()
                            optimizer.zero_grad()
                        steps.step()
                        average[0].weight.data.lerp_(model[0].weight.data, 0.1)
                        peer.step()
                    if stops_in == (epoch, count):
                        stop(peer)
                epochs.step()
                kept["epochs"] += count // count
                values = torch.cat([one.flatten() for module in (model, average) for one in module.state_dict().values()])
                seen[epoch] = [*values.tolist(), *(one.param_groups[0]["lr"] for one in optimizers), kept["epochs"], peer.steps]
                trained = copy.deepcopy(model.state_dict())
                model.load_state_dict(average.state_dict())
                if stops_in == epoch:
                    stop(peer)
                model.load_state_dict(trained)
                after(peer)
    return seen


@pytest.mark.parametrize(("epoch", "accumulates"), [(0, 1), (1, 2), (2, 1)])
def test_interrupted_validation_is_repeated(tmp_path, epoch, accumulates, monkeypatch):
    pace(monkeypatch, cheap_s=60.0)  # after a slow copy, an earlier one stands in
    unbroken = validating(None, None, accumulates)
    for _ in range(2):
        validating(tmp_path, epoch, accumulates)
    assert validating(tmp_path, None, accumulates) == {one: pytest.approx(unbroken[one], abs=1e-5) for one in range(epoch, 3)}
    assert validating(tmp_path, None, accumulates) == {}


@pytest.mark.parametrize(
    ("end", "epochs"),
    [
        (lambda _: sys.exit(), [0, 1, 2]),
        (lambda _: fail(Done), [0, 1, 2]),
        (Participant.leave, [0, 1, 2]),
        (lambda _: fail(OSError), [0, 0, 1, 1, 2]),
        (lambda _: sys.exit("failed"), [0, 0, 1]),
        (preempt, [0, 0, 1, 1, 2]),
    ],
    ids=["exit", "own exception", "leave", "failure", "exit with an error", "signal"],
)
def test_program_that_ends_after_each_validation_advances(tmp_path, end, epochs, monkeypatch):
    pace(monkeypatch, cheap_s=60.0)
    unbroken, jobs = validating(None), [validating(tmp_path, after=end) for _ in epochs]
    kept = slice(None, -2 if end is preempt else None)  # the count of the validations lacks the interrupted ones
    assert [list(job) for job in jobs] == [[epoch] for epoch in epochs]
    assert [job[one][kept] for job in jobs for one in job] == [pytest.approx(unbroken[one][kept], abs=1e-5) for one in epochs]


@pytest.mark.parametrize("place", [0, (0, 6)], ids=["with swapped weights", "after the last step"])
def test_exit_before_the_end_of_a_validation_repeats_it_once(tmp_path, place, monkeypatch):
    pace(monkeypatch, cheap_s=60.0)
    for stops_in in (place, place and (0, 1)):
        validating(tmp_path, stops_in, stop=lambda _: sys.exit())
    unbroken, resumed = validating(None), validating(tmp_path)
    assert {one: resumed[one][:-2] for one in resumed} == {one: pytest.approx(unbroken[one][:-2], abs=1e-5) for one in (1, 2)}


def test_repetition_counts_if_the_program_ends_before_the_next_step(master, tmp_path):
    def job(is_whole):
        script, epochs = Script(master, "short epochs", checkpoint_dir=tmp_path), []
        with contextlib.suppress(KeyboardInterrupt, SystemExit), script.peer:
            for epoch in script.peer.epochs():
                if epochs:
                    sys.exit()
                epochs.append(epoch)
                script.train(lambda: False)
                if not is_whole:
                    raise KeyboardInterrupt
        return epochs

    assert [job(False), job(True), job(True)] == [[0], [0], [1]]


def test_state_of_a_repetition_asks_for_no_further_one(master):
    def job(state):
        peer = Script(master, "short epochs").peer
        if state:
            peer.load_state_dict(state)
        with peer:
            for epoch in peer.epochs():
                for _ in peer.batches():
                    peer.step()
                    state = peer.state_dict()
                return epoch, state

    first, state = job(None)
    second, state = job(state)
    assert [first, second, job(state)[0]] == [0, 0, 1]


@pytest.mark.parametrize("length", LENGTHS)
def test_peer_with_its_own_data_keeps_its_random_numbers_until_a_batch(master, tmp_path, length):
    def job(steps):
        script = Script(master, length, checkpoint_dir=tmp_path, vary_data=False)
        torch.manual_seed(0), random.seed(0), np.random.seed(0)
        with contextlib.suppress(KeyboardInterrupt), script.peer:
            at_top, first = (torch.rand(()).item(), random.random(), np.random.rand()), script.peer.steps
            script.train(lambda: script.peer.steps == steps)
            drawn = random.getstate()
            raise KeyboardInterrupt
        return first, at_top, drawn

    (_, at_top, drawn), resumed = job(6), job(7)  # the seventh step draws nothing
    assert resumed[:2] == (6, at_top) and (resumed[2] == drawn) == (length != "steps")


def test_order_is_drawn_after_the_top_of_the_loop(tmp_path):
    validating(tmp_path, (1, 2))
    assert list(validating(tmp_path)) == [1, 2]


def test_swapped_weights_within_an_epoch_are_not_saved(master, tmp_path):
    first, second = (Script(master, "steps", checkpoint_dir=tmp_path) for _ in range(2))
    with contextlib.suppress(KeyboardInterrupt), first.peer:
        first.train(lambda: first.peer.steps == 8)
        trained = listed(first.model)
        first.model[0].weight.data.zero_()
        raise KeyboardInterrupt
    with second.peer:
        assert listed(second.model) == trained


def test_clipped_weights_and_aliased_values_resume(master, tmp_path):
    def life(end):
        script, sums, history = Script(master, "steps", checkpoint_dir=tmp_path), torch.zeros(2), []
        script.peer.register(kept={"sums": sums, "nested": {"history": history}})
        with contextlib.suppress(KeyboardInterrupt), script.peer as peer:
            while peer.steps < end:
                script.optimizer.step()
                history.append(sums.add_(1)[0].item())
                peer.step()
                script.model[0].weight.data *= 0.9
            first = history[0], sums.tolist()
            history[0] = end
            raise KeyboardInterrupt
        return first

    assert [life(3), life(5)] == [(1, [3, 3]), (3, [5, 5])]


@pytest.mark.parametrize("settings", [{}, {"share_frozen": False}])
def test_teacher_is_equal_at_the_end(master, settings):
    def live(change):
        model = nn.ParameterList([torch.zeros(2), nn.Parameter(torch.zeros(1), requires_grad=False)])
        with Participant(model, total_steps=4, sync_every=100, master=master, min_peers=2, **settings) as peer:
            while not peer.done:
                model[1].data += change
                peer.step()
        return model[1].item()

    assert all_at_once(lambda: live(1), lambda: live(2)) == ([4, 8] if settings else [6, 6])


def test_scheduler_that_was_not_passed_is_named(master):
    optimizer = torch.optim.SGD((model := nn.Linear(1, 1)).parameters())
    passed, _other = lr_scheduler.ChainedScheduler([lr_scheduler.LinearLR(optimizer)]), lr_scheduler.ReduceLROnPlateau(optimizer)
    peer = Participant(model, optimizer=optimizer, scheduler=passed, master=master)
    with pytest.raises(ValueError, match=r"the scheduler ReduceLROnPlateau\. Pass"), peer:
        peer.step()


def test_shard_takes_its_part_of_a_shared_tensor(monkeypatch):
    from pccl.torch._loop import _registered

    whole, sharded = torch.arange(6.0), torch.zeros(6)
    monkeypatch.setattr(_registered, "local_part", lambda one: one[3:] if one is sharded else one)
    monkeypatch.setattr(_registered, "offset_of_shard", lambda _: [3])
    part = _registered._own_part
    assert part(whole, None, sharded).tolist() == part(whole[3:], [3], sharded).tolist() == [3, 4, 5]
    assert part(whole[:3], [0], sharded) is None and part(whole[:3], [0], whole) is None
