"""A `Participant` with `checkpoint_dir` on a host of the lab. It is a fork, because importing PyTorch takes seconds."""

from __future__ import annotations

import base64
import multiprocessing
import os
import pathlib
import signal
import time

import lab as netlab
import torch
from marks import MARKS

from pccl import PCCLError
from pccl.torch import AutoDiLoCo, Participant

FIRST_STEP = 5000
"""The run begins here, so that a run of empty machines does not pass it and rightly win."""

torch.set_num_threads(1)
torch.optim.SGD([torch.zeros(1)], lr=1.0).step()  # the first optimizer imports more modules


def train(master: str, directory: pathlib.Path, mark: int, step_s: float, first_step: int) -> None:
    def report(kind: str) -> None:
        values = base64.b64encode(model["marks"].detach().numpy().tobytes()).decode()
        print(kind, peer.steps, time.monotonic(), values, flush=True)

    torch.manual_seed(mark)
    model = torch.nn.ParameterDict({"marks": torch.zeros(MARKS), "weights": torch.randn(1 << 16)})
    optimizer = torch.optim.SGD(model.parameters(), lr=1.0)
    model["weights"].grad, model["marks"].grad = 1e-3 * torch.randn(1 << 16), torch.zeros(MARKS)
    model["marks"].grad[mark] = -1
    peer = Participant(AutoDiLoCo, model, optimizer=optimizer, master=master, checkpoint_dir=directory)
    try:
        peer.join(first_step)
    except PCCLError as error:
        if "its machine goes away" not in str(error):
            raise
        return  # the documented end of a join after a notice
    if peer.in_run:
        report("joined")
    while not peer.done:
        time.sleep(step_s)
        optimizer.step()
        if peer.step().outer_step:
            report("state")
    print("left" if peer.status.left else "wrong its loop has ended, and it has not left", flush=True)


class Forked:
    """Has the methods that chaos.py calls on a process. `terminate` gives a notice of `notice_s`, as pccl-run does."""

    notice_s = 3.0

    def __init__(self, lab: netlab.Lab, host: int, folder: pathlib.Path, *training: object) -> None:
        self._leave_file = folder / f"leave{host}"
        self._leave_file.unlink(missing_ok=True)
        read_end, write_end = os.pipe()

        def live() -> None:
            netlab.LIBC.prctl(netlab.PR_SET_PDEATHSIG, signal.SIGKILL)
            if netlab.LIBC.setns(lab.spaces[host], netlab.CLONE_NEWNET) != 0:
                os._exit(126)
            lab.process.stdin.close()  # the lab ends when nobody has this open
            os.chdir(folder)
            os.dup2(write_end, 1)
            os.dup2(os.open(f"trainer{host}.log", os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600), 2)
            os.environ.update(lab.environment(host), PCCL_LEAVE_FILE=str(self._leave_file))
            train(*training)

        self._process = multiprocessing.get_context("fork").Process(target=live, daemon=True)
        self._process.start()
        os.close(write_end)
        os.set_blocking(read_end, False)
        self.stdout = os.fdopen(read_end, "rb")
        self.returncode: int | None = None

    def poll(self) -> int | None:
        self.returncode = self._process.exitcode
        return self.returncode

    def send_signal(self, number: int) -> None:
        if self.poll() is None:
            os.kill(self._process.pid, number)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)

    def terminate(self) -> None:
        draft = self._leave_file.with_suffix(".new")
        draft.write_text(f"leave\nby {int(1000 * (time.time() + self.notice_s))}\n")
        draft.replace(self._leave_file)
