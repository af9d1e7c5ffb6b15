"""The same program is one correct run with Transformers, with Lightning, and as a loop with Accelerate."""

import contextlib
import functools
import os
import pathlib
import shutil

import accelerate
import lightning
import pccl
import pccl.torch
import pytest
import torch
from frameworks import PROGRAMS, RATE, ROWS, WithLightning, WithTransformers, in_processes, processes
from lightning.pytorch.callbacks import BackboneFinetuning, OnExceptionCheckpoint
from older_states import with_checksums, without_final_values
from world import await_newcomer, free_port, until

every_framework = pytest.mark.parametrize("kind", PROGRAMS.values(), ids=PROGRAMS)


@contextlib.contextmanager
def new_run():
    with pccl.MasterNode("127.0.0.1:0", daemon=True) as node:
        node.run()
        node.at = {"master": f"127.0.0.1:{node.port}"}
        yield node


@pytest.fixture
def run():
    with new_run() as node:
        yield node


def result_of(program, steps):
    records = {"logs": program.logs, "rates": program.rates, "seen": program.net.seen, "losses": program.net.losses}
    return {"steps": steps, "weights": program.weights(), **records}


def train(number, kind, folder, settings, options, resume=None):
    program = kind(folder / str(number), settings, **options)
    return result_of(program, program.train(resume))


@every_framework
@pytest.mark.parametrize("method", ["DiLoCo", "EagerDiLoCo"])
def test_peers_have_own_batches_and_one_final_model(run, tmp_path, kind, method):
    a, b = in_processes(2, train, kind, tmp_path, {**run.at, "min_peers": 2}, {"method": method})
    assert a["steps"] == b["steps"] == 11 and a["weights"] == b["weights"]
    assert all(one != other for one, other in zip(a["seen"], b["seen"], strict=True))
    if kind is WithTransformers:  # the others shuffle with random numbers of the peer's own
        assert not set(sum(a["seen"][:3], [])) & set(sum(b["seen"][:3], []))
    assert sorted(sum(a["seen"][:10], [])) == sorted(sum(b["seen"][:10], [])) == list(range(ROWS))
    last = a["logs"][-1]
    assert last["pccl/world_size"] == 2 and min(last["pccl/outer_step"], last["pccl/bytes_sent"], last["pccl/blocked_s"]) > 0


@every_framework
def test_steps_of_a_partial_round_are_kept(run, tmp_path, kind):
    """An outer step of plain SGD with the rate 1 takes over the weights of a peer that is alone."""
    plain = {**run.at, "sync_every": 100, "outer_optimizer": "sgd", "outer_lr": 1.0, "outer_momentum": 0.0}
    program = kind(tmp_path, plain, steps=3)
    before, trained = program.weights(), []
    program.net.register_forward_hook(lambda *_: trained.append(program.weights()))
    program.train()
    moved = abs(program.weights()[0][0] - before[0][0])
    assert program.participant.status.outer_steps == 1 and moved > abs(trained[1][0][0] - before[0][0]) > 0


def join_late(number, kind, folder, settings, options, late):
    def wait_for_newcomer(step, participant):
        if number == 0 and step == 13:
            late.set()
            await_newcomer(settings["master"])

    program = kind(folder / str(number), {**settings, "warmup_steps": 4}, steps=30, after=wait_for_newcomer, **options)
    if number == 1:
        assert late.wait(60)
    return result_of(program, program.train())


