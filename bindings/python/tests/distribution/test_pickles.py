"""Pickles name the classes and functions of pccl.torch by the paths of their modules."""

import io
import pickle
import subprocess
import sys

import pccl.torch
import torch


def test_status_loads_before_any_import_and_without_frameworks() -> None:
    source = r"""
import pickle, sys
assert pickle.loads(b"cpccl.torch._status\nTrainerStatus\n.") is sys.modules["pccl.torch"].TrainerStatus
assert not {"lightning", "transformers"} & sys.modules.keys()"""
    assert subprocess.run([sys.executable, "-c", source]).returncode == 0


def test_status_keeps_the_path_that_safe_globals_compare() -> None:
    status = pccl.torch.Local(torch.nn.Linear(1, 1)).status
    assert b"cpccl.torch._status\nTrainerStatus\n" in pickle.dumps(status, 2)
    torch.save(status, file := io.BytesIO())
    with torch.serialization.safe_globals([pccl.torch.TrainerStatus]):
        assert torch.load(io.BytesIO(file.getvalue()), weights_only=True) == status
