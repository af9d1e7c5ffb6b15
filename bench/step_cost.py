#!/usr/bin/env python3
"""Measures the time that each entrance adds to a step without a sync, and the time from its start to the first step.

    PYTHONPATH=build/python build/venv/bin/python bench/step_cost.py 10 1000 10000

Two peers train a model of many tiny tensors. A step sleeps for 20 ms, so the processor's caches are cold afterwards.
The added time is the training thread's processor time for a whole step, minus that of the same program without PCCL.
Only one tensor has a gradient and is in the optimizer, so that the program itself costs little.
"""

from __future__ import annotations

import argparse
import contextlib
import itertools
import logging
import multiprocessing
import os
import statistics
import tempfile
import time
import warnings
from collections.abc import Callable
from typing import Any

import torch

import pccl.torch

STEPS = 200
WARM_STEPS = 50
SAMPLES: Any = [{"x": torch.ones(1)}] * 100_000
"""A long run has long rounds, so that most steps have no sync."""


class Measured(Exception):
    """Ends a program that trains alone."""


class Model(torch.nn.Module):
    """Notes the thread's time at each forward pass, and calls `report` with the times of a step and of the start."""

    def __init__(self, tensors: int, report: Callable[[float, float], None]) -> None:
        super().__init__()
        self.report = report
        self.weights = torch.nn.ParameterList(torch.zeros(16) for _ in range(tensors))
        self.marks: list[tuple[float, float]] = []
        self.made_at = time.monotonic()

    def forward(self, x: torch.Tensor) -> dict[str, torch.Tensor]:
        self.marks.append((time.monotonic(), time.thread_time()))
        if len(self.marks) == STEPS:
            steps = [after[1] - before[1] for before, after in itertools.pairwise(self.marks[WARM_STEPS:])]
            self.report(statistics.median(steps), self.marks[0][0] - self.made_at)
        time.sleep(0.02)
        return {"loss": (self.weights[0] - x).square().sum()}

    def optimizer(self) -> torch.optim.Optimizer:
        return torch.optim.AdamW([self.weights[0]], lr=1e-3)


def own_loop(model: Model, master: str | None) -> None:
    optimizer = model.optimizer()
    loader = torch.utils.data.DataLoader(SAMPLES)

    def train(batches: Any, after: Callable[[torch.Tensor], object]) -> None:
        for batch in batches:
            loss = model(**batch)["loss"]
            loss.backward()
            optimizer.step()
            optimizer.zero_grad()
            after(loss)

    if master is None:
        return train(loader, lambda _: None)
    with pccl.torch.Participant(model, optimizer=optimizer, loader=loader, epochs=1, master=master, min_peers=2) as peer:
        train(peer.batches(), peer.step)


def with_transformers(model: Model, master: str | None) -> None:
    import transformers

    callbacks = [pccl.torch.TransformersCallback(master=master, min_peers=2)] if master else []
    with tempfile.TemporaryDirectory() as folder:
        arguments = transformers.TrainingArguments(
            folder, per_device_train_batch_size=1, num_train_epochs=1, disable_tqdm=True, save_strategy="no", use_cpu=True
        )
        trainer = transformers.Trainer(
            model, arguments, train_dataset=SAMPLES, optimizers=(model.optimizer(), None), callbacks=callbacks
        )
        trainer.remove_callback(transformers.PrinterCallback)
        trainer.train()


def with_lightning(model: Model, master: str | None) -> None:
    import lightning

    class Module(lightning.LightningModule):
        def __init__(self) -> None:
            super().__init__()
            self.model = model

        def training_step(self, batch: dict[str, torch.Tensor]) -> Any:
            return self.model(**batch)["loss"]

        def configure_optimizers(self) -> torch.optim.Optimizer:
            return model.optimizer()

    callbacks: list[Any] = [pccl.torch.LightningCallback(master=master, min_peers=2)] if master else []
    quiet: dict[str, Any] = dict.fromkeys(
        ("logger", "enable_checkpointing", "enable_progress_bar", "enable_model_summary"), False
    )
    with tempfile.TemporaryDirectory() as folder:
        trainer = lightning.Trainer(default_root_dir=folder, max_epochs=1, callbacks=callbacks, accelerator="cpu", **quiet)
        trainer.fit(Module(), torch.utils.data.DataLoader(SAMPLES))


ENTRANCES = {"Participant": own_loop, "Transformers": with_transformers, "Lightning": with_lightning}


def measure(entrance: str, tensors: int, master: str, barrier: Any, results: Any) -> None:
    """Sends the seconds that PCCL adds to a step and to the start, and then trains until it is killed."""

    def end_alone(step_s: float, start_s: float) -> None:
        alone[:] = step_s, start_s
        raise Measured

    torch.set_num_threads(1)
    warnings.simplefilter("ignore")
    logging.disable(logging.WARNING)
    alone: list[float] = []
    for _ in range(2):  # The first run has the imports.
        with contextlib.suppress(Measured):
            ENTRANCES[entrance](Model(tensors, end_alone), None)
    barrier.wait()
    ENTRANCES[entrance](Model(tensors, lambda step_s, start_s: results.put((step_s - alone[0], start_s - alone[1]))), master)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("tensors", type=int, nargs="+")
    parser.add_argument("--entrances", nargs="+", choices=ENTRANCES, default=ENTRANCES)
    options = parser.parse_args()
    os.environ["PCCL_LOG_LEVEL"] = "error"
    context = multiprocessing.get_context("spawn")
    print("| entrance | tensors | added to a step | added to the start |\n|---|---:|---:|---:|")
    for entrance, tensors in itertools.product(options.entrances, options.tensors):
        with pccl.MasterNode("127.0.0.1:0") as master, tempfile.TemporaryDirectory() as folder:
            master.run()
            os.environ["TMPDIR"] = folder
            queue = context.Queue()
            arguments = (entrance, tensors, master.join_string, context.Barrier(2), queue)
            peers = [context.Process(target=measure, args=arguments, daemon=True) for _ in range(2)]
            for peer in peers:
                peer.start()
            results = [queue.get(timeout=120) for _ in peers]
            for peer in peers:
                peer.kill()
                peer.join()
        step_s, start_s = map(statistics.mean, zip(*results, strict=True))
        print(f"| {entrance} | {tensors} | {1e3 * step_s:.2f} ms | {start_s:.1f} s |", flush=True)


if __name__ == "__main__":
    main()