@pytest.mark.parametrize(
    ("kind", "options"),
    [*((kind, {}) for kind in PROGRAMS.values()), (WithLightning, {"max_steps": -1, "max_epochs": 3})],
    ids=[*PROGRAMS, "lightning with epochs"],
)
def test_newcomer_follows_the_schedule_and_ends_with_the_run(run, tmp_path, kind, options):
    more = {"options": options, "save_every": 3}
    first, late = in_processes(2, join_late, kind, tmp_path, run.at, more, processes().Event())
    assert first["steps"] == late["steps"] == 30 and first["weights"] == late["weights"]
    joined = 30 - len(late["rates"])
    assert joined in (16, 20) and first["rates"] == pytest.approx([RATE * (1 - step / 40) for step in range(30)])
    assert late["rates"] == pytest.approx([rate * min(1, (i + 1) / 4) for i, rate in enumerate(first["rates"][joined:])])
    if kind is WithTransformers:
        assert late["logs"][0]["loss"] == pytest.approx(sum(late["losses"][:2]) / 2, abs=1e-4)  # 4.x rounds it
    if not options:
        with new_run() as again:
            more.update(steps=30)
            resumed = in_processes(2, train, kind, tmp_path, {**again.at, "min_peers": 2, "warmup_steps": 4}, more, 21)
        assert resumed[0]["weights"] == resumed[1]["weights"] == first["weights"]


@every_framework
@pytest.mark.parametrize(("method", "step"), [("DiLoCo", 10), ("AsyncDiLoCo", 5)], ids=["end of an epoch", "average in flight"])
def test_resumed_run_has_the_bits_of_an_unbroken_one(tmp_path, kind, method, step):
    results = []
    for resume in (None, step):
        with new_run() as run:
            options = {"method": method, "steps": 17, "save_every": 5}
            results += in_processes(2, train, kind, tmp_path, {**run.at, "min_peers": 2}, options, resume)
    assert all(result["weights"] == results[0]["weights"] for result in results)
    assert [result["seen"] for result in results[2:]] == [result["seen"][step:] for result in results[:2]]


@every_framework
def test_ended_run_continues_with_more_steps(tmp_path, kind):
    results = []
    for steps, resume in ((14, None), (6, None), (14, 6)):
        with new_run() as run:
            results.append(train(resume or steps, kind, tmp_path, run.at, {"steps": steps, "save_every": 6}, resume))
    assert results[2]["weights"] == results[0]["weights"]


@pytest.mark.parametrize(("method", "sync_every"), [("DiLoCo", 4), ("AutoDiLoCo", None)])
def test_restart_after_the_end_keeps_the_final_model(run, tmp_path, method, sync_every):
    options, settings = {"method": method, "save_every": 11}, {**run.at, "sync_every": sync_every}
    final, _ = in_processes(2, train, WithTransformers, tmp_path, {**settings, "min_peers": 2}, options)
    for number in (0, 1, 0):
        assert train(number, WithTransformers, tmp_path, settings, options, 11)["weights"] == final["weights"]


def test_restart_after_the_end_keeps_parameters_outside_the_module(run, tmp_path):
    def train_with_gain(resume):
        program, gain = WithTransformers(tmp_path, run.at, save_every=11), torch.nn.Parameter(torch.ones(1))
        program.net.layers.register_forward_hook(lambda _module, _input, output: output * gain)
        program.trainer.optimizer.param_groups[0]["params"].append(gain)
        program.train(resume)
        return gain.item()

    final = train_with_gain(None)
    assert final != 1 and train_with_gain(11) == pytest.approx(final)


def test_lightning_keeps_a_final_model_without_checksums(run, tmp_path):
    """Release 2.2.0 wrote none."""
    options = {"save_every": 10, "options": {"max_steps": -1, "max_epochs": 1}}
    final, _ = in_processes(2, train, WithLightning, tmp_path, {**run.at, "min_peers": 2}, options)
    checkpoint = torch.load(file := tmp_path / "0/step=10.ckpt", weights_only=False)
    states = checkpoint["callbacks"]["pccl"]["processes"]
    states[0] = without_final_values(states[0])
    torch.save(checkpoint, file)
    assert train(0, WithLightning, tmp_path, run.at, options, 10)["weights"] == final["weights"]


class WithIdleParameter(WithLightning):
    def prepare(self):
        self.net.idle = torch.nn.Parameter(torch.ones(1))
        super().prepare()


