"""Shared epochs with Transformers and Lightning; and the callbacks' skipped steps without shared epochs."""

import collections
import csv
import itertools
import time

import frameworks
import lightning
import pccl.torch
import pytest
import torch
import transformers
from lightning.pytorch.callbacks import ModelCheckpoint
from torch.utils import data
from world import until

# All rows have about one size. A peer with far larger ones can be an outlier, and its samples are then repeated.
PLAIN = {"share_epochs": False, "autosave": False}
ROWS = [{"x": torch.cos(i + 2 * torch.arange(3.0)), "labels": torch.tensor(i)} for i in range(122)]
STEPS = 3 * 21  # with batches of 3, and two in a step


class Notes:
    def __init__(self, pause_s):
        self.pause_s, self.read, self.rates, self.evaluations, self.acted, self.calls = pause_s, [], [], [], [], 0
        self.paired = []

    def batch(self, labels, step, rate):
        time.sleep(self.pause_s)
        self.read += labels.tolist()
        self.rates.append((step, rate))

    def evaluate(self, step, net):
        self.evaluations.append((step, [one.tolist() for one in net.parameters()]))


def optimize(net):
    optimizer = torch.optim.SGD(net.parameters(), 0.01)
    return optimizer, torch.optim.lr_scheduler.LinearLR(optimizer, 1, 0, STEPS)


def with_transformers(notes, folder, resumes=False, per_step=2, **settings):
    class Every(transformers.TrainerCallback):
        def on_step_end(self, args, state, control, **_):
            if state.global_step % 2 == 0:
                notes.acted.append(state.global_step)

    class Paired(transformers.TrainerCallback):
        def on_step_begin(self, args, state, control, **_):
            self.began = time.time()

        def on_step_end(self, args, state, control, **_):
            del self.began
            if state.global_step % 2 == 0:
                notes.paired.append(state.global_step)

    class Each(transformers.TrainerCallback):
        pccl_replay = False

        def on_step_end(self, args, state, control, **_):
            notes.calls += 1

        def on_evaluate(self, args, state, control, **_):
            notes.evaluate(state.global_step, net)

    class Trainer(transformers.Trainer):
        def training_step(self, model, inputs, *rest):
            notes.batch(inputs["labels"], self.state.global_step, self.optimizer.param_groups[0]["lr"])
            return super().training_step(model, inputs, *rest)

        def _get_train_sampler(self, *_):
            return data.SequentialSampler(ROWS)

    net = frameworks.Net()
    arguments = transformers.TrainingArguments(
        folder, num_train_epochs=3, per_device_train_batch_size=3, gradient_accumulation_steps=per_step, use_cpu=True,
        report_to=[], eval_strategy="epoch", save_steps=30,
    )  # fmt: skip
    callbacks = [Every(), pccl.torch.TransformersCallback(pccl.torch.AutoDiLoCo, **PLAIN | settings), Each(), Paired()]
    trainer = Trainer(net, arguments, train_dataset=ROWS, eval_dataset=ROWS[:2], optimizers=optimize(net), callbacks=callbacks)
    assert trainer.train(f"{folder}/checkpoint-30" if resumes else None).global_step == STEPS
    return notes


