"""An autosave of Lightning runs no code from its file, unless the user allows that."""

import argparse
import fractions
import pickle

import lightning
import numpy
import pccl.torch
import pytest
import torch
from pccl.torch._checkpoint._autosaves import _autosave_folder

ALLOW = "TORCH_FORCE_NO_WEIGHTS_ONLY_LOAD"


class Module(lightning.LightningModule):
    def __init__(self, ratio=fractions.Fraction(1, 3), options=argparse.Namespace(width=1)):  # noqa: B008
        super().__init__()
        self.save_hyperparameters()
        self.weight = torch.nn.Parameter(torch.zeros(()))
        self.batches = 0

    def training_step(self, batch):
        self.batches += 1
        return -self.weight

    def configure_optimizers(self):
        optimizer = torch.optim.SGD(self.parameters(), 0.1)
        return [optimizer], [torch.optim.lr_scheduler.LambdaLR(optimizer, numpy.cos)]


class WithOwnClass(lightning.Callback):
    def state_dict(self):
        return {"share": fractions.Fraction(1, 2)}


@pytest.fixture
def fit(tmp_path, monkeypatch):
    monkeypatch.setenv("PCCL_OLD_RUN", "load")

    def run(*callbacks):
        _autosave_folder.stages.__init__()
        with pccl.MasterNode("127.0.0.1:0") as master:
            master.run()
            own = pccl.torch.LightningCallback(master=master.join_string, share_epochs=True, autosave=True)
            quiet = dict.fromkeys(("logger", "enable_checkpointing", "enable_progress_bar"), False)
            trainer = lightning.Trainer(
                accelerator="cpu", max_epochs=1, default_root_dir=tmp_path, callbacks=[own, *callbacks], **quiet
            )
            trainer.fit(module := Module(), torch.utils.data.DataLoader(range(4)))
        return module.batches, round(module.weight.item(), 3)

    return run


def test_hyperparameters_and_numpy_need_no_pickle(fit):
    with torch.serialization.safe_globals([argparse.Namespace]):
        assert [fit(), fit()] == [(4, 0.4), (0, 0.4)]
        assert argparse.Namespace in torch.serialization.get_safe_globals(), "the program's own permission is gone"


def test_state_that_needs_pickle_needs_the_setting(fit, monkeypatch):
    with pytest.raises(TypeError, match=f"state of WithOwnClass has fractions.Fraction.*{ALLOW}=1"):
        fit(WithOwnClass())
    with monkeypatch.context() as allowed:
        allowed.setenv(ALLOW, "1")
        assert [fit(WithOwnClass()), fit(WithOwnClass())] == [(4, 0.4), (0, 0.4)]
    with pytest.raises(pickle.UnpicklingError, match=f"has pickled objects.*{ALLOW}=1"):
        fit(WithOwnClass())