def test_final_model_is_kept_from_a_file_of_16_bits(run, tmp_path):
    options = {"save_every": 10, "options": {"max_steps": -1, "max_epochs": 1}}
    final, _ = in_processes(2, train, WithIdleParameter, tmp_path, {**run.at, "min_peers": 2}, options)
    checkpoint = torch.load(file := tmp_path / "0/step=10.ckpt", weights_only=False)
    states = checkpoint["callbacks"]["pccl"]["processes"]
    states[0] = with_checksums(states[0], checkpoint["state_dict"])
    for dtype in (torch.float16, torch.bfloat16):
        torch.save(checkpoint | {"state_dict": {name: one.to(dtype) for name, one in checkpoint["state_dict"].items()}}, file)
        rounded = [torch.tensor(one).to(dtype).tolist() for one in final["weights"]]
        assert train(0, WithIdleParameter, tmp_path, run.at, options, 10)["weights"] == rounded


class WithUnsavedGain(WithLightning):
    """The gain moves by less than one step of bfloat16."""

    def prepare(self):
        self.net.gain = torch.nn.Parameter(torch.full((1,), 1000.0))
        self.net.layers.register_forward_hook(lambda _module, _input, output: output * self.net.gain / 1000)
        super().prepare()
        self.module.strict_loading = False
        self.module.on_save_checkpoint = lambda checkpoint: checkpoint["state_dict"].pop("net.gain")


def test_first_value_is_not_taken_for_a_rounded_final_one(run, tmp_path):
    options = {"save_every": 10, "options": {"max_steps": -1, "max_epochs": 1}}
    final = train(0, WithUnsavedGain, tmp_path, run.at, options)["weights"]
    checkpoint = torch.load(file := tmp_path / "0/step=10.ckpt", weights_only=False)
    states = checkpoint["callbacks"]["pccl"]["processes"]
    states[0] = with_checksums(states[0], checkpoint["state_dict"] | {"net.gain": torch.tensor(final[0])})
    torch.save(checkpoint, file)
    assert 0 < abs(final[0][0] - 1000) < 2 and train(0, WithUnsavedGain, tmp_path, run.at, options, 10)["weights"] == final


@pytest.mark.parametrize("max_steps", [-1, 1000])
def test_finished_epochs_without_a_length_keep_the_final_model(run, tmp_path, max_steps):
    def epochs(count):
        return {"save_every": 10, "iterable": True, "options": {"max_steps": max_steps, "max_epochs": count}}

    final, _ = in_processes(2, train, WithLightning, tmp_path, {**run.at, "min_peers": 2}, epochs(1))
    again = train(0, WithLightning, tmp_path, run.at, epochs(1), 10)
    assert (again["steps"], again["weights"]) == (10, final["weights"])
    with new_run() as longer:
        assert train(0, WithLightning, tmp_path, longer.at, epochs(2), 10)["steps"] == 20


class StatefulLoader:
    """Saves its place, as torchdata's StatefulDataLoader does."""

    def __init__(self, batches):
        self.batches, self.place, self.restored = list(batches), 0, 0

    def __len__(self):
        return len(self.batches)

    def __iter__(self):
        self.place, self.restored = self.restored, 0
        return self

    def __next__(self):
        if self.place == len(self):
            raise StopIteration
        self.place += 1
        return self.batches[self.place - 1]

    def state_dict(self):
        return {"place": self.place}

    def load_state_dict(self, state):
        self.restored = state["place"]


def test_stateful_loader_resumes_after_the_last_batch_of_an_epoch(tmp_path):
    """Lightning loses the second epoch without PCCL too."""

    def steps_of(resume, without_pccl=False):
        with new_run() as run:
            program = WithLightning(tmp_path, run.at, save_every=0 if resume else 10, options={"max_steps": -1, "max_epochs": 2})
            program.loader = functools.partial(StatefulLoader, program.loader())
            if without_pccl:
                program.callback = type("Idle", (lightning.Callback,), {"participant": None})()
            return program.train(resume)

    assert steps_of(None) == 20 and steps_of(10) >= steps_of(10, without_pccl=True)


