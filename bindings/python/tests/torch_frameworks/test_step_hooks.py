"""The hooks for the beginning and the end of a step see each step of the run once and in order, as on one machine."""

import collections
import random
import time

import frameworks
import lightning
import pccl.torch
import pytest
import torch
import transformers
from pccl.torch._frameworks import _replay
from pccl.torch._frameworks._replay import Call, Replayer, StepHooks
from world import until

ROWS = [{"input_ids": row} for row in torch.randint(8, (240, 5), generator=torch.Generator().manual_seed(0))]
BATCH = 2
STEPS = 2 * len(ROWS) // BATCH


def alone(steps, pairs):
    ends = [step + (pair + 1 == pairs) for step in range(steps) for pair in range(pairs)]
    return [call for number, end in enumerate(ends) for call in (Call(False, number // pairs), Call(True, end))]


@pytest.mark.parametrize("pairs", [1, 4])
def test_hooks_get_the_calls_of_one_machine_whatever_the_jumps(pairs):
    dice = random.Random(pairs)
    hooks = StepHooks(0)
    seen = []
    step = 0
    while step < 500:
        if hooks.begin():
            seen.append(Call(False, step))
        step = min(500, step + dice.choice([0, 1, 1, 2, 7]))
        seen += hooks.reach(step, pairs, is_divided=True)
    assert seen == alone(500, pairs)


def test_hook_that_cannot_keep_up_is_named(monkeypatch):
    monkeypatch.setattr(_replay, "_LONGEST_REPLAY_S", 0.005)
    replayer = Replayer()

    def replay(steps):
        replayer.replay(alone(steps, 1), ["quick", 0.002], lambda owner, *_: owner == "quick" or time.sleep(owner))

    for steps in (8, 2, 8, 8, 12):
        replay(steps)
    with pytest.raises(RuntimeError, match="cannot keep up.*hooks of float"):
        replay(20)


class Net(torch.nn.Module):
    def __init__(self, pause_s):
        super().__init__()
        self.table = torch.nn.Embedding(8, 1)
        self.pause_s = pause_s
        self.batches = 0
        self.step = lambda: 0
        self.events = collections.Counter()

    def forward(self, input_ids):
        time.sleep(self.pause_s)
        self.batches += 1
        self.events.update(switches=self.step() == 51, intervals=(self.step() + 1) % 20 == 10, odd=self.step() % 2)
        return {"loss": self.table(input_ids).square().mean()}


def with_transformers(net, folder, accumulation, settings, ends_epochs=False):
    seen = []

    class Hooks(transformers.TrainerCallback):
        def on_step_begin(self, args, state, control, **_):
            seen.append(Call(False, state.global_step))

        def on_step_end(self, args, state, control, **_):
            seen.append(Call(True, state.global_step))
            control.should_epoch_stop |= ends_epochs

    arguments = transformers.TrainingArguments(
        folder, num_train_epochs=2, per_device_train_batch_size=BATCH, gradient_accumulation_steps=accumulation, use_cpu=True,
        report_to=[], save_strategy="no", disable_tqdm=True, include_num_input_tokens_seen="all",
    )  # fmt: skip
    callbacks = [Hooks(), pccl.torch.TransformersCallback(autosave=False, **settings)]
    trainer = transformers.Trainer(net, arguments, train_dataset=ROWS, callbacks=callbacks)
    net.step = lambda: trainer.state.global_step
    trainer.floating_point_ops = lambda inputs: 1000
    trainer.train()
    # The batches of others are counted in whole steps, so a machine's short last step in each epoch makes an error of one step.
    assert trainer.state.num_input_tokens_seen == pytest.approx(2 * 5 * len(ROWS), abs=3 * 5 * BATCH * accumulation)
    assert trainer.state.total_flos == pytest.approx(2 * len(ROWS) * 1000 / BATCH, abs=3000 * accumulation)
    return [seen]


def with_lightning(net, folder, accumulation, settings, ends_epochs=False):
    of_module = []
    of_callback = []

    class Module(lightning.LightningModule):
        def on_train_batch_start(self, *_):
            of_module.append(Call(False, self.global_step))
            return -1 if ends_epochs and self.global_step else None

        def training_step(self, batch):
            return self.net(**batch)["loss"]

        def on_train_batch_end(self, *_):
            of_module.append(Call(True, self.global_step))
            self.log("calls", float(len(of_module)))

        def configure_optimizers(self):
            return torch.optim.SGD(self.parameters(), 0.01)

    hooks = lightning.pytorch.callbacks.LambdaCallback(
        on_train_batch_start=lambda trainer, *_: of_callback.append(Call(False, trainer.global_step)),
        on_train_batch_end=lambda trainer, *_: of_callback.append(Call(True, trainer.global_step)),
    )
    module = Module()
    module.net = net
    net.step = lambda: module.global_step
    lightning.Trainer(
        accelerator="cpu", max_epochs=2, accumulate_grad_batches=accumulation, logger=False, enable_checkpointing=False,
        enable_progress_bar=False, callbacks=[hooks, pccl.torch.LightningCallback(autosave=False, **settings)],
    ).fit(module, torch.utils.data.DataLoader(ROWS, BATCH))  # fmt: skip
    return [of_module, of_callback]


def member(number, program, master, folder, accumulation):
    settings = {"master": master, "min_peers": 2}
    net = Net(0.005 + 0.01 * number)
    return program(net, folder / str(number), accumulation, settings), net.batches, net.events


@pytest.mark.parametrize("accumulation", [1, 4])
@pytest.mark.parametrize("program", [with_transformers, with_lightning])
def test_hooks_of_each_machine_see_every_step_once(master, tmp_path, program, accumulation):
    steps = STEPS // accumulation
    for lists, batches, events in frameworks.in_processes(2, member, program, master, tmp_path, accumulation):
        assert 0 < batches < STEPS
        if accumulation == 1:
            # An event after a machine's last batch, or a second one within a long jump, has no step in which to happen.
            assert (events["switches"], events["odd"]) == (1, batches // 2) and STEPS // 20 - 3 <= events[
                "intervals"
            ] <= STEPS // 20
        for seen in lists:
            assert [call.is_end for call in seen] == [False, True] * (len(seen) // 2)
            if program is with_transformers or accumulation == 1:
                assert seen == alone(steps, 1)
            else:
                assert [call.step for call in seen] == sorted(call.step for call in seen)
                assert {call.step for call in seen} == set(range(steps + 1))
                assert len(seen) // 2 >= STEPS


@pytest.mark.parametrize("program", [with_transformers, with_lightning])
def test_program_that_ends_a_shared_epoch_stops(master, tmp_path, program):
    net = Net(0)
    with pytest.raises(ValueError, match="cannot end a shared epoch early"):
        program(net, tmp_path, 1, {"master": master, "share_epochs": True}, ends_epochs=True)
    assert net.batches == 1


def with_average(number, master, folder, width):
    class Module(lightning.LightningModule):
        def __init__(self):
            super().__init__()
            self.weight = torch.nn.Parameter(torch.zeros(()))
            self.base = torch.nn.Parameter(torch.zeros(width), requires_grad=False)

        def training_step(self, batch):
            if self.global_step >= 60:
                (folder / "late").touch()
            time.sleep(0.03)
            return -self.weight

        def configure_optimizers(self):
            return torch.optim.SGD([self.weight], 0.01)

    until(lambda: number == 0 or (folder / "late").exists(), 50)
    own = pccl.torch.LightningCallback(master=master, autosave=False)
    quiet = dict.fromkeys(("logger", "enable_checkpointing", "enable_progress_bar"), False)
    callbacks = [lightning.pytorch.callbacks.WeightAveraging(), own]
    trainer = lightning.Trainer(accelerator="cpu", max_epochs=1, callbacks=callbacks, **quiet)
    trainer.fit(module := Module(), torch.utils.data.DataLoader(range(200)))
    return module.weight.item()


@pytest.mark.slow
@pytest.mark.parametrize("width", [1, 8_100_000])
def test_late_machine_exports_the_average_of_the_whole_run(master, tmp_path, width):
    first, late = frameworks.in_processes(2, with_average, master, tmp_path, width)
    assert first == late and 0.6 < first < 1.15, "alone it is 1, and the average of the steps after the join is above 1.2"


def test_pruning_is_refused_before_the_first_step(master):
    class Module(lightning.LightningModule):
        def training_step(self, batch):
            pytest.fail("it trains")

        def configure_optimizers(self):
            return torch.optim.SGD(self.parameters(), 0.01)

    (module := Module()).net = Net(0)
    callbacks = [
        lightning.pytorch.callbacks.ModelPruning("l1_unstructured"),
        pccl.torch.LightningCallback(master=master, autosave=False),
    ]
    trainer = lightning.Trainer(accelerator="cpu", max_epochs=1, logger=False, enable_checkpointing=False, callbacks=callbacks)
    with pytest.raises(ValueError, match="cannot follow ModelPruning"):
        trainer.fit(module, torch.utils.data.DataLoader(ROWS, BATCH))


def with_scheduler_in_a_hook(number, master):
    class Module(lightning.LightningModule):
        def training_step(self, batch):
            self.manual_backward(self.net(**batch)["loss"])
            self.optimizers().step()

        def on_train_batch_end(self, *_):
            self.lr_schedulers().step()

        def configure_optimizers(self):
            optimizer = torch.optim.SGD(self.parameters(), 0.01)
            return [optimizer], [torch.optim.lr_scheduler.CosineAnnealingLR(optimizer, STEPS)]

    (module := Module()).net = Net(0.005 + 0.01 * number)
    module.automatic_optimization = False
    own = pccl.torch.LightningCallback(master=master, min_peers=2, autosave=False)
    trainer = lightning.Trainer(accelerator="cpu", max_epochs=2, logger=False, enable_checkpointing=False, callbacks=[own])
    trainer.fit(module, torch.utils.data.DataLoader(ROWS, BATCH))
    return module.lr_schedulers().last_epoch


def test_scheduler_that_a_hook_steps_keeps_its_pace(master):
    assert frameworks.in_processes(2, with_scheduler_in_a_hook, master) == pytest.approx([STEPS] * 2, abs=3)