def with_lightning(notes, folder, resumes=False, **settings):
    class Module(lightning.LightningModule):
        def training_step(self, batch):
            notes.batch(
                batch["labels"], self.global_step, self.trainer.optimizers[0].param_groups[0]["lr"] * 2**self.current_epoch
            )
            return self.net(**batch)["loss"]

        def validation_step(self, batch):
            notes.evaluate(self.global_step, self.net)

        def configure_optimizers(self):
            optimizer, scheduler = optimize(self.net)
            return [optimizer], [{"scheduler": scheduler, "interval": "step"}, torch.optim.lr_scheduler.StepLR(optimizer, 1, 0.5)]

    class Every(lightning.Callback):
        def on_train_batch_end(self, trainer, *_):
            if trainer.global_step % 2 == 0 and trainer.global_step > max(notes.acted, default=0):
                notes.acted.append(trainer.global_step)

    class Paired(lightning.Callback):
        def on_train_batch_start(self, trainer, module, batch, index):
            self.began = time.time()

        def on_train_batch_end(self, trainer, *_):
            del self.began
            if trainer.global_step % 2 == 0:
                notes.paired.append(trainer.global_step)

    class Each(lightning.Callback):
        pccl_replay = False

        def on_train_batch_end(self, *_):
            notes.calls += 1

    module, log = Module(), lightning.pytorch.loggers.CSVLogger(folder)
    module.net = frameworks.Net()
    saving = ModelCheckpoint(folder, "checkpoint-{step}", every_n_train_steps=30, save_top_k=-1, auto_insert_metric_name=False)
    callbacks = [Paired(), pccl.torch.LightningCallback(pccl.torch.AutoDiLoCo, **PLAIN | settings), Every(), Each(), saving]
    callbacks.append(lightning.pytorch.callbacks.EMAWeightAveraging(decay=0.9))
    trainer = lightning.Trainer(
        accelerator="cpu", max_epochs=3, accumulate_grad_batches=2, num_sanity_val_steps=0, callbacks=callbacks, logger=log,
        log_every_n_steps=25,
    )  # fmt: skip
    trainer.fit(
        module, data.DataLoader(ROWS, 3), data.DataLoader(ROWS[:1]), ckpt_path=f"{folder}/checkpoint-30.ckpt" if resumes else None
    )
    with open(f"{log.log_dir}/metrics.csv") as rows:
        assert trainer.global_step == STEPS and "49" in [row["step"] for row in csv.DictReader(rows)]
    return notes


PROGRAMS = pytest.mark.parametrize("program", [with_transformers, with_lightning])


def check_rates(notes):
    assert [rate for _, rate in notes.rates] == pytest.approx([0.01 * (1 - step / STEPS) for step, _ in notes.rates])


def member(number, program, master, folder, settings):
    return program(Notes(0.02 + 0.03 * number), folder / str(number), master=master, **settings)


@PROGRAMS
def test_callbacks_share_the_epochs_and_resume(master, tmp_path, program):
    fast, slow = frameworks.in_processes(2, member, program, master, tmp_path, {"share_epochs": True, "min_peers": 2})
    assert collections.Counter(fast.read + slow.read) == dict.fromkeys(range(122), 3)
    assert fast.evaluations == slow.evaluations and [step for step, _ in slow.evaluations] == [21, 42, 63]
    assert fast.acted == slow.acted == list(range(2, STEPS, 2)) and slow.calls <= len(slow.rates)
    assert set(fast.paired) - {0} == set(slow.paired) - {0} == set(fast.acted)
    [resumed] = frameworks.in_processes(1, member, program, master, tmp_path, {"share_epochs": True, "resumes": True})
    assert resumed.read[-122:] == list(range(122)) and 122 < len(resumed.read) <= 244
    assert [step for step, _ in resumed.evaluations] == [42, 63]
    for notes in (fast, slow, resumed):
        check_rates(notes)


def scaling_member(number, program, master, folder):
    used = []
    step = torch.optim.SGD._init_group
    torch.optim.SGD._init_group = lambda self, group, *rest: used.append(group["lr"]) or step(self, group, *rest)
    settings = {"share_epochs": True, "scale_lr": True, "divide_accumulation": False}  # or no power is left for the rate
    notes = program(Notes(0.03), folder / str(number), master=master, min_peers=2, **settings)
    return notes, used


@PROGRAMS
def test_callbacks_scale_only_the_optimizers_step(master, tmp_path, program):
    for notes, used in frameworks.in_processes(2, scaling_member, program, master, tmp_path):
        check_rates(notes)
        own = [0.01 * (1 - step / STEPS) / 2**epoch for step in range(STEPS) for epoch in range(3)]
        assert any(all(rate != pytest.approx(one) for one in own) for rate in used)
    with pytest.raises(ValueError, match="Pass share_epochs=True"):
        program(Notes(0), tmp_path, scale_lr=True)


def test_larger_steps_than_those_of_the_checkpoint_are_refused(master, tmp_path):
    with_transformers(Notes(0), tmp_path, master=master, share_epochs=True)
    with pytest.raises(ValueError, match="begin in epoch 2 instead of 1"):
        with_transformers(Notes(0), tmp_path, resumes=True, per_step=4, master=master, share_epochs=True)