def with_scheduler_of_epochs(folder, settings, **more):
    program = WithLightning(folder, settings, options={"max_steps": -1, "max_epochs": 3}, **more)
    optimizer = torch.optim.SGD(program.net.parameters(), lr=RATE)
    program.scheduler = torch.optim.lr_scheduler.ExponentialLR(optimizer, 0.5)
    program.module.configure_optimizers = lambda: ([optimizer], [program.scheduler])
    return program


def test_epoch_without_a_length_resumes_after_its_last_batch(tmp_path):
    results = []
    for resume in (None, 10, 20):
        with new_run() as run:
            program = with_scheduler_of_epochs(tmp_path, run.at, iterable=True, save_every=0 if resume else 10)
            results.append((program.train(resume), program.scheduler.last_epoch, program.weights()))
    assert results[0][:2] == (30, 3) and results[1:] == results[:1] * 2


@pytest.mark.parametrize("failed", [13, 20], ids=["within an epoch", "last batch"])
def test_batch_that_raised_is_repeated_after_a_resume(tmp_path, failed):
    def make(folder, settings):
        program = with_scheduler_of_epochs(folder, settings)
        program.module.configure_callbacks = lambda: OnExceptionCheckpoint(folder, f"step={failed}")
        return program

    with new_run() as run, pytest.raises(ZeroDivisionError):
        first = make(tmp_path, run.at)
        first.net.layers.register_forward_hook(lambda _module, _input, output: output + 0 / (len(first.net.seen) - failed))
        first.train()
    with new_run() as run:
        resumed = make(tmp_path, run.at)
        assert (resumed.train(failed), resumed.scheduler.last_epoch) == (30, 3)
    assert resumed.net.seen[0] == first.net.seen[-1]


@pytest.mark.parametrize("iterable", [False, True], ids=["with a length", "without"])
@pytest.mark.parametrize("raises", [True, False], ids=["exception", "end of a batch"])
@pytest.mark.parametrize("batch", [12, 14, 20])
def test_step_of_several_batches_is_repeated_whole(tmp_path, batch, raises, iterable):
    """A checkpoint has no gradients. The second epoch begins with batch 11, and each step has two batches."""

    def make(settings):
        options = {"max_steps": -1, "max_epochs": 3, "accumulate_grad_batches": 2}
        return WithLightning(tmp_path, settings, iterable=iterable, options=options)

    def save(*_):
        if len(first.net.seen) == batch - (not raises):
            first.trainer.save_checkpoint(tmp_path / "step=1.ckpt")

    with new_run() as run:
        first = make(run.at)
        if raises:  # the same counters as after an exception in the step
            first.net.layers.register_forward_hook(save)
        else:
            first.after = save
        first.train()
    with new_run() as run:
        resumed = make(run.at)
        assert resumed.train(1) == 15 and len(resumed.net.seen) == 30 - (batch - 2)
    assert resumed.net.seen[: 22 - batch] == first.net.seen[batch - 2 : 20]


def test_copies_of_one_checkpoint_get_different_batches(run, tmp_path):
    train(0, WithTransformers, tmp_path, run.at, {"save_every": 4})
    shutil.copytree(tmp_path / "0", tmp_path / "1")
    a, b = in_processes(2, train, WithTransformers, tmp_path, {**run.at, "min_peers": 2}, {}, 4)
    assert a["weights"] == b["weights"] and all(one != other for one, other in zip(a["seen"], b["seen"], strict=True))


def test_checkpoint_without_outer_state_keeps_its_step(run, tmp_path):
    train(0, WithTransformers, tmp_path, run.at, {"save_every": 4})
    os.remove(tmp_path / "0/checkpoint-8/pccl_state_0.pt")
    program = WithTransformers(tmp_path / "0", run.at)
    with pytest.warns(UserWarning, match="without momentum"):
        assert program.train(8) == program.participant.status.inner_steps == 11
    assert len(program.net.seen) == 3


