"""A callback without settings does what `pccl-run --share` does, where that is possible."""

import pccl.torch
import pytest
from frameworks import WithLightning, WithTransformers
from pccl.torch._checkpoint._autosaves import _autosave_folder

IN_EPOCHS = {WithTransformers: {"max_steps": -1, "num_train_epochs": 1}, WithLightning: {"max_steps": -1, "max_epochs": 1}}
both = pytest.mark.parametrize("kind", IN_EPOCHS)


@pytest.fixture
def make(kind, master, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    _autosave_folder.stages.__init__()
    unset = {"master": master, "share_epochs": None, "autosave": None}
    return lambda **choices: kind(tmp_path, unset, "AutoDiLoCo", **choices)


@both
def test_epochs_are_shared_and_saved(kind, make, tmp_path):
    (program := make(options=IN_EPOCHS[kind])).train()
    assert program.participant.status.epoch == 1 and "pccl/lr_factor" in program.participant.metrics()
    assert any(tmp_path.glob("_pccl/*/*/whole.json"))


@both
@pytest.mark.parametrize("iterable", [False, True])
def test_max_steps_are_shared(make, iterable):
    assert (program := make(iterable=iterable)).train() == program.steps == len(program.net.seen)
    assert "pccl/lr_factor" in program.participant.metrics()


@pytest.mark.parametrize("name", ["TransformersCallback", "LightningCallback"])
def test_setting_of_rounds_selects_diloco(name):
    assert getattr(pccl.torch, name)()._method is pccl.torch.AutoDiLoCo
    assert getattr(pccl.torch, name)(sync_every=5)._method is pccl.torch.DiLoCo
