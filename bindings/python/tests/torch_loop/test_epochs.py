"""Shared epochs in a program's own loop: each sample once, one model at each end, and the schedule of one machine."""

import collections
import contextlib
import functools
import itertools
import pathlib
import random
import subprocess
import threading
import time

import pccl
import pytest
import torch
from pccl.torch import DiLoCo, Participant
from pccl.torch._checkpoint import _command
from streams import Plain
from torch import nn
from torch.optim import lr_scheduler
from torch.utils import data
from world import all_at_once, await_newcomer, torch_processes, until

SAMPLES = 203
EACH = list(range(SAMPLES))
SCHEDULES = {
    "epoch": lambda optimizer, steps: lr_scheduler.StepLR(optimizer, 1, 0.5),
    "cycle": lambda optimizer, steps: lr_scheduler.OneCycleLR(optimizer, 0.1, steps),
    "sequence": lambda optimizer, steps: lr_scheduler.SequentialLR(
        optimizer, [lr_scheduler.LinearLR(optimizer), lr_scheduler.CosineAnnealingLR(optimizer, steps - 5)], [5]
    ),
}


class Killed(Exception):
    pass


class Script:
    def __init__(self, loader=None, pause_s=0.005, schedule="epoch", accumulates=1, epochs=3, batch=4):
        self.loader = data.DataLoader(EACH, batch, shuffle=True) if loader is None else loader
        self.pause_s, self.schedule, self.accumulates, self.epochs = pause_s, schedule, accumulates, epochs
        self.model = nn.Sequential(nn.Linear(4, 8), nn.BatchNorm1d(8))
        self.optimizer, self.scheduler = self.optimize()
        self.read, self.rates, self.models = collections.defaultdict(list), [], {}

    def optimize(self):
        optimizer = torch.optim.SGD(self.model.parameters(), 0.1)
        return optimizer, SCHEDULES[self.schedule](optimizer, self.epochs * (len(self.loader) // self.accumulates))

    def train(self, master, each=lambda peer: None, **settings):
        parts = {"optimizer": self.optimizer, "scheduler": self.scheduler, "loader": self.loader, "epochs": self.epochs}
        with contextlib.suppress(Killed), Participant(self.model, master=master, **parts, **settings) as self.peer:
            for epoch in self.peer.epochs():
                for number, batch in enumerate(self.peer.batches(), 1):
                    time.sleep(self.pause_s)
                    self.read[epoch].append(batch.tolist())
                    (self.model(torch.randn(8, 4)) - torch.randn(8, 8)).square().mean().backward()
                    if number % self.accumulates == 0:
                        self.step(epoch)
                        each(self.peer)
                if self.schedule == "epoch":
                    self.scheduler.step()
                self.models[epoch] = [one.tolist() for one in self.model.state_dict().values()]
        return self

    def step(self, epoch):
        self.rates.append((epoch if self.schedule == "epoch" else self.peer.steps, self.optimizer.param_groups[0]["lr"]))
        self.optimizer.step()
        self.optimizer.zero_grad()
        if self.schedule != "epoch":
            self.scheduler.step()
        self.peer.step()

    def check_rates(self):
        (optimizer, scheduler), alone = self.optimize(), []
        for _ in range(self.rates[-1][0] + 1):
            alone.append(optimizer.param_groups[0]["lr"])
            optimizer.step()
            scheduler.step()
        assert [rate for _, rate in self.rates] == pytest.approx([alone[step] for step, _ in self.rates])


def together(master, *scripts):
    return all_at_once(*(functools.partial(one.train, master, min_peers=len(scripts)) for one in scripts))


def samples(scripts, epoch):
    return sorted(sample for one in scripts for batch in one.read[epoch] for sample in batch)


def kill_at(step):
    def each(peer):
        if peer.steps >= step:
            raise Killed

    return each


@pytest.mark.parametrize("schedule", SCHEDULES)
def test_unequal_peers_read_each_sample_once(master, schedule):
    script = functools.partial(Script, schedule=schedule)
    scripts = together(master, script(), script(pause_s=0.03), script(batch=7), script(batch=2, accumulates=3))
    assert [samples(scripts, epoch) for epoch in range(3)] == [EACH] * 3
    for one in scripts:
        assert one.models == scripts[0].models and list(one.models) == [0, 1, 2]
        assert one.peer.steps == one.peer.total_steps and one.peer.status.epoch == 3
        one.check_rates()


@pytest.mark.parametrize("accumulates", [1, 4])
def test_lone_peer_makes_the_steps_of_one_machine(master, accumulates):
    script = Script(pause_s=0, schedule="cycle", accumulates=accumulates).train(master)
    assert [step for step, _ in script.rates] == list(range(3 * (51 // accumulates)))
    assert script.read[0] != script.read[1] and samples([script], 1) == EACH
    script.check_rates()


class Buckets:
    """It shuffles its own list with the process's numbers, and its length is only an estimate."""

    def __init__(self):
        self.batches = [EACH[first::29] for first in range(29)]

    def __iter__(self):
        random.shuffle(self.batches)
        return iter(self.batches)

    def __len__(self):
        return 25


LOADERS = {
    "workers": lambda: data.DataLoader(EACH, 4, shuffle=True, num_workers=2, multiprocessing_context=torch_processes()),
    "persistent": lambda: data.DataLoader(
        EACH, 4, num_workers=1, persistent_workers=True, prefetch_factor=8, multiprocessing_context=torch_processes()
    ),
    "drop_last": lambda: data.DataLoader(EACH, 4, shuffle=True, drop_last=True),
    "weighted": lambda: data.DataLoader(
        range(300), 4, sampler=data.WeightedRandomSampler([1] * SAMPLES + [0] * 97, SAMPLES, False)
    ),
    "buckets": lambda: data.DataLoader(EACH, batch_sampler=Buckets()),
}


@pytest.mark.parametrize("kind", LOADERS)
def test_loaders_keep_their_meaning(master, kind):
    scripts = together(master, Script(LOADERS[kind](), epochs=2), Script(LOADERS[kind](), 0.03, epochs=2))
    for epoch in range(2):
        read, batches = samples(scripts, epoch), scripts[0].read[epoch] + scripts[1].read[epoch]
        if kind == "drop_last":
            assert len(set(read)) == len(read) == 200 and set(map(len, batches)) == {4}
        else:
            assert read == EACH
        assert kind != "buckets" or sorted(batches) == Buckets().batches


@pytest.mark.parametrize("schedule", ["epoch", "cycle"])
def test_newcomer_takes_over_from_a_lost_peer(master, schedule):
    first, lost, late = scripts = [Script(pause_s=0.02, schedule=schedule, batch=batch, epochs=4) for batch in (4, 4, 9)]

    def join_late():
        until(lambda: 1 in first.read)
        late.train(master)

    def await_late(peer):
        time.sleep(0.3 if 2 in first.read and not late.read else 0)

    all_at_once(lambda: first.train(master, await_late), lambda: lost.train(master, kill_at(70)), join_late)
    for epoch in range(4):
        kept = samples([first, late], epoch)
        assert set(samples(scripts, epoch)) == set(EACH) and len(set(kept)) == len(kept)
    assert first.models[3] == late.models[3] and 0 not in late.models
    first.check_rates()
    late.check_rates()


@pytest.mark.parametrize(("schedule", "step", "batch"), [("epoch", 51, 4), ("cycle", 70, 4), ("sequence", 70, 9)])
def test_checkpoint_continues_the_epoch(master, tmp_path, schedule, step, batch):
    def run(each=lambda peer: None, **options):
        return Script(schedule=schedule, **options).train(master, each, checkpoint_dir=tmp_path)

    first, second = run(kill_at(step)), run(batch=batch)
    read = samples([first, second], 1)
    assert set(read) == set(EACH) and len(read) <= SAMPLES + 4 * (step - 51) and list(second.models) == [0, 1, 2][step > 51 :]
    second.check_rates()
    again = run(batch=batch)
    assert not again.read and again.peer.status.run_finished and again.peer.steps == second.peer.steps
    longer = run(batch=batch, epochs=4)
    assert list(longer.models) == [3] and samples([longer], 3) == EACH
    longer.check_rates()
    with pytest.raises(Exception, match="epochs of 203 samples, and this program has epochs of 99"):
        run(loader=data.DataLoader(range(99)))


def test_batches_run_through_all_epochs_and_every_misses_nothing(master):
    def live(pause_s):
        read, due = [], 0
        with Participant(nn.Linear(2, 2), loader=data.DataLoader(EACH), epochs=2, master=master, min_peers=2) as peer:
            for batch in peer.batches():
                time.sleep(pause_s)
                read += batch.tolist()
                peer.step()
                due += peer.every(200)
        assert peer.metrics()["pccl/samples_per_s"] > 0 and due == 2
        return read

    assert sorted(sum(all_at_once(lambda: live(0.004), lambda: live(0.012)), [])) == sorted(2 * EACH)


def test_step_after_the_last_batch_leaves_one_model(master):
    def live():
        model, models = nn.ParameterList([torch.zeros(SAMPLES)]), []
        with Participant(model, loader=data.DataLoader(EACH), epochs=2, master=master, min_peers=2) as peer:
            for epoch in peer.epochs():
                batches = peer.batches()
                while step := [int(batch) for batch in itertools.islice(batches, 4)]:
                    time.sleep(0.005)
                    model[0].data[step] += epoch == 0
                    peer.step()
                models.append(model[0].tolist())
        return models

    first, second = all_at_once(live, live)
    assert first == second and min(first[1]) > 0


def test_sampler_keeps_its_own_cursor(master, tmp_path):
    class Quarters:
        _turn = 0

        def __iter__(self):
            self._turn += 1
            return iter(range(self._turn - 1, 200, 4))

        def __len__(self):
            return 50

    for epochs in (2, 4):
        script = Script(data.DataLoader(EACH, 5, sampler=Quarters()), epochs=epochs).train(master, checkpoint_dir=tmp_path)
        assert samples([script], epochs - 1) == list(range(epochs - 1, 200, 4))


def test_default_device_can_be_another_than_the_host(master, tmp_path):
    model, loader, read = nn.Linear(2, 2), data.DataLoader(torch.arange(12), 4), []
    for epochs in (1, 2):
        with (
            torch.device("meta"),
            Participant(model, loader=loader, epochs=epochs, master=master, checkpoint_dir=tmp_path) as peer,
        ):
            for batch in peer.batches():
                read += batch.tolist()
                peer.step()
    assert read == 2 * list(range(12)) and peer.save_failure is None


@pytest.mark.parametrize("way", [1, -1])
def test_another_shuffle_continues_the_order_of_the_run(master, tmp_path, way):
    samplers = [data.DistributedSampler(EACH, 1, 0), data.SubsetRandomSampler(EACH)][::way]
    first, *others = (Script(data.DataLoader(EACH, 4, sampler=one), epochs=2) for one in (samplers[0], *samplers))
    first.train(master, lambda peer: peer.steps == 20 and peer.finish(), checkpoint_dir=tmp_path)
    all_at_once(*(functools.partial(one.train, master, min_peers=2, checkpoint_dir=tmp_path) for one in others))
    assert samples([first, *others], 0) == samples(others, 1) == EACH


def test_other_data_is_refused_with_both_lengths(master):
    member, refusals = Script(pause_s=0.02, epochs=1000), []

    def join():
        until(lambda: member.read)
        try:
            Script(data.DataLoader(range(150))).train(master)
        except Exception as error:
            refusals.append(str(error))

    all_at_once(lambda: member.train(master, lambda peer: refusals and peer.finish()), join)
    assert "here epochs of 150 samples" in refusals[0] and "in the run epochs of 203 samples" in refusals[0]


@pytest.mark.parametrize(
    ("settings", "words"),
    [
        ({"loader": data.DataLoader(Plain(4)), "epochs": 1.5}, "the stream has no length. Pass a whole number, or max_steps"),
        ({"method": DiLoCo}, "DiLoCo cannot share epochs. Use AutoDiLoCo"),
        ({"total_steps": 5}, "both epochs and total_steps"),
        ({"loader": None}, "needs one DataLoader"),
        ({"epochs": 0}, "epochs is 0"),
        ({"epochs": "3"}, "Pass a number"),
        ({"loader": data.DataLoader(EACH, sampler=data.DistributedSampler(EACH, 3, 0))}, "whole data set"),
    ],
)
def test_error_says_what_to_use(master, settings, words):
    with pytest.raises((TypeError, ValueError), match=words):
        Participant(model=nn.Linear(2, 2), master=master, **{"loader": data.DataLoader(EACH), "epochs": 1} | settings)


def test_loop_over_the_own_loader_is_refused(master):
    with Participant(nn.Linear(2, 2), master=master, loader=data.DataLoader(EACH), epochs=2) as peer:
        with pytest.raises(RuntimeError, match="Iterate over peer.batches"):
            peer.step()
        with pytest.raises(RuntimeError, match="epoch 0 has batches left"):
            list(peer.epochs())


def test_programs_in_c_share_epochs(master, tmp_path):
    package, source = pathlib.Path(pccl.__file__).parent, pathlib.Path(__file__).parents[1] / "helpers/shared_epochs.c"
    library = [f"-I{package}/include", package / "libpccl.so.2", f"-Wl,-rpath,{package}"]
    subprocess.run(["cc", "-std=c99", source, *library, "-o", tmp_path / "peer"], check=True)
    run = functools.partial(subprocess.check_output, timeout=60)
    first, second = all_at_once(*(functools.partial(run, [tmp_path / "peer", master, batch]) for batch in ("3", "8")))
    (*places, model), (*more, other) = first.split(), second.split()
    assert sorted(map(int, places + more)) == list(range(2000)) and model == other


@pytest.mark.parametrize("epochs", [2, 3, 4])
def test_peer_that_stops_before_its_late_validations_has_the_last_buffers(master, epochs):
    def live(rank):
        model = nn.BatchNorm1d(4)
        with Participant(model, master=master, loader=range(12), epochs=epochs, min_peers=2, scale_lr=False) as peer:
            for _ in peer.epochs():
                for _ in peer.batches():
                    time.sleep(0.02)
                    model(torch.randn(8, 4))
                    peer.step()
                if rank:
                    until(lambda: len(means) == epochs, 30, "the other peer does not wait", every_s=0.001)
                    break
                means.append(model.running_mean.tolist())
        return model.running_mean.tolist()

    means = []
    assert all_at_once(*[functools.partial(live, rank) for rank in (0, 1)]) == 2 * means[-1:]


def test_large_buffers_are_equal_at_the_end_of_an_epoch(master):
    def live(rank):
        model = nn.Linear(1, 1)
        model.register_buffer("bank", torch.zeros(17 << 20))
        with Participant(model, master=master, loader=range(4), epochs=2, min_peers=2) as peer:
            model.bank += 1 + rank
            for _ in peer.batches():
                peer.step()
            return model.bank[-1].item()

    assert all_at_once(*[functools.partial(live, rank) for rank in (0, 1)]) in ([1, 1], [2, 2])


def test_newcomer_stops_if_the_run_s_state_is_too_large(master, monkeypatch):
    def join(program):
        with pytest.raises(RuntimeError, match=r"could not send the run's objects .*Leave constant tables out"):
            with program:
                pass

    monkeypatch.setattr("pccl.torch._model._program_state._MOST_UNPACKED", 5000)
    programs = [Participant(nn.Linear(1, 1), master=master, total_steps=9, min_peers=2) for _ in range(2)]
    for program in programs:
        program.share(table={"text": "x" * 5000})
    all_at_once(*(functools.partial(join, program) for program in programs))


def test_stop_within_an_epoch_keeps_recent_buffers(master):
    """The late peer is the founder, whose buffers all get. The inputs of an epoch have its number as their mean."""
    has_joined, has_stopped = threading.Event(), threading.Event()

    def live(is_late):
        assert is_late or has_joined.wait(30)
        model = nn.BatchNorm1d(1, momentum=1.0)
        with Participant(model, master=master, loader=range(40), epochs=6, scale_lr=False) as peer:
            has_joined.set()
            for epoch in peer.epochs():
                for number, _ in enumerate(peer.batches()):
                    time.sleep(0.05 if peer.status.world_size > 1 else 0.5)  # the other peer must join in the first epoch
                    model(torch.tensor([[-1.0], [1.0]]) + epoch)
                    model.bias.data += 0.01
                    peer.step()
                    if epoch == 3 and number == 20:
                        has_stopped.set()
                        break
                if has_stopped.wait(60 if is_late else 0):
                    break
            peer.finish(early_stop=True)
        return model.running_mean.item()

    assert all_at_once(functools.partial(live, True), functools.partial(live, False)) in ([2, 2], [3, 3])


@pytest.mark.parametrize("rate", ["warm-up by steps", "jump"])
def test_only_a_jump_of_the_rate_excuses_an_epochs_first_steps(master, rate, caplog, capfd):
    """One peer trains while the other validates the first epoch. It makes a faulty step, or the schedule raises the rate."""
    has_begun = threading.Event()
    schedule, critical = (lambda step: 1e-4 if step < 200 else 1, 2) if rate == "jump" else (lambda step: min(1, step / 5), 1)

    def live(rank):
        model = nn.Linear(4, 4)
        optimizer = torch.optim.SGD(model.parameters(), 1e-3)
        parts = {"optimizer": optimizer, "scheduler": (scheduler := lr_scheduler.LambdaLR(optimizer, schedule))}
        with Participant(model, master=master, loader=range(100), epochs=critical + 1, min_peers=2, **parts) as peer:
            for epoch in peer.epochs():
                for number, _ in enumerate(peer.batches()):
                    time.sleep(0.02)
                    is_faulty = rate != "jump" and (rank, epoch, number) == (1, critical, 0)
                    for parameter in model.parameters():
                        parameter.grad = torch.full_like(parameter, 1e6 if is_faulty else 1.0)
                    optimizer.step()
                    scheduler.step()
                    peer.step()
                    if (epoch, number) == (critical, 40):
                        has_begun.set()
                assert rank or epoch or has_begun.wait(60)
        return model.weight.abs().max().item()

    assert max(all_at_once(*[functools.partial(live, rank) for rank in (0, 1)])) < 2
    assert ("as large as usual" in caplog.text + capfd.readouterr().err) == (rate != "jump")


@pytest.mark.parametrize("schedule", ["epoch", "cycle"])
@pytest.mark.parametrize("returns_to", ["a member", "its directory"])
def test_member_follows_a_roll_back_to_an_earlier_epoch(request, tmp_path, capfd, schedule, returns_to):
    def start_master(port):
        request.addfinalizer((node := pccl.MasterNode(f"127.0.0.1:{port}")).close)
        node.run()
        return node

    port = (node := start_master(0)).port
    master = f"127.0.0.1:{port}"

    def end_early(peer):
        if peer.steps == 10:
            raise Killed

    expected = dict(Script(schedule=schedule, pause_s=0).train(master, name="alone").rates)
    Script(schedule=schedule).train(master, end_early, checkpoint_dir=tmp_path)
    [aim], member, other = tmp_path.glob("step-*"), Script(schedule=schedule), Script(schedule=schedule, pause_s=0.02)
    rolled_back, steps = threading.Event(), []

    def each(peer):
        steps.append(peer.steps)
        if peer.steps > 110 and not rolled_back.is_set():
            _command.main(["roll-back", str(tmp_path), aim.name])
            if returns_to == "its directory":
                node.close()
                start_master(port)
            rolled_back.set()
        time.sleep(0.1 if peer.steps > 110 and steps == sorted(steps) else 0)

    def await_return(peer):
        """Keeps the run in its first epoch until the displaced member has made a step in it."""
        if steps == sorted(steps):
            await_newcomer(master)
            time.sleep(0.2)

    def start_other():
        if rolled_back.wait(60) and returns_to == "a member":
            other.train(master, await_return, checkpoint_dir=tmp_path)

    all_at_once(lambda: member.train(master, each, checkpoint_dir=tmp_path), start_other)
    back = next(at for at in range(1, len(steps)) if steps[at] < steps[at - 1])
    assert steps[back] < 51 and not member.peer.status.left
    assert "the run is in epoch 0, so this program's epoch 2 ends here" in capfd.readouterr().err
    later = member.rates[back + 1 :]
    assert later == [(step, pytest.approx(expected[step])) for step, _ in later]