def test_stored_state_of_format_1_continues(run):
    """The sample is from step 6 of 8 with rounds of 4."""
    sample = torch.load(pathlib.Path(__file__).parents[1] / "samples/participant-1.pt", weights_only=True)
    model, loader = torch.nn.Linear(2, 1), torch.utils.data.DataLoader(range(10))
    peer = pccl.torch.Participant(pccl.torch.DiLoCo, model, loader=loader, total_steps=8, sync_every=4, **run.at)
    peer.load_state_dict(sample["participant"])
    with peer:
        assert (peer.steps, peer.status.outer_steps) == (6, 1) and torch.equal(model.weight, sample["weight"])
        assert [(int(batch), peer.step().outer_steps) for batch in peer.batches()] == [(6, 1), (7, 2)]


@pytest.mark.parametrize(
    ("kind", "make", "options"),
    [
        (WithTransformers, pccl.torch.TransformersCallback, {"gradient_accumulation_steps": 2}),
        (WithLightning, pccl.torch.LightningCallback, {"accumulate_grad_batches": 2}),
    ],
    ids=["transformers", "lightning"],
)
def test_accumulated_batches_are_one_step(run, tmp_path, kind, make, options):
    program = kind(tmp_path, run.at, steps=12, options=options)
    if kind is WithTransformers:
        program.trainer.remove_callback(program.callback)
    program.callback = make(pccl.torch.DiLoCo, communicator=pccl.Communicator(run.at["master"]), sync_every=4, min_peers=1)
    if kind is WithTransformers:
        program.trainer.add_callback(program.callback)
    assert program.train() == 12 and program.callback.status.outer_steps == 3 and len(program.net.seen) == 24


def test_loop_of_accelerate_works_with_a_method_alone(master):
    accelerator, model = accelerate.Accelerator(cpu=True), torch.nn.Linear(20, 2)
    model, optimizer = accelerator.prepare(model, torch.optim.SGD(model.parameters(), lr=0.1))
    with pccl.torch.DiLoCo(accelerator.unwrap_model(model), communicator=pccl.Communicator(master), sync_every=4) as diloco:
        for _ in range(12):
            optimizer.zero_grad()
            accelerator.backward(model(torch.ones(2, 20)).square().mean())
            optimizer.step()
            status = diloco.step()
    assert status.outer_steps == 3


def test_state_of_a_newer_format_is_refused(run):
    peer = pccl.torch.Participant(pccl.torch.DiLoCo, torch.nn.Linear(2, 2), **run.at)
    with pytest.raises(ValueError, match="format 2, and this release reads format 1"):
        peer.load_state_dict({**peer.state_dict(), "format": 2})


@every_framework
@pytest.mark.parametrize("error", [ZeroDivisionError, KeyboardInterrupt])
def test_exception_leaves_the_run_and_training_works_again(run, tmp_path, kind, error):
    errors = [error]

    def fail_once(step, _):
        if step == 6 and errors:
            raise errors.pop()

    program = kind(tmp_path, {"communicator": pccl.Communicator(run.at["master"])}, after=fail_once)
    with pytest.raises((error, SystemExit)) as kept:  # a notebook keeps the traceback too
        program.train()
    until(lambda: not run.status()["members"])
    assert kept and program.train() == program.train() == 11
    until(lambda: not run.status()["members"])


def test_automatic_batch_size_joins_again(run, tmp_path):
    def need_small_batches(_, arguments, named):
        if len(named["x"]) > 2:
            raise RuntimeError("CUDA out of memory.")

    program = WithTransformers(tmp_path, run.at, options={"auto_find_batch_size": True})
    program.net.register_forward_pre_hook(need_small_batches, with_kwargs=True)
    assert program.train() == 11
    until(lambda: not run.status()["members"])


