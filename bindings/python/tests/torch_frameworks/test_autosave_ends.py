"""What surrounds an autosave in the real frameworks: a departure, the next start, and another experiment."""

import contextlib
import glob
import os
import shutil
import threading
import time
import types

import lightning
import pccl.torch
import pytest
import torch
import transformers
from pccl.torch._checkpoint._autosaves import _autosave_folder
from saving import pace
from torch.utils import data
from world import until

ROWS = [{"labels": row} for row in torch.randn(40, 4, generator=torch.Generator().manual_seed(0))]
EPOCH = 10


class Net(torch.nn.Linear):
    """It calls `before_step` with the number of each of its own steps."""

    def __init__(self, before_step=lambda _: None):
        super().__init__(4, 4)
        self.before_step, self.steps, self.validated = before_step, 0, []

    def forward(self, labels):
        if self.training:
            self.steps += 1
            self.before_step(self.steps)
        return {"loss": (super().forward(labels) - labels.square()).square().mean()}


def with_transformers(net, folder, master, score, epochs=9, rate=0.01, rows=ROWS, continues=False):
    """`score` gives the validation loss for a step. Returns the last step and the best checkpoint."""

    class Scored(transformers.Trainer):
        def evaluation_loop(self, *arguments, **named):
            net.validated.append(self.state.global_step)
            (result := super().evaluation_loop(*arguments, **named)).metrics["eval_loss"] = score(self.state.global_step)
            return result

    arguments = transformers.TrainingArguments(
        folder, num_train_epochs=epochs, per_device_train_batch_size=4, eval_strategy="epoch", save_strategy="epoch",
        save_total_limit=2, load_best_model_at_end=True, use_cpu=True, report_to=[], disable_tqdm=True,
    )  # fmt: skip
    callbacks = [transformers.EarlyStoppingCallback(3), pccl.torch.TransformersCallback(**settings_for(master))]
    optimizers = torch.optim.SGD(net.parameters(), rate), None
    trainer = Scored(net, arguments, train_dataset=rows, eval_dataset=ROWS[:4], callbacks=callbacks, optimizers=optimizers)
    with contextlib.suppress(pccl.torch.Unfinished):
        trainer.train(resume_from_checkpoint=continues)
    return trainer.state.global_step, trainer.state.best_model_checkpoint


def with_lightning(net, folder, master, score, epochs=9, rate=0.01, rows=ROWS, continues=False):
    class Module(lightning.LightningModule):
        def training_step(self, batch):
            return self.net(**batch)

        def validation_step(self, batch):
            net.validated.append(self.global_step)
            self.log("score", score(self.global_step), batch_size=4)

        def configure_optimizers(self):
            return torch.optim.SGD(self.parameters(), self.settings.pop("rate"))

    (module := Module()).net, module.settings = net, {"rate": rate}
    saver = lightning.pytorch.callbacks.ModelCheckpoint(folder, monitor="score")
    callbacks = [pccl.torch.LightningCallback(**settings_for(master)), saver, lightning.pytorch.callbacks.EarlyStopping("score")]
    trainer = lightning.Trainer(
        max_epochs=epochs, default_root_dir=folder, callbacks=callbacks, accelerator="cpu", logger=False, num_sanity_val_steps=0,
        enable_progress_bar=False, enable_model_summary=False,
    )  # fmt: skip
    own = glob.glob(f"{folder}/*.ckpt")[0] if continues is True else continues or None
    with contextlib.suppress(pccl.torch.Unfinished):
        trainer.fit(module, data.DataLoader(rows, 4), data.DataLoader(ROWS[:4], 4), ckpt_path=own)
    return trainer.global_step, saver.best_model_path


def settings_for(master):
    _autosave_folder.stages.__init__()  # each training stands for a start of its own
    return {"master": master.join_string, "share_epochs": True, "autosave": True}


@pytest.fixture(autouse=True)
def seeded(monkeypatch):
    """Without a seed, other samples of Transformers could be another shuffle."""
    monkeypatch.setattr("pccl.torch._frameworks._transformers._autosave.first_seed", lambda: 0)


@pytest.fixture(params=[with_transformers, with_lightning], ids=["transformers", "lightning"])
def train(request):
    return request.param


@pytest.fixture
def start(train, tmp_path):
    """Each start has a new master, which pauses the run before the start's step number `pause_at`."""

    def run(score=lambda step: -step, pause_at=0, **choices):
        with pccl.MasterNode("127.0.0.1:0") as master:

            def before_step(step):
                if step == pause_at:
                    master.command("pause")
                    until(lambda: master.status()["order"], 30, "the order")
                time.sleep(0.1 if 0 < pause_at <= step else 0)

            master.run()
            return *train(net := Net(before_step), str(tmp_path / "out"), master, score, **choices), net

    return run


