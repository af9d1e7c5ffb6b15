"""Pickles and configuration files name the modules of pccl.torch by the paths that those had in a release."""

import importlib
import io
import pickle
import subprocess
import sys

import pccl.torch
import pytest
import torch
from pccl.torch._old_names import _MODULES


def test_earlier_paths_give_the_present_modules() -> None:
    for old, new in _MODULES.items():
        if old not in ("pccl.torch._lightning", "pccl.torch._transformers"):
            assert importlib.import_module(old) is importlib.import_module(new) and sys.modules[new].__spec__.name == new
    with pytest.raises(ModuleNotFoundError):
        importlib.import_module("pccl.torch._never_released")


def test_pickle_loads_before_any_import_and_without_frameworks() -> None:
    source = r"""
import pickle, sys
assert pickle.loads(b"cpccl.torch._participant\nParticipant\n.") is sys.modules["pccl.torch"].Participant
assert not {"lightning", "transformers"} & sys.modules.keys()"""
    assert subprocess.run([sys.executable, "-c", source]).returncode == 0


def test_status_keeps_the_path_that_safe_globals_compare() -> None:
    status = pccl.torch.Local(torch.nn.Linear(1, 1)).status
    assert b"cpccl.torch._status\nTrainerStatus\n" in pickle.dumps(status, 2)
    torch.save(status, file := io.BytesIO())
    with torch.serialization.safe_globals([pccl.torch.TrainerStatus]):
        assert torch.load(io.BytesIO(file.getvalue()), weights_only=True) == status
