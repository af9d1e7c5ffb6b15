"""Awkward training scripts for test_direction.py, and the trainers that run them.

The loss is linear in the weights, so each sample has a fixed gradient. Element 0 of it belongs to the usual samples,
and element 1 to whatever makes the script awkward. A division that changes the weight of either turns the model's move.
"""

import contextlib
import dataclasses
import tempfile
import time
import types

import accelerate
import lightning
import pccl.torch
import torch
import transformers
from torch import nn
from torch.utils import data

RATE, SAMPLES, NOISY, TOKENS, IGNORED = 1e-3, 960, 62, 12, -100


@dataclasses.dataclass(frozen=True)
class Script:
    """The defaults describe a script without any difficulty."""

    accumulation: int = 8
    rare_every: int = 0
    """One in this many samples has a large gradient."""
    noise: float = 0.0
    tokens: tuple[int, ...] = ()
    """The samples have these numbers of labels in turn. The long and the short ones have different gradients."""
    clipping: str = ""
    """"norm" and "value" use the trainer's function, and "own" uses PyTorch's."""
    scales_loss: bool = False
    second_loss: str = ""
    """Where a second `backward` comes: "in training_step", "after each batch" or "before the update"."""
    hook: str = ""
    """A hook updates a moving average at the "first" or the "last" batch of each step."""
    alternates: bool = False
    """Odd and even batches train different weights."""
    kept_by: tuple[str, ...] = ()
    """These trainers cannot divide the script faithfully."""

    def rows(self):
        dice = torch.Generator().manual_seed(0)
        rows = []
        for number in range(SAMPLES):
            labels = self.tokens[number % len(self.tokens)] if self.tokens else 1
            gradient = torch.cat([torch.tensor([1.5, 0.0]), self.noise * torch.randn(NOISY, generator=dice)])
            if self.rare_every and number % self.rare_every == 0:
                gradient[:2] = torch.tensor([0.0, 30.0])
            if self.tokens and labels < TOKENS:
                gradient[:2] = torch.tensor([0.0, 9.0])
            rows.append({"gradient": gradient, "labels": torch.where(torch.arange(TOKENS) < labels, 0, IGNORED)})
        return rows


class Net(nn.Module):
    def __init__(self, script, pause_s):
        super().__init__()
        self.script, self.pause_s = script, pause_s
        self.table = nn.Embedding.from_pretrained(torch.zeros(2 + NOISY, 1), freeze=False)
        self.twin = nn.Parameter(torch.zeros(2 + NOISY))
        self.average = torch.zeros(2 + NOISY)
        self.batches = self.hook_calls = 0
        self.sizes = []
        """The number of batches in each update."""

    def weights(self):
        """A value clipping shows in several tensors, so there are two."""
        return self.table(torch.arange(2 + NOISY)).flatten() + 0.5 * self.twin

    def forward(self, gradient, labels, num_items_in_batch=None, index=None):
        time.sleep(self.pause_s)
        if self.script.alternates and (self.batches if index is None else index) % 2:
            gradient = gradient.roll(1, 1)
        self.batches += 1
        counts = (labels != IGNORED).sum(1)
        total = counts.sum().clamp(min=1) if num_items_in_batch is None else num_items_in_batch
        return {"loss": ((gradient * self.weights()).sum(1) * counts).sum() / total}

    def second_backward(self, where):
        if self.script.second_loss == where:
            (1.5 * self.weights()[1] / (1 if where == "before the update" else self.script.accumulation)).backward()

    def before_update(self):
        self.sizes.append(self.batches - sum(self.sizes))
        self.second_backward("before the update")
        if self.script.clipping == "own":
            nn.utils.clip_grad_norm_(self.parameters(), 1.0)

    def call_hook(self, which):
        if self.script.hook == which:
            self.hook_calls += 1
            self.average.lerp_(self.weights().detach(), 0.1)

    def optimizer(self):
        return torch.optim.SGD(self.parameters(), RATE)

    def result(self):
        move = self.average if self.script.hook else self.weights().detach()
        return types.SimpleNamespace(move=move.tolist(), batches=self.batches, sizes=self.sizes, hook_calls=self.hook_calls)


def scaler():
    """Its first steps overflow."""
    return torch.amp.GradScaler("cpu", init_scale=2.0**127)


def use_scaler(accelerator):
    """Accelerate makes a GradScaler only for a GPU."""
    accelerator.scaler = scaler()
    accelerator.unscale_gradients = lambda: [accelerator.scaler.unscale_(one.optimizer) for one in accelerator._optimizers]


