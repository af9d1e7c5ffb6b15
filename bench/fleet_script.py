"""The training script of epochs.py, which every contestant distributes, and its losses on one machine."""

from __future__ import annotations

import argparse
import dataclasses
import importlib
import math
import tempfile
import time
from collections.abc import Callable, Iterator
from typing import Any

import gain  # noqa: F401  # it puts the module `measured` on the path
import measured
import torch
from gain_tasks import TASKS, Task

import pccl.torch


@dataclasses.dataclass
class Script:
    task: Task
    rows: Any
    epochs: int
    seed: int
    rate_factor: float = 1
    batches: int = 1
    accumulation: int = 1
    divisor: int = 1
    """Of the batch size, as a script without accumulation must apply it."""
    pace_s: float = 0
    """Of a step on one machine."""
    began_at: float = 0
    machines: int = 1
    """The schedule has the length for one of this many machines that divide the samples by themselves."""
    pauses: bool = False
    steps_made: int = 0

    def __post_init__(self) -> None:
        torch.manual_seed(self.seed)
        self.model, self.batch = self.task.model().train(), self.task.batch * self.batches // self.divisor
        self.trained = [one for one in self.model.parameters() if one.requires_grad]
        self.optimizer = self.task.optimizer(self.trained, self.task.rate * self.rate_factor)
        self.clip: Callable[..., Any] = torch.nn.utils.clip_grad_norm_
        steps, warm_up = self.epochs * len(self.rows) / self.batch / self.machines, self.task.warm_up * self.divisor
        self.scheduler = torch.optim.lr_scheduler.LambdaLR(
            self.optimizer, lambda step: min((step + 1) / warm_up, 1 - step / steps)
        )
        self.loader = torch.utils.data.DataLoader(self.rows, self.batch // self.accumulation, shuffle=True)

    @property
    def total_batches(self) -> int:
        """The batches of all epochs. Without accumulation, these are the steps of one machine."""
        return self.epochs * len(self.loader)

    def begin_step(self, *_: Any, **__: Any) -> None:
        self.began_at = self.began_at or time.monotonic()
        self.steps_made += 1
        pause = 50 if self.pauses and self.steps_made % 200 == 0 else 0
        self.step_ends_at = time.monotonic() + (1 + pause) * self.pace_s / self.accumulation / self.divisor

    def end_step(self, *_: Any, **__: Any) -> None:
        time.sleep(max(0, self.step_ends_at - time.monotonic()))

    def step(self, batch: torch.Tensor, accumulation: int = 1, ends_step: bool = True, sends: bool = False) -> torch.Tensor:
        """With `sends`, the optimizer's step communicates, so it must not hide in the time of the batch."""
        self.begin_step()
        torch.autograd.backward((loss := self.task.loss(self.model, batch)) / accumulation)
        if ends_step:
            self.clip(self.trained, 1.0)
        if self.accumulation > 1 or sends:  # a GPU's update is about as short beside its batches
            self.end_step()
        if ends_step:
            self.optimizer.step()
            self.scheduler.step()
            self.optimizer.zero_grad()
        self.end_step()
        return loss

    def own_batches(self, rank: int) -> Iterator[torch.Tensor]:
        """Yields the batches of one machine without end, as with DistributedSampler. A site has only its own data."""
        dice = torch.Generator().manual_seed(self.seed)
        sites = self.task.sites
        rows = self.rows[rank % sites :: sites]
        while True:
            own = torch.randperm(len(rows), generator=dice)[rank // sites :: max(1, self.machines // sites)]
            yield from (
                rows[batch] for batch in torch.split(own, self.batch) if len(batch) == self.batch or len(own) < self.batch
            )

    def loss(self) -> float:
        with torch.no_grad():
            return float(self.task.loss(self.model.eval(), self.task.held_out))

    def alone(self) -> float:
        for _ in range(self.epochs):
            for batch in self.loader:
                self.step(batch)
        return self.loss()

    def as_participant(self, leaves_at: Callable[[float], bool] = lambda _: False, **run: Any) -> bool:
        """Returns False if the program has left early, because `leaves_at` was true for the finished share of the run."""
        parts: dict[str, Any] = {"optimizer": self.optimizer, "scheduler": self.scheduler, "loader": self.loader}
        with pccl.torch.Participant(self.model, epochs=self.epochs, accumulation=self.accumulation, **parts, **run) as peer:
            self.clip = peer.clip_grad_norm_
            for batch in peer.batches():
                loss = self.step(batch, peer.accumulation, peer.ends_step)
                if peer.ends_step:
                    status = peer.step(loss)
                    if not peer.done and leaves_at(status.epoch / self.epochs):
                        peer.leave()
                        return False
        return True

    def in_transformers(self, **run: Any) -> None:
        transformers = importlib.import_module("transformers")
        stretching = transformers.TrainerCallback()
        stretching.pccl_replay = False
        stretching.on_step_begin, stretching.on_optimizer_step = self.begin_step, self.end_step
        with tempfile.TemporaryDirectory() as folder:
            arguments = transformers.TrainingArguments(
                folder, num_train_epochs=self.epochs, per_device_train_batch_size=self.batch, seed=self.seed, use_cpu=True,
                save_strategy="no", report_to=[], disable_tqdm=True,
            )  # fmt: skip
            transformers.Trainer(
                self.model, arguments, train_dataset=[{"input_ids": row, "labels": row} for row in self.rows],
                optimizers=(self.optimizer, self.scheduler),
                callbacks=[stretching, pccl.torch.TransformersCallback(autosave=False, **run)],
            ).train()  # fmt: skip


def share_for(loss: float, loss_alone: Callable[[float], float]) -> float:
    """The share of its steps with which one machine reaches this loss, at most 1."""
    if math.isnan(loss):
        return 0.0
    share, good = 1.0, loss_alone(1.0)
    while loss > good and share > 1 / 32:
        if loss <= (bad := loss_alone(share / 2)):
            return share * float(2 ** ((good - loss) / (bad - good)))
        share, good = share / 2, bad
    return share


def script_of(name: str, seed: int, options: argparse.Namespace) -> Script:
    task = TASKS[name]()
    steps, task.batch, task.rate = options.steps or 4 * task.steps, options.batch or task.batch, options.rate or task.rate
    chosen = torch.randperm(len(task.train), generator=torch.Generator().manual_seed(seed))
    if task.sites > 1:  # Row number i is from site i % sites.
        of_site = len(task.train) // task.sites
        chosen = chosen % of_site + torch.arange(len(chosen)) % task.sites * of_site
    return Script(task, task.train[chosen[: steps * task.batch // options.epochs]], options.epochs, seed)


def loss_without_pccl(
    name: str, script: Script, known: measured.Store, share: float = 1, batches: int = 1, rate_factor: float = 1
) -> float:
    """Of one machine with a share of the samples, or of DDP with the batches of several machines."""
    rows, rate = script.rows[: round(len(script.rows) * share)], script.task.rate * rate_factor
    key = f"{name}: {script.epochs} x {len(rows)} samples, batch {script.batch * batches}, rate {rate:g}, seed {script.seed}"
    return float(
        known.once(
            key, lambda: round(dataclasses.replace(script, rows=rows, batches=batches, rate_factor=rate_factor).alone(), 4)
        )
    )
