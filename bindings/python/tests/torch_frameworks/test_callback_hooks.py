"""The callbacks with other callbacks of their frameworks, and with frameworks that lack a private name."""

import functools
import inspect
import pathlib
import pickle
import warnings
from typing import Any
from unittest import mock

import lightning
import pccl
import pccl.torch
import pytest
import torch
import transformers
from frameworks import WithLightning, WithTransformers, in_processes, processes
from lightning.pytorch.callbacks import BaseFinetuning, EarlyStopping, GradientAccumulationScheduler, LambdaCallback
from pccl.torch._frameworks._lightning import _patches as _lightning_patches
from pccl.torch._frameworks._transformers import _patches as _transformers_patches
from pccl.torch._frameworks._transformers import _private as _transformers_private
from world import await_newcomer


def fit(program, *callbacks, **options):
    quiet = {"logger": False, "enable_progress_bar": False, "enable_model_summary": False, "enable_checkpointing": False}
    trainer = lightning.Trainer(accelerator="cpu", callbacks=[*callbacks, program.callback], **quiet, **options)
    trainer.fit(program.module, program.loader())
    return trainer


def test_last_round_comes_before_another_callback_replaces_the_model(master, tmp_path):
    program = WithLightning(tmp_path, {"master": master})
    other = LambdaCallback(
        on_train_epoch_end=lambda trainer, _: setattr(trainer, "should_stop", True),
        on_train_end=lambda *_: [one.data.fill_(7) for one in program.net.parameters()],
    )
    assert fit(program, other, max_epochs=5).global_step == 10
    assert all((one == 7).all() for one in program.net.parameters())


def has_uneven_epochs(number, master, folder, late, planned):
    epochs = {}

    def after(step, _):
        epochs[step] = program.module.current_epoch
        if number == 0 and step == 17 and not late.is_set():
            late.set()
            await_newcomer(master)

    def by_hand(trainer, *_):
        trainer.accumulate_grad_batches = 4 if trainer.current_epoch else 1

    program = WithLightning(folder, {"master": master}, after=after)
    assert number == 0 or late.wait(60)
    fit(program, GradientAccumulationScheduler({1: 4}) if planned else LambdaCallback(on_train_batch_start=by_hand), max_epochs=9)
    return epochs, program.weights()


@pytest.mark.parametrize("planned", [True, False])
def test_newcomer_has_the_epoch_of_the_run_if_epochs_differ(master, tmp_path, planned):
    member, newcomer = in_processes(2, has_uneven_epochs, master, tmp_path, processes().Event(), planned)
    assert len(newcomer[0]) > 5 and newcomer[0].items() <= member[0].items() and newcomer[1] == member[1]


def test_common_settings_have_names_and_types():
    assert inspect.signature(pccl.torch.LightningCallback).parameters["sync_every"].annotation == "int | None"
    assert pccl.torch.LightningCallback("CO2", vary_data=False, penalty=2).settings == {"vary_data": False, "penalty": 2}


def test_missing_name_of_lightning_is_an_error(master, tmp_path, monkeypatch):
    monkeypatch.delattr(lightning.pytorch.loops._FitLoop, "_load_combined_loader_states")
    with pytest.raises(RuntimeError, match="cannot find .*_load_combined_loader_states in Lightning"):
        WithLightning(tmp_path, {"master": master}).train()


def test_missing_methods_of_transformers_are_one_error(monkeypatch):
    monkeypatch.delattr(transformers.Trainer, "_run_epoch")
    monkeypatch.delattr(transformers.Trainer, "_maybe_log_save_evaluate")
    with pytest.raises(RuntimeError, match="cannot find Trainer._run_epoch, Trainer._maybe_log_save_evaluate in Transformers"):
        pccl.torch.TransformersCallback()


@pytest.mark.parametrize("table", [_lightning_patches.PATCHES, _transformers_patches.PATCHES], ids=lambda one: one.framework)
def test_each_patch_is_undone_and_its_missing_name_is_reported(master, tmp_path, table):
    if table.framework == "Lightning":
        trainer = lightning.Trainer(accelerator="cpu", logger=False, callbacks=[EarlyStopping("loss")])
    else:
        trainer = WithTransformers(tmp_path, {"master": master}, options={"enable_jit_checkpoint": True}).trainer
        for one in trainer.callback_handler.callbacks:
            getattr(one, "set_trainer", lambda _: None)(trainer)
    for row in table.rows:
        [owner] = row.owners_in(trainer)
        before, applied = getattr(owner, row.name), table.apply(row.stage, trainer, mock.Mock())
        assert getattr(owner, row.name) != before
        applied.undo()
        assert getattr(owner, row.name) == before and row.name not in vars(owner)
        with pytest.MonkeyPatch.context() as patch, warnings.catch_warnings():
            warnings.simplefilter("error")
            for kind in (one for one in type(owner).__mro__ if row.name in vars(one)):
                patch.delattr(kind, row.name)
            with pytest.raises(RuntimeError, match=f"cannot find {row} in"):
                table.apply(row.stage, trainer, mock.Mock())


def test_trainer_can_show_callbacks_another_model_and_other_arguments(master, tmp_path):
    """As SetFit does."""

    def call_event(self, event, args, state, control, **named):
        parts = {"optimizer": self.optimizer, "lr_scheduler": self.lr_scheduler, "train_dataloader": handler.train_dataloader}
        getattr(program.callback, event)(object(), state, control, model=object(), **parts)
        return control

    handler = (program := WithTransformers(tmp_path, {"master": master})).trainer.callback_handler
    handler.call_event = functools.partial(call_event, program.trainer)
    assert program.train() == program.participant.steps == 11 and program.callback.status.outer_steps == 3


def test_missing_name_of_transformers_is_reported(master, tmp_path, monkeypatch):
    WithTransformers(tmp_path, {"master": master}, save_every=6).train()
    monkeypatch.setattr(_transformers_private, "_CHECKPOINT", "renamed")
    with pytest.raises(RuntimeError, match="cannot find the variable 'renamed'.*cannot find the checkpoint"):
        WithTransformers(tmp_path, {"master": master}).train(resume=6)


@pytest.mark.parametrize("framework", ["Lightning", "Transformers"])
def test_pickles_find_a_callback_by_its_released_path(framework: str) -> None:
    stored = f"cpccl.torch._{framework.lower()}\n{framework}Callback\n."
    assert pickle.loads(stored.encode()) is getattr(pccl.torch, f"{framework}Callback")


class Freezes(BaseFinetuning):
    def freeze_before_training(self, module: Any) -> None:
        first, *others = module.parameters()
        first.requires_grad_(False)
        module.configure_optimizers = lambda: torch.optim.SGD(others, lr=0.01)

    def finetune_function(self, *_: Any) -> None:
        """The training ends before anything is unfrozen."""


class MakesItsOwn(pccl.torch.LightningCallback):
    def make_participant(self, model: Any, optimizer: Any, loader: Any, total_steps: int) -> pccl.torch.Participant:
        return pccl.torch.Participant(model, optimizer=optimizer, loader=loader, total_steps=total_steps, **self.settings)


@pytest.mark.parametrize("kind", [pccl.torch.LightningCallback, MakesItsOwn])
def test_trainer_expects_what_a_callback_can_unfreeze(master: str, tmp_path: pathlib.Path, kind: Any) -> None:
    program = WithLightning(tmp_path, {"master": master})
    program.callback = kind(master=master, sync_every=100)
    fit(program, Freezes(), max_steps=2)
    assert program.callback.method.outer_parameters().keys() == dict(program.module.named_parameters()).keys()
