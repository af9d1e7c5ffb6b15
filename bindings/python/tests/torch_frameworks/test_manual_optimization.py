"""Lightning modules that call their optimizers themselves, and not once in each batch, in runs that share their epochs."""

import time
from fractions import Fraction

import lightning
import pccl.torch
import pytest
import torch
from frameworks import in_processes
from lightning.pytorch.callbacks import LambdaCallback
from pccl.torch._frameworks._lightning._pace import UpdatePace
from torch import nn
from torch.utils import data

# The numbers of batches after which each optimizer steps, and the batches that 60 updates need.
PATTERNS = {"accumulates": ((4,), 240), "generator and critic": ((1, 5), 50), "each batch": ((1, 1), 30)}
UPDATES = 60


class Module(lightning.LightningModule):
    def __init__(self, periods, pause_s):
        super().__init__()
        self.automatic_optimization = False
        self.parts = nn.ParameterList(torch.ones(4) for _ in periods)
        self.periods, self.pause_s, self.seen = periods, pause_s, []

    def training_step(self, batch):
        time.sleep(self.pause_s)
        self.seen.append(self.global_step)
        self.manual_backward(sum((one - batch.cos()).square().mean() for one in self.parts))
        optimizers = self.optimizers() if len(self.periods) > 1 else [self.optimizers()]
        for optimizer, period in zip(optimizers, self.periods, strict=True):
            if len(self.seen) % period == 0:
                optimizer.step()
                optimizer.zero_grad()

    def configure_optimizers(self):
        return [torch.optim.SGD([one], 0.01) for one in self.parts]


def fit(master, pattern, limits, pause_s=0.0, callbacks=(), ckpt_path=None, **settings):
    module = Module(PATTERNS[pattern][0], pause_s)
    own = [pccl.torch.LightningCallback(share_epochs=True, autosave=False, master=master, **settings)] if master else []
    trainer = lightning.Trainer(
        accelerator="cpu", callbacks=[*own, *callbacks], logger=False, enable_checkpointing=False, enable_progress_bar=False,
        enable_model_summary=False, **limits,
    )  # fmt: skip
    trainer.fit(module, data.DataLoader(torch.arange(100.0)), ckpt_path=ckpt_path)
    return module.seen, trainer.global_step, [one.tolist() for one in module.parts]


@pytest.mark.parametrize("pattern", PATTERNS)
def test_lone_machine_makes_the_updates_of_the_script_alone(master, pattern):
    assert fit(master, pattern, {"max_steps": UPDATES})[:2] == fit(None, pattern, {"max_steps": UPDATES})[:2]


def member(number, master, pattern, limits, callbacks=()):
    pause_s = 0.01 if pattern == "accumulates" else 0.04
    return fit(master, pattern, limits, pause_s * (1 + number), callbacks, min_peers=2)


@pytest.mark.parametrize("pattern", PATTERNS)
def test_fleet_ends_with_the_batches_of_the_script_alone(master, pattern):
    (first, step, model), (second, other_step, other_model) = in_processes(2, member, master, pattern, {"max_steps": 3 * UPDATES})
    # The run takes its length from the updates per batch that a machine has measured. Nine batches have 10 instead of 10.8.
    most = 1.08 if pattern == "generator and critic" else 1.05
    assert 0.95 <= (len(first) + len(second)) / (3 * PATTERNS[pattern][1]) <= most
    assert model == other_model and step == other_step == 3 * UPDATES


def steps_at_middle_and_end(number, master):
    at_starts = []
    noting = LambdaCallback(on_train_epoch_start=lambda trainer, _: at_starts.append(trainer.global_step))
    _, step, _ = member(number, master, "accumulates", {"max_epochs": 4}, [noting])
    return [at_starts[2], step]


def test_global_step_follows_the_updates_through_the_epochs(master):
    for steps in in_processes(2, steps_at_middle_and_end, master):
        assert steps == pytest.approx([50, 100], abs=12)


class Saver(lightning.Callback):
    """Saves beyond the length that one update in each batch would give, and then ends the program."""

    def __init__(self, path):
        self.path = path

    def on_train_batch_end(self, trainer, *_):
        if trainer.global_step == UPDATES // 2:
            trainer.save_checkpoint(self.path)
            raise InterruptedError


def test_resumed_run_keeps_its_length(master, tmp_path):
    with pytest.raises(InterruptedError):
        fit(master, "accumulates", {"max_steps": UPDATES}, callbacks=[Saver(tmp_path / "state.ckpt")])
    seen, step, _ = fit(master, "accumulates", {"max_steps": UPDATES}, ckpt_path=tmp_path / "state.ckpt")
    assert step == UPDATES and len(seen) == pytest.approx(120, abs=8)


def test_first_batches_of_a_newcomer_do_not_outweigh_the_pace_of_the_run():
    (pace := UpdatePace(Fraction(1))).inherit(60)
    assert pace.skip(30) == 30
    for updates in (0, 0, 0, 0, 0, 0, 1):
        pace.note_step(updates)
        assert 120 <= pace.steps_for(120) <= 132


class Gate(lightning.Callback):
    """The first machine opens the way for the second, and waits with slow batches until that has joined."""

    def __init__(self, path):
        self.path = path

    def on_train_batch_end(self, trainer, *_):
        if trainer.global_step >= UPDATES // 2 and trainer.callbacks[0].status.world_size == 1:
            self.path.touch()
            time.sleep(0.2)


def early_or_late(number, master, path):
    while number and not path.exists():
        time.sleep(0.01)
    return fit(master, "accumulates", {"max_steps": UPDATES}, 0.01, [] if number else [Gate(path)])


def test_newcomer_takes_the_length_and_the_count_of_the_run(master, tmp_path):
    (first, _, model), (second, step, other_model) = in_processes(2, early_or_late, master, tmp_path / "open")
    assert UPDATES // 2 <= second[0] < UPDATES and step == UPDATES
    assert model == other_model and len(first) + len(second) == pytest.approx(240, rel=0.05)
