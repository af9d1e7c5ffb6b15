"""Connects a program to check/compare.py, which runs it in three roles: alone, and as the first and the second machine."""

import hashlib
import json
import os
import pathlib
import signal
import time

import older_torch
import torch
from torch.distributed.tensor import DTensor

import pccl

ROLE = os.getenv("GPU_CHECK_ROLE", "alone")
IS_ALONE = ROLE == "alone"
IS_SECOND = ROLE == "second"
KILL_MARK = pathlib.Path("killed")
BATCH_S = 0.02
older_torch.adapt()


def act_as_larger_model() -> None:
    """Lengthens a machine's batch, so that a round has as few steps as with a real model, and the run has many rounds."""
    if not IS_ALONE:
        time.sleep(BATCH_S)


class Kill:
    """Kills the second machine after a number of its own steps, and only in its first start. With None, it kills nobody."""

    def __init__(self, after_steps: int | None) -> None:
        self._after_steps = after_steps
        self._steps = 0

    def count_step(self) -> None:
        self._steps += 1
        if IS_SECOND and self._steps == self._after_steps and not KILL_MARK.exists():
            KILL_MARK.touch()
            os.kill(os.getpid(), signal.SIGKILL)


def require_direct_use(device: str) -> None:
    """Fails if PCCL has gone through the host, which gives right results and would hide a fault of the GPU code."""
    if device == "cuda":
        probe = torch.empty(1, device=device)
        problem = pccl.cuda.unavailable_reason() or pccl._pccl.gpu_problem(probe.data_ptr())
        assert not problem, problem


def report(model: torch.nn.Module, loss: torch.Tensor, device: str) -> None:
    if not IS_ALONE:
        require_direct_use(device)
    digest = hashlib.sha256()
    for parameter in model.parameters():
        values = parameter.to_local() if isinstance(parameter, DTensor) else parameter
        digest.update(values.detach().float().cpu().contiguous().numpy())
    result = {"loss": loss.item(), "digest": digest.hexdigest()[:16], "was_killed": KILL_MARK.exists()}
    pathlib.Path("result.json").write_text(json.dumps(result))
