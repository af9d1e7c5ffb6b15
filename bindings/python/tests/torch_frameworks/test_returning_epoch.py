"""A machine that sleeps from the first epoch until the last must train there with the values of the last epoch's start."""

import os
import signal
import time

import frameworks
import lightning
import pccl.torch
import pytest
import torch
import transformers
from torch.utils import data
from world import until

ROWS = [{"x": torch.cos(row + 2 * torch.arange(3.0)), "labels": torch.tensor(row)} for row in range(60)]
EPOCHS = 3


class Machine:
    """Machine 1 stops its own process in its fifth batch. Machine 0 wakes it in the last epoch, and waits for its return."""

    def __init__(self, number, folder):
        self.number, self.folder = number, folder
        self.epoch = 0
        """The number that the program's code for the start of an epoch has seen last."""
        self.batches = []
        """That number and the run's step, for each batch."""
        self.missed = []

    def batch(self, step):
        self.batches.append((self.epoch, step))
        is_last_epoch = step >= (EPOCHS - 1) * len(ROWS)
        if self.number == 0 and not (self.folder / "pid").exists():
            (self.folder / "founded").touch()
            time.sleep(0.3)
        elif self.number == 1 and len(self.batches) == 5:
            (self.folder / "pid").write_text(str(os.getpid()))
            os.kill(os.getpid(), signal.SIGSTOP)
        elif self.number == 1 and is_last_epoch:
            (self.folder / "returned").touch()
        elif self.number == 0 and is_last_epoch and not (self.folder / "returned").exists():
            os.kill(int((self.folder / "pid").read_text()), signal.SIGCONT)
            time.sleep(0.3)
        time.sleep(0.05 if self.number else 0.01)


def own_loop(machine, **settings):
    net = frameworks.Net()
    optimizer = torch.optim.SGD(net.parameters(), 0.01)
    scheduler = torch.optim.lr_scheduler.StepLR(optimizer, 1, 0.5)
    parts = {"optimizer": optimizer, "scheduler": scheduler, "loader": data.DataLoader(ROWS), "epochs": EPOCHS}
    with pccl.torch.Participant(net, **parts, **settings) as peer:
        for machine.epoch in peer.epochs():
            for batch in peer.batches():
                assert scheduler.get_last_lr() == [0.01 / 2**machine.epoch]
                machine.batch(peer.steps)
                net(**batch)["loss"].backward()
                optimizer.step()
                optimizer.zero_grad()
                peer.step()
            scheduler.step()
            machine.missed.append((machine.epoch, peer.missed_epoch))


def with_transformers(machine, **settings):
    class Hooks(transformers.TrainerCallback):
        pccl_replay = False

        def on_epoch_begin(self, args, state, control, **_):
            machine.epoch = int(state.epoch)

        def on_step_begin(self, args, state, control, **_):
            machine.batch(state.global_step)

    arguments = transformers.TrainingArguments(
        machine.folder / str(machine.number), num_train_epochs=EPOCHS, per_device_train_batch_size=1, use_cpu=True,
        report_to=[], save_strategy="no", disable_tqdm=True,
    )  # fmt: skip
    callbacks = [pccl.torch.TransformersCallback(autosave=False, **settings), Hooks()]
    transformers.Trainer(frameworks.Net(), arguments, train_dataset=ROWS, callbacks=callbacks).train()


def with_lightning(machine, **settings):
    class Module(lightning.LightningModule):
        def on_train_epoch_start(self):
            machine.epoch = self.current_epoch

        def training_step(self, batch):
            machine.batch(self.global_step)
            return self.net(**batch)["loss"]

        def configure_optimizers(self):
            return torch.optim.SGD(self.parameters(), 0.01)

    module = Module()
    module.net = frameworks.Net()
    callbacks = [pccl.torch.LightningCallback(autosave=False, **settings)]
    trainer = lightning.Trainer(
        accelerator="cpu", max_epochs=EPOCHS, callbacks=callbacks, logger=False, enable_checkpointing=False
    )
    trainer.fit(module, data.DataLoader(ROWS))


def live(number, program, master, folder):
    if number == 1:
        # If the sleeper had founded the run alone, the other machine would wait for its return.
        until((folder / "founded").exists, 60, "the first batch of machine 0")
    machine = Machine(number, folder)
    program(machine, master=master)
    return machine


@pytest.mark.parametrize("program", [own_loop, with_transformers, with_lightning])
def test_sleeper_begins_the_epoch_of_the_run(master, tmp_path, program):
    awake, sleeper = frameworks.in_processes(2, live, program, master, tmp_path)
    assert sleeper.batches[-1][0] == EPOCHS - 1
    assert [epoch for epoch, _ in sleeper.batches] == [step // len(ROWS) for _, step in sleeper.batches]
    if program is own_loop:
        assert awake.missed == [(0, False), (1, False), (2, False)] and sleeper.missed == [(0, True), (2, False)]