class Waiting(Notes):
    """The first peer slows down in its second epoch, until the other one trains."""

    def __init__(self, number, folder):
        super().__init__(0)
        self.number, self.folder = number, folder

    def batch(self, labels, step, rate):
        if step > 21:
            (self.folder / f"trains{self.number}").touch()
        self.pause_s = 0.4 if step > 21 and not (self.folder / "trains1").exists() else 0.01
        super().batch(labels, step, rate)


def early_or_late(number, program, master, folder):
    until(lambda: not number or (folder / "trains0").exists())
    return program(Waiting(number, folder), folder / str(number), master=master, share_epochs=True, warmup_steps=0)


@PROGRAMS
def test_newcomer_of_a_callback_enters_the_present_epoch(master, tmp_path, program):
    first, late = frameworks.in_processes(2, early_or_late, program, master, tmp_path)
    assert collections.Counter(first.read + late.read) == dict.fromkeys(range(122), 3) and late.read
    assert late.evaluations == first.evaluations[-len(late.evaluations) :]
    check_rates(late)


@PROGRAMS
def test_cut_epoch_continues_and_callbacks_get_each_step(master, tmp_path, program):
    fast, slow = frameworks.in_processes(2, member, program, master, tmp_path, {"vary_data": False, "min_peers": 2})
    assert len(slow.read) < 3 * 122 and len(set(slow.read)) >= min(len(slow.read) - 6, 122)
    assert fast.evaluations == slow.evaluations
    assert slow.acted == list(range(2, STEPS, 2)) and slow.calls <= len(slow.rates)
    assert set(slow.paired) - {0} == set(slow.acted)


def optimize_manually(number, master):
    class Module(lightning.LightningModule):
        def training_step(self, batch, index):
            notes.batch(batch["labels"], index, 0)
            self.manual_backward(self.net(**batch)["loss"])
            if index % 4 == 3:
                self.optimizers().step()
                self.optimizers().zero_grad()

        def configure_optimizers(self):
            return optimize(self.net)[0]

    notes, module = Notes(0.01), Module()
    module.net, module.automatic_optimization = frameworks.Net(), False
    callbacks = [pccl.torch.LightningCallback(autosave=False, master=master, min_peers=2)]
    trainer = lightning.Trainer(accelerator="cpu", max_epochs=3, callbacks=callbacks, logger=False, enable_checkpointing=False)
    trainer.fit(module, data.DataLoader(ROWS, 3))
    return notes


def test_module_that_accumulates_itself_makes_all_epochs(master):
    first, second = frameworks.in_processes(2, optimize_manually, master)
    assert collections.Counter(first.read + second.read) == dict.fromkeys(range(122), 3)
    assert all(index in (0, before + 1) for (before, _), (index, _) in itertools.pairwise(first.rates))


def with_batch_of_its_own(number, master, folder, has_begun, is_refused):
    class Waits(transformers.TrainerCallback):
        def on_step_end(self, *_, **__):
            has_begun.set()
            is_refused.wait(0.5)

    arguments = transformers.TrainingArguments(
        folder / str(number), num_train_epochs=1, per_device_train_batch_size=2 + 2 * number, use_cpu=True, report_to=[],
        eval_strategy="steps", eval_steps=20, save_steps=20, load_best_model_at_end=True,
    )  # fmt: skip
    callbacks = [Waits(), pccl.torch.TransformersCallback(autosave=False, master=master)]
    trainer = transformers.Trainer(frameworks.Net(), arguments, train_dataset=ROWS, eval_dataset=ROWS[:2], callbacks=callbacks)
    if number == 0:
        return trainer.train().global_step
    assert has_begun.wait(60)
    with pytest.raises(ValueError, match="another best model.* 0.645 epochs.* 0.328"):
        trainer.train()
    is_refused.set()
    return trainer.state.global_step


def test_machine_that_validates_at_other_places_is_refused(master, tmp_path):
    events = frameworks.processes().Event(), frameworks.processes().Event()
    assert frameworks.in_processes(2, with_batch_of_its_own, master, tmp_path, *events) == [61, 0]
