"""Programs with `autosave=True`, in the public interface of 2.5.0. A release's results are recorded, so they never change.

The name of an autosave hashes the command line, the settings and some samples. So the programs set `sys.argv`, state the settings
whose defaults differ between the frameworks' releases, and have samples that every processor computes exactly.
"""

import contextlib
import os
import pathlib
import sys
from collections.abc import Callable, Sequence
from typing import Any

import lightning
import torch
import transformers
from epoch_programs import BATCH, EPOCHS, SAVED_STEP, Net
from release import LIMIT_S, until
from torch.utils import data

import pccl
import pccl.torch


class Computed(data.Dataset):
    """Only its own code knows its samples."""

    def __len__(self) -> int:
        return 44

    def __getitem__(self, row: int) -> dict[str, torch.Tensor]:
        return {"x": (torch.tensor([row, 3 * row, 5 * row]) % 16 - 8) / 8, "labels": torch.tensor(row)}


class Failure(Exception):
    """Ends a program without a last save."""


def with_transformers(
    net: Net, rows: Any, folder: pathlib.Path, before_step: Callable[[int], None], accumulation: int = 1, **settings: Any
) -> int:
    class Watcher(transformers.TrainerCallback):
        def on_step_begin(self, args: Any, state: Any, control: Any, **_: Any) -> None:
            before_step(state.global_step)

    arguments = transformers.TrainingArguments(
        folder, num_train_epochs=EPOCHS, per_device_train_batch_size=BATCH, learning_rate=0.0625, max_steps=-1,
        lr_scheduler_type="linear", warmup_steps=0, weight_decay=0.0, optim="adamw_torch", max_grad_norm=1.0,
        save_strategy="no", use_cpu=True, report_to=[], disable_tqdm=True, gradient_accumulation_steps=accumulation,
    )  # fmt: skip
    callbacks = [pccl.torch.TransformersCallback(pccl.torch.AutoDiLoCo, **settings), Watcher()]
    trainer = transformers.Trainer(net, arguments, train_dataset=rows, optimizers=net.optimize(), callbacks=callbacks)
    with contextlib.suppress(SystemExit):  # a pause ends the program
        trainer.train()
    return trainer.state.global_step


def with_lightning(
    net: Net, rows: Any, folder: pathlib.Path, before_step: Callable[[int], None], accumulation: int = 1, **settings: Any
) -> int:
    class Module(lightning.LightningModule):
        def training_step(self, batch: Any) -> torch.Tensor:
            before_step(self.global_step)
            return self.net(**batch)["loss"]

        def configure_optimizers(self) -> Any:
            optimizer, scheduler = self.net.optimize()
            return [optimizer], [{"scheduler": scheduler, "interval": "step"}]

    (module := Module()).net = net
    trainer = lightning.Trainer(
        accelerator="cpu", max_epochs=EPOCHS, callbacks=[pccl.torch.LightningCallback(pccl.torch.AutoDiLoCo, **settings)],
        default_root_dir=folder, logger=False, enable_checkpointing=False, enable_progress_bar=False, enable_model_summary=False,
        accumulate_grad_batches=accumulation,
    )  # fmt: skip
    with contextlib.suppress(SystemExit):
        trainer.fit(module, data.DataLoader(rows, BATCH, shuffle=True))
    return trainer.global_step


def train(
    master: pccl.MasterNode,
    folder: pathlib.Path,
    resumes: bool,
    framework: str,
    endings: Sequence[str],
    computes: bool = False,
    command: Sequence[str] = ("train.py", "--job=1"),
) -> dict[str, Any]:
    """Each stage continues the model of the one before. `endings` has one word for each, and applies to the first start."""
    sys.argv, net, last_steps = list(command), Net(), []
    rows = Computed() if computes else [Computed()[row] for row in range(len(Computed()))]
    os.environ["PCCL_OLD_RUN"] = "load" if resumes and "finished" in endings else ""  # another job has written the sample
    for stage, ending in enumerate(endings, 1):

        def before_step(step: int, ending: str = "finished" if resumes else ending) -> None:
            if ending == "failed" and any('"is_ordered": true' in one.read_text() for one in folder.rglob("whole.json")):
                raise Failure
            if ending != "finished" and step == SAVED_STEP:
                master.command("pause" if ending == "paused" else "save")
                until(lambda: master.status()["order"], LIMIT_S)

        settings = {"share_epochs": True, "autosave": True, "name": f"stage {stage}", "master": master.join_string}
        with contextlib.suppress(Failure):
            last_steps.append(FRAMEWORKS[framework](net, rows, folder, before_step, **settings))
    return net.result() | {"last steps": last_steps}


FRAMEWORKS = {"transformers": with_transformers, "lightning": with_lightning}
