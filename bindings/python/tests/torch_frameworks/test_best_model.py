"""The run owns its best model and its progress: late machines, machines with one folder, and checkpoints without PCCL's state."""

import itertools
import os
import time

import lightning
import pccl.torch
import pytest
import torch
import transformers
from frameworks import in_processes, processes
from lightning.pytorch.callbacks import EarlyStopping, ModelCheckpoint
from pccl.torch._frameworks._transformers import _best as _transformers_best
from pccl.torch._loop._data_check import describe_validation, validate_alike
from torch import nn
from world import await_newcomer

ROWS, EPOCHS, PATIENCE = [{"labels": torch.tensor(float(row))} for row in range(16)], 12, 5


class Net(nn.Module):
    """Each batch raises the weight. The metric is best after the second epoch."""

    def __init__(self, on_batch):
        super().__init__()
        self.weight, self.on_batch = nn.Parameter(torch.zeros(1)), on_batch

    def forward(self, labels):
        if self.training:
            self.on_batch(self.weight.item())
        return {"loss": -self.weight.sum() * (1 + labels.mean() / 1000) if self.training else (self.weight.sum() - 2).abs()}

    def optimizer(self):
        return torch.optim.SGD(self.parameters(), 1 / len(ROWS))


def with_transformers(net, folder, settings, resume=None, stops=True):
    arguments = transformers.TrainingArguments(
        folder, num_train_epochs=EPOCHS, per_device_train_batch_size=1, lr_scheduler_type="constant", max_grad_norm=0,
        eval_strategy="epoch", save_strategy="epoch", load_best_model_at_end=stops, save_total_limit=1 if stops else None,
        use_cpu=True, report_to=[], disable_tqdm=True, label_names=["labels"], prediction_loss_only=True,
    )  # fmt: skip
    callbacks = [pccl.torch.TransformersCallback(autosave=False, **settings)] if settings else []
    callbacks += [transformers.EarlyStoppingCallback(PATIENCE)] * stops
    trainer = transformers.Trainer(
        net, arguments, train_dataset=ROWS, eval_dataset=ROWS[:1], optimizers=(net.optimizer(), None), callbacks=callbacks
    )
    return trainer.train(resume).global_step // len(ROWS), net.weight.item()


def with_lightning(net, folder, settings):
    class Module(lightning.LightningModule):
        def training_step(self, batch):
            return self.net(**batch)["loss"]

        def validation_step(self, batch):
            self.log("metric", self.net(**batch)["loss"], batch_size=1)

        def configure_optimizers(self):
            return net.optimizer()

    (module := Module()).net, saver = net, ModelCheckpoint(folder, monitor="metric")
    callbacks = [pccl.torch.LightningCallback(autosave=False, **settings), saver, EarlyStopping("metric", patience=PATIENCE)]
    quiet = {"logger": False, "enable_progress_bar": False, "enable_model_summary": False, "num_sanity_val_steps": 0}
    trainer = lightning.Trainer(accelerator="cpu", max_epochs=EPOCHS, callbacks=callbacks, **quiet)
    trainer.fit(module, torch.utils.data.DataLoader(ROWS), torch.utils.data.DataLoader(ROWS[:1]))
    return trainer.current_epoch, torch.load(saver.best_model_path)["state_dict"]["net.weight"].item()


def member_or_late(number, program, master, folders, late, batch):
    batches = itertools.count(1)

    def on_batch(weight):
        assert number == 0 or weight > 1, "this machine has begun another run"
        time.sleep(0.02)
        if number == 0 and next(batches) == batch:
            late.set()
            await_newcomer(master)

    assert number == 0 or late.wait(50)
    return program(Net(on_batch), str(folders[number]), {"master": master})


@pytest.mark.parametrize("program", [with_transformers, with_lightning])
@pytest.mark.parametrize(
    ("batch", "shares_folder"), [(3 * 16 + 2, True), pytest.param(3 * 16, False, marks=pytest.mark.slow), (2 * 16, False)]
)
def test_late_machine_stops_with_the_run_and_has_its_best_model(master, tmp_path, program, batch, shares_folder):
    folders = [tmp_path / "a", tmp_path / ("a" if shares_folder else "b")]
    member, late = in_processes(2, member_or_late, program, master, folders, processes().Event(), batch)
    assert member == late and member == (2 + PATIENCE, pytest.approx(2, abs=0.05))
    assert [name for name in os.listdir(folders[0]) if name.startswith("_pccl-needs")] == []


def without_room(number, master, folders, late):
    _transformers_best.MOST_ATTACHED = 1
    try:
        return round(member_or_late(number, with_transformers, master, folders, late, 3 * 16 + 2)[1])
    except RuntimeError as error:
        return "refuses" if "lacks the run's best model" in str(error) else str(error)


@pytest.mark.parametrize(("folder", "late"), [pytest.param("a", 2, marks=pytest.mark.slow), ("b", "refuses")])
def test_machine_without_the_best_weights_finds_them_or_exports_nothing(master, tmp_path, folder, late):
    assert in_processes(2, without_room, master, [tmp_path / "a", tmp_path / folder], processes().Event()) == [2, late]


def test_other_validation_data_are_seen():
    own = describe_validation([ROWS[:8]])
    assert [validate_alike(own, describe_validation([other])) for other in (ROWS[:8], ROWS[8:], ROWS)] == [True, False, False]


def empty_or_resumed(number, master, folder, began):
    def on_batch(weight):
        weights.append(weight)
        began.set()
        time.sleep(0.02)
        # The resumed machine displaces the empty one, and must not finish before that one has returned.
        if (number == 0 and weight < 5 and len(weights) == 8) or (number == 1 and len(weights) == 1):
            await_newcomer(master)

    weights, checkpoint = [], f"{folder}/plain/checkpoint-{8 * len(ROWS)}"
    if number:
        with_transformers(Net(lambda _: None), f"{folder}/plain", None, stops=False)
        assert began.wait(50)
    return *with_transformers(Net(on_batch), f"{folder}/{number}", {"master": master}, checkpoint * number or None, False), len(
        weights
    )


def test_checkpoint_without_pccl_wins_over_a_group_that_began_from_nothing(master, tmp_path):
    empty, resumed = in_processes(2, empty_or_resumed, master, tmp_path, processes().Event())
    assert empty[:2] == resumed[:2] and empty[0] == EPOCHS and empty[1] > 9 and empty[2] + resumed[2] < 7 * len(ROWS)
