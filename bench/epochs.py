#!/usr/bin/env python3
"""Measures a fleet's speed-up over one machine, for the same epochs and to the same loss. Needs root.

    PYTHONPATH=build/python build/venv/bin/python bench/epochs.py gpt images autoencoder

Tasks, links and stretched steps are those of race.py. One machine makes four times the task's steps. The task "finetune" runs in
the Trainer of Transformers. DDP's loss is that of one process with the batches of all machines, at the best of three rates.
The speed-up to the same loss compares with one machine's shorter runs, whose lengths differ by a factor of two.
The hosts have no internet: once the model is in the cache, HF_HUB_OFFLINE=1 saves their attempts.
"""

from __future__ import annotations

import argparse
import dataclasses
import functools
import importlib
import multiprocessing
import tempfile
import time
from collections.abc import Callable
from typing import Any

import gain  # noqa: F401  # it puts the module `measured` on the path
import measured
import torch
from gain_tasks import TASKS, Task
from race import FLEETS
from race_hosts import hosts, master, on_each

import pccl.torch

RATE_FACTORS = (1, 2, 4)
ROUND_TRIP_STEPS = 0.1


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

    def __post_init__(self) -> None:
        torch.manual_seed(self.seed)
        self.model, self.batch = self.task.model().train(), self.task.batch * self.batches // self.divisor
        self.trained = [one for one in self.model.parameters() if one.requires_grad]
        self.optimizer = self.task.optimizer(self.trained, self.task.rate * self.rate_factor)
        self.clip: Callable[..., Any] = torch.nn.utils.clip_grad_norm_
        steps, warm_up = self.epochs * len(self.rows) / self.batch, self.task.warm_up * self.divisor
        self.scheduler = torch.optim.lr_scheduler.LambdaLR(
            self.optimizer, lambda step: min((step + 1) / warm_up, 1 - step / steps)
        )
        self.loader = torch.utils.data.DataLoader(self.rows, self.batch // self.accumulation, shuffle=True)

    def begin_step(self, *_: Any, **__: Any) -> None:
        self.began_at = self.began_at or time.monotonic()
        self.step_ends_at = time.monotonic() + self.pace_s / self.accumulation / self.divisor

    def end_step(self, *_: Any, **__: Any) -> None:
        time.sleep(max(0, self.step_ends_at - time.monotonic()))

    def step(self, batch: torch.Tensor, accumulation: int = 1, ends_step: bool = True) -> torch.Tensor:
        self.begin_step()
        torch.autograd.backward((loss := self.task.loss(self.model, batch)) / accumulation)
        if ends_step:
            self.clip(self.trained, 1.0)
        if self.accumulation > 1:  # a GPU's update is about as short beside its batches
            self.end_step()
        if ends_step:
            self.optimizer.step()
            self.scheduler.step()
            self.optimizer.zero_grad()
        self.end_step()
        return loss

    def loss(self) -> float:
        with torch.no_grad():
            return float(self.task.loss(self.model.eval(), self.task.held_out))

    def alone(self) -> float:
        for _ in range(self.epochs):
            for batch in self.loader:
                self.step(batch)
        return self.loss()

    def as_participant(self, **run: Any) -> None:
        parts: dict[str, Any] = {"optimizer": self.optimizer, "scheduler": self.scheduler, "loader": self.loader}
        with pccl.torch.Participant(self.model, epochs=self.epochs, accumulation=self.accumulation, **parts, **run) as peer:
            self.clip = peer.clip_grad_norm_
            for batch in peer.batches():
                loss = self.step(batch, peer.accumulation, peer.ends_step)
                if peer.ends_step:
                    peer.step(loss)

    def in_transformers(self, **run: Any) -> None:
        transformers = importlib.import_module("transformers")
        stretching = transformers.TrainerCallback()
        stretching.on_step_begin, stretching.on_optimizer_step = self.begin_step, self.end_step
        with tempfile.TemporaryDirectory() as folder:
            arguments = transformers.TrainingArguments(
                folder, num_train_epochs=self.epochs, per_device_train_batch_size=self.batch, seed=self.seed, use_cpu=True,
                save_strategy="no", report_to=[], disable_tqdm=True,
            )  # fmt: skip
            transformers.Trainer(
                self.model, arguments, train_dataset=[{"input_ids": row, "labels": row} for row in self.rows],
                optimizers=(self.optimizer, self.scheduler),
                callbacks=[stretching, pccl.torch.TransformersCallback(share_epochs=True, **run)],
            ).train()  # fmt: skip


def share_for(loss: float, loss_alone: Callable[[float], float]) -> float:
    """The share of its steps with which one machine reaches this loss, at most 1."""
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


def on_fleet(name: str, script: Script, options: argparse.Namespace) -> dict[str, float]:
    machines, pace_s, steps = FLEETS[options.fleet], options.pace_s, script.epochs * len(script.loader)

    def live(rank: int) -> tuple[float, float, float]:
        own = dataclasses.replace(script, pace_s=pace_s * machines[rank].slowness, rate_factor=options.rate_factor)
        own = dataclasses.replace(own, accumulation=options.accumulation, divisor=options.batch_divisor)
        time.sleep(rank * options.apart_s)
        train = own.in_transformers if name == "finetune" else own.as_participant
        run = {"master": master(), "scale_lr": not options.unscaled, "divide_accumulation": not options.undivided}
        if options.regain and rank == len(machines) - 1:
            (victim := multiprocessing.get_context("fork").Process(target=train, kwargs=run)).start()
            time.sleep(third_s := steps * pace_s / len(machines) / 3)
            victim.kill()
            time.sleep(third_s)
        train(**run, min_peers=len(machines) if options.together else 1)
        return own.began_at, time.monotonic(), own.loss() if rank == 0 else 0.0

    bits = 32 * sum(one.numel() for one in script.trained)
    with hosts([bits / (machine.link * pace_s) for machine in machines], 1e3 * ROUND_TRIP_STEPS * pace_s) as network:
        begins, ends, losses = zip(*on_each(network, live), strict=True)
    return {"same epochs": round(steps * pace_s / (max(ends) - min(begins)), 2), "loss": round(losses[0], 4)}


def compared(name: str, script: Script, machines: int, fleet: dict[str, float], known: measured.Store) -> dict[str, float]:
    alone = functools.partial(loss_without_pccl, name, script, known)
    parallel = min(alone(batches=machines, rate_factor=factor) for factor in RATE_FACTORS)
    return fleet | {
        "same loss": round(fleet["same epochs"] * share_for(fleet["loss"], alone), 2),
        "alone": alone(),
        "DDP": parallel,
    }


def parse(arguments: list[str] | None = None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("tasks", nargs="+", choices=TASKS)
    parser.add_argument("--fleet", choices=["lan", "cloud", "home", "two", "eight", "slow-steps"], default="cloud")
    parser.add_argument("--epochs", type=int, default=4)
    parser.add_argument("--steps", type=int, help="of one machine, in all epochs")
    parser.add_argument("--seeds", type=int, nargs="+", default=[0])
    parser.add_argument("--pace-s", type=float, default=0.05, help="the cores must make a step of each machine in this time")
    parser.add_argument("--apart-s", type=float, default=0, help="between the starts of the machines")
    parser.add_argument("--together", action="store_true", help="with min_peers")
    parser.add_argument("--unscaled", action="store_true", help="without scale_lr")
    parser.add_argument("--accumulation", type=int, default=1, help="the batch consists of this many small ones")
    parser.add_argument("--undivided", action="store_true", help="with divide_accumulation=False")
    parser.add_argument("--batch-divisor", type=int, default=1, help="the fleet's script has this fraction of the batch size")
    parser.add_argument("--regain", action="store_true", help="one machine is away for the second third of the run")
    parser.add_argument("--batch", type=int, help="instead of the task's")
    parser.add_argument("--rate", type=float, help="instead of the task's learning rate")
    parser.add_argument("--rate-factor", type=float, default=1, help="for the learning rate of the fleet")
    parser.add_argument("--only-fleet", action="store_true", help="without the losses of one machine and of DDP")
    options = parser.parse_args(arguments)
    if "finetune" in options.tasks and options.accumulation > 1:
        parser.error("finetune has no --accumulation; bench/unchanged.py measures that in Transformers")
    return options


def main() -> None:
    options, known = parse(), measured.Store()
    torch.set_num_threads(1)
    for seed in options.seeds:
        for name in options.tasks:
            result = on_fleet(name, script := script_of(name, seed, options), options)
            if not options.only_fleet:
                result = compared(name, script, len(FLEETS[options.fleet]), result, known)
            print(f"{name}, seed {seed}:", result, flush=True)


if __name__ == "__main__":
    main()