def test_departure_keeps_the_best_model_and_the_patience(start):
    def score(step):
        """A validation within an epoch would be the best of all."""
        return -1.0 if step % EPOCH else float(step)

    left_at, _, first = start(score, pause_at=2 * EPOCH + 1)
    assert first.validated == [EPOCH, 2 * EPOCH] and left_at < 3 * EPOCH
    stopped_at, best, second = start(score)
    assert second.validated == [3 * EPOCH, 4 * EPOCH] and stopped_at == 4 * EPOCH
    assert os.path.exists(best) and best.removesuffix(".ckpt").endswith(str(EPOCH))


def test_other_optimizer_or_data_leave_an_unfinished_run_aside(start, capfd):
    left_at, *_ = start(pause_at=2, epochs=2)
    assert start(epochs=2, rate=0.02)[2].steps == 2 * EPOCH
    assert "as it is: the optimizer's lr is 0.02 instead of 0.01. To resume" in capfd.readouterr().err
    assert start(epochs=2, rows=data.Subset(ROWS, [0, *range(39)]))[2].steps == 2 * EPOCH
    assert start(epochs=2)[2].steps == 2 * EPOCH - left_at


def test_script_continues_its_own_finished_checkpoint(start):
    start(epochs=1)
    step, _, net = start(epochs=3, continues=True)
    assert (step, net.steps) == (3 * EPOCH, 2 * EPOCH)


def test_autosave_of_another_experiment_replaces_no_model(start, train, tmp_path):
    start(pause_at=EPOCH + 1, epochs=3)
    errors = []

    def come_back():
        try:
            train(Net(), str(tmp_path / "out"), master, lambda step: -step, epochs=3)
        except pccl.PCCLError as error:
            errors.append(str(error))

    def before_step(step):
        if step == 2:
            newcomer.start()
            # Two threads must not build their trainers at once. The master can also refuse the newcomer before it lists it.
            until(lambda: errors or master.status()["newcomers"] or len(master.status()["members"]) > 1, 60)
        if step >= 2:
            newcomer.join(0.3)

    newcomer = threading.Thread(target=come_back)
    with pccl.MasterNode("127.0.0.1:0") as master:
        master.run()
        step, _ = train(net := Net(before_step), str(tmp_path / "other"), master, lambda step: -step, epochs=3, rate=0.001)
        newcomer.join()
    assert step == net.steps == 3 * EPOCH and "or their experiments" in errors[0]


def test_finished_autosave_of_another_job_needs_an_answer(start, monkeypatch):
    start(epochs=1)
    with pytest.raises(FileExistsError, match="another job has finished this training.*PCCL_OLD_RUN=load"):
        start(epochs=1)
    for answer, steps in (("load", 0), ("ignore", EPOCH), ("load", 0)):
        monkeypatch.setenv("PCCL_OLD_RUN", answer)
        assert start(epochs=1)[2].steps == steps


def test_named_checkpoint_is_obeyed_once(start):
    _, best, _ = start(float, pause_at=2 * EPOCH + 1, epochs=3)
    left_at, _, again = start(float, pause_at=EPOCH + 1, epochs=3, continues=best)
    assert left_at - again.steps == EPOCH
    assert start(float, epochs=3, continues=best)[2].steps == 3 * EPOCH - left_at


def test_late_machine_trains_no_second_model(train, tmp_path, monkeypatch):
    def steps(folder, **choices):
        train(net := Net(), str(tmp_path / folder), master, lambda step: -step, epochs=1, **choices)
        return net.steps

    with pccl.MasterNode("127.0.0.1:0") as master:
        master.run()
        assert [steps("first"), steps("late"), steps("other experiment", rate=0.02)] == [EPOCH, 0, EPOCH]
        monkeypatch.setenv("PCCL_OLD_RUN", "ignore")
        assert steps("once more", rate=0.02) == EPOCH


def test_autosaves_give_way_to_the_programs_own_checkpoints(train, tmp_path, monkeypatch, capfd):
    def disk_usage(_):
        """The disk is full as long as it has an autosave."""
        return types.SimpleNamespace(total=1 << 30, free=0 if glob.glob(f"{tmp_path}/_pccl/*/0*/*") else 1 << 30)

    monkeypatch.setattr(shutil, "disk_usage", disk_usage)
    pace(monkeypatch, 0)
    found = []
    free_at_own_saves = []
    save = torch.save

    def noting_save(state, file, **named):
        if folders and not folders[0].is_writing:
            free_at_own_saves.append(disk_usage(None).free)
        save(state, file, **named)

    folders = []
    add = _autosave_folder.AutosaveFolder.add
    monkeypatch.setattr(_autosave_folder.AutosaveFolder, "add", lambda *a, **n: folders.append(a[0]) or add(*a, **n))
    monkeypatch.setattr(torch, "save", noting_save)
    net = Net(lambda _: found.append(disk_usage(None).free == 0))
    with pccl.MasterNode("127.0.0.1:0") as master:
        master.run()
        train(net, str(tmp_path), master, lambda step: -step, epochs=2)
    # The program's own checkpoint ends the first epoch, and the final autosave stays.
    assert any(found[:EPOCH]) and disk_usage(None).free == 0
    assert "is nearly full" in capfd.readouterr().err and free_at_own_saves[0]