def with_transformers(net, run):
    script = net.script

    class Trainer(transformers.Trainer):
        def training_step(self, model, inputs, num_items_in_batch=None):
            net.second_backward("in training_step")
            loss = super().training_step(model, inputs, num_items_in_batch)
            net.second_backward("after each batch")
            return loss

    class Hooks(transformers.TrainerCallback):
        def on_step_begin(self, *_, **__):
            net.call_hook("first")

        def on_pre_optimizer_step(self, *_, **__):
            net.before_update()
            if script.clipping == "value":
                trainer.accelerator.clip_grad_value_(net.parameters(), 1.5)

        def on_optimizer_step(self, *_, **__):
            net.call_hook("last")

    with tempfile.TemporaryDirectory() as folder:
        arguments = transformers.TrainingArguments(
            folder, num_train_epochs=1, per_device_train_batch_size=1, gradient_accumulation_steps=script.accumulation,
            max_grad_norm=float(script.clipping == "norm"), lr_scheduler_type="constant", use_cpu=True, report_to=[],
            save_strategy="no", logging_strategy="no", disable_tqdm=True, remove_unused_columns=False,
        )  # fmt: skip
        callbacks = [Hooks(), *([pccl.torch.TransformersCallback(autosave=False, **run)] if run else [])]
        trainer = Trainer(net, arguments, train_dataset=script.rows(), optimizers=(net.optimizer(), None), callbacks=callbacks)
        trainer.model_accepts_loss_kwargs = bool(script.tokens)
        if script.scales_loss:
            use_scaler(trainer.accelerator)
        trainer.train()


def with_lightning(net, run):
    script = net.script

    class Module(lightning.LightningModule):
        def training_step(self, batch, batch_idx):
            net.second_backward("in training_step")
            if (batch_idx + 1) % self.trainer.accumulate_grad_batches == 0:
                net.call_hook("last")
            return self.net(**batch, index=batch_idx)["loss"]

        def on_after_backward(self):
            net.second_backward("after each batch")

        def on_before_optimizer_step(self, optimizer):
            net.before_update()

        def on_train_batch_end(self, outputs, batch, batch_idx):
            if batch_idx % self.trainer.accumulate_grad_batches == 0:
                net.call_hook("first")

        def configure_optimizers(self):
            return net.optimizer()

    module = Module()
    module.net = net
    settings = {}
    if script.clipping in ("norm", "value"):
        settings |= {"gradient_clip_val": 1.0 if script.clipping == "norm" else 1.5, "gradient_clip_algorithm": script.clipping}
    if script.scales_loss:
        settings["plugins"] = [lightning.pytorch.plugins.MixedPrecision("16-mixed", "cpu", scaler())]
    lightning.Trainer(
        accelerator="cpu", max_epochs=1, accumulate_grad_batches=script.accumulation, logger=False, enable_checkpointing=False,
        callbacks=[pccl.torch.LightningCallback(autosave=False, **run)] if run else [], enable_progress_bar=False,
        enable_model_summary=False, **settings,
    ).fit(module, data.DataLoader(script.rows(), shuffle=True))  # fmt: skip


def own_loop(net, run):
    script, optimizer, loader = net.script, net.optimizer(), data.DataLoader(net.script.rows(), shuffle=True)
    amp = scaler() if script.scales_loss else torch.amp.GradScaler("cpu", enabled=False)
    parts = {"optimizer": optimizer, "loader": loader, "epochs": 1, "accumulation": script.accumulation}
    with pccl.torch.Participant(net, **parts, **run) if run else contextlib.nullcontext() as peer:
        for number, batch in enumerate(peer.batches() if peer else loader, 1):
            amp.scale(net(**batch)["loss"] / (peer.accumulation if peer else script.accumulation)).backward()
            if peer.ends_step if peer else number % script.accumulation == 0:
                amp.unscale_(optimizer)
                net.before_update()
                if script.clipping == "norm":
                    (peer or nn.utils).clip_grad_norm_(net.parameters(), 1.0)
                if script.clipping == "value":
                    nn.utils.clip_grad_value_(net.parameters(), 1.5)
                amp.step(optimizer)
                amp.update()
                optimizer.zero_grad()
                if peer:
                    peer.step()


def with_accelerate(net, run):
    accelerator = accelerate.Accelerator(cpu=True, gradient_accumulation_steps=net.script.accumulation)
    model, optimizer, loader = accelerator.prepare(net, net.optimizer(), data.DataLoader(net.script.rows(), shuffle=True))
    parts = {"optimizer": optimizer, "loader": loader, "epochs": 1, "accumulation": accelerator}
    with pccl.torch.Participant(model, **parts, **run) if run else contextlib.nullcontext() as peer:
        for batch in peer.batches() if peer else loader:
            with accelerator.accumulate(model):
                accelerator.backward(model(**batch)["loss"])
                if accelerator.sync_gradients:
                    net.before_update()
                    accelerator.clip_grad_norm_(model.parameters(), 1.0)
                optimizer.step()
                optimizer.zero_grad()
            if peer and accelerator.sync_gradients:
                peer.step()