@pytest.mark.parametrize(
    ("kind", "options"), [(kind, {"min_steps": 30} if kind is WithLightning else {}) for kind in PROGRAMS.values()], ids=PROGRAMS
)
def test_drain_ends_training_and_the_page_has_the_loss(run, tmp_path, kind, options):
    def drain(step, participant):
        if step == 5:
            [peer] = until(lambda: [peer for peer in run.status()["members"] if "loss" in peer["published"]])
            run.command("drain", peer["peer"])
            until(lambda: participant.method.communicator.leave_requested)

    program = kind(tmp_path, run.at, steps=30, after=drain, options=options)
    assert program.train() == 8 and program.participant.status.left
    assert kind is not WithLightning or program.trainer.min_steps == 30


def in_island(number, ports, kind, folder, settings, options, resume):
    island, rank = divmod(number, 2)
    os.environ.update(MASTER_ADDR="127.0.0.1", MASTER_PORT=str(ports[island]), WORLD_SIZE="2", LOCAL_WORLD_SIZE="2")
    os.environ.update(RANK=str(rank), LOCAL_RANK=str(rank), GROUP_RANK="0", TORCHELASTIC_RUN_ID="test")
    settings = {"communicator": pccl.Communicator(settings["master"], name="island"), "min_peers": 2}
    return train(island, kind, folder, settings, options, resume)


@pytest.mark.parametrize(
    ("framework", "sharded"), [("transformers", False), ("lightning", False), ("lightning", True), ("accelerate", True)]
)
def test_processes_become_an_island_and_resume(tmp_path, framework, sharded):
    results = []
    for resume in (None, 3):
        with new_run() as run:
            options = {"steps": 7, "save_every": 3, "sharded": sharded}
            ports = [free_port(), free_port()]
            results += in_processes(4, in_island, ports, PROGRAMS[framework], tmp_path, run.at, options, resume)
    assert all(result["weights"] == results[0]["weights"] and result["steps"] == 7 for result in results)
    first, second = ({row for result in island for row in result["seen"][0]} for island in (results[:2], results[2:4]))
    assert len(first) == len(second) == 8 and first != second
    # The peers begin at least an eighth of an epoch apart. The loop shuffles with random numbers of the peer's own instead.
    assert framework == "accelerate" or len(first & second) <= 4


@pytest.mark.slow
@every_framework
def test_workers_of_a_loader_resume_with_the_same_bits(tmp_path, kind):
    results = []
    for resume in (None, 5):
        with new_run() as run:
            options = {"steps": 13, "save_every": 5, "workers": 2}
            results += in_processes(2, train, kind, tmp_path, {**run.at, "min_peers": 2}, options, resume)
    assert all(result["weights"] == results[0]["weights"] for result in results) and results[0]["seen"] != results[1]["seen"]


@every_framework
def test_notice_of_pccl_run_ends_training(run, tmp_path, monkeypatch, kind):
    """pccl-run passes a notice on by making this file."""
    monkeypatch.setenv("PCCL_LEAVE_FILE", str(tmp_path / "leave"))

    def notice(step, participant):
        if step == 5:
            (tmp_path / "leave").touch()
            until(lambda: participant.method.communicator.leave_requested)

    program = kind(tmp_path, run.at, steps=30, after=notice)
    assert program.train() == 8 and program.participant.status.left


def halve_in_each_epoch(number, folder, settings, steps, late, options=None):
    def after(step, participant):
        rates[step] = optimizer.param_groups[0]["lr"]
        if late and step == 13:
            late.set()
        if late and (step == 13 or (number, step) == (1, 53)) and participant.status.world_size < 2:
            await_newcomer(settings["master"])

    options = {"save_every": 0 if late else 4, **(options or {})}
    program, rates = WithLightning(folder, settings, steps=80, after=after, **options), {}
    optimizer = torch.optim.SGD(program.net.parameters(), lr=RATE)
    program.module.configure_optimizers = lambda: ([optimizer], [torch.optim.lr_scheduler.ExponentialLR(optimizer, 0.5)])
    assert number == 0 or late.wait(60)
    program.train(steps[number])
    return rates


def test_schedule_of_epochs_continues_after_a_resume(tmp_path):
    rates = {}
    for step in (None, 50, 52):
        with new_run() as run:
            rates[step] = halve_in_each_epoch(0, tmp_path, run.at, [step], None, {"save_every": 0 if step else 2})
    for step in (50, 52):
        assert rates[step] == {later: rate for later, rate in rates[None].items() if later > step}


def test_schedule_of_epochs_follows_a_further_checkpoint(run, tmp_path):
    with new_run() as first:
        unbroken = halve_in_each_epoch(0, tmp_path, first.at, [None], None)
    superseded, further = in_processes(2, halve_in_each_epoch, tmp_path, run.at, [12, 52], processes().Event())
    assert 40 not in superseded and further[75] == unbroken[75]
    assert superseded[75] in (unbroken[75], unbroken[65])


def test_peer_that_has_skipped_steps_resumes_and_ends_with_the_run(run, tmp_path):
    epochs = {"options": {"max_steps": -1, "max_epochs": 8}, "save_every": 4}
    with new_run() as first:
        unbroken = halve_in_each_epoch(0, tmp_path, first.at, [None], None, epochs)
    for file in tmp_path.glob("step=*.ckpt"):
        if file.stem not in ("step=12", "step=52"):
            file.unlink()
    in_processes(2, superseded_saves, tmp_path, run.at, processes().Event(), epochs)
    with new_run() as again:
        resumed = halve_in_each_epoch(0, tmp_path, again.at, [68], None, epochs)
    assert max(resumed) == 80 and resumed[75] in (unbroken[75], unbroken[65])


def superseded_saves(number, folder, settings, late, options):
    halve_in_each_epoch(number, folder, settings, [12, 52], late, {**options, "save_every": 0 if number else 4})


def unfreeze_late(number, folder, settings, late):
    def wait_for_newcomer(step, participant):
        if number == 0 and step == 21:
            late.set()
            await_newcomer(settings["master"])

    program = WithLightning(folder / str(number), settings, steps=36, after=wait_for_newcomer)
    program.module.backbone, before = program.net.layers[0], program.weights()[0]
    program.module.configure_optimizers = lambda: torch.optim.SGD(program.net.layers[2].parameters(), lr=RATE)
    program.module.configure_callbacks = lambda: BackboneFinetuning(1)
    assert number == 0 or late.wait(60)
    program.train()
    return program.weights(), program.weights()[0] != before, len(program.trainer.optimizers[0].param_groups)


def test_newcomer_unfreezes_what_the_run_has_unfrozen(run, tmp_path):
    first, late = in_processes(2, unfreeze_late, tmp_path, run.at, processes().Event())
    assert first == late and first[1:] == (True, 2)


def test_first_peer_of_lightning_has_the_batches_of_the_program_alone(run, tmp_path):
    """The loader shuffles with the global generator, from which dropout and each new iterator draw too."""
    seen = []
    for has_callback in (False, True):
        program = WithLightning(tmp_path, run.at, steps=23, options={"reload_dataloaders_every_n_epochs": 2})
        if not has_callback:
            program.callback = type("Nothing", (lightning.Callback,), {"participant": None})()
        program.train()
        seen.append(program.net.seen)
    assert seen[0] == seen[1] and len(seen[0]) == 23


@every_framework
def test_deadline_of_a_notice_ends_training_within_a_round(run, tmp_path, monkeypatch, kind):
    monkeypatch.setenv("PCCL_LEAVE_FILE", str(tmp_path / "leave"))

    def notice(step, participant):
        if step == 5:
            (tmp_path / "leave").write_text("leave\nby 0\n")
            until(lambda: not pccl.read_status(run.at["master"])["members"])

    program = kind(tmp_path, run.at, steps=30, after=notice)
    assert program.train() < 8 and program.participant.status.left
