"""The README's program for each entrance of crossing_choices.py, as the guides write it. One process notes what it sees.

Each sample of each epoch has an element of its own in the model, its *mark*, which only a step on that sample raises.
"""

import contextlib
import dataclasses
import faulthandler
import glob
import importlib
import json
import math
import multiprocessing
import os
import pathlib
import signal
import subprocess
import sys
import time
import traceback
import warnings

import accelerate
import fsspec
import lightning
import nccl_rules
import pccl.torch
import safetensors.torch
import torch
import torch.distributed as dist
import transformers
from fsspec.implementations.local import LocalFileSystem
from lightning.pytorch import callbacks, strategies
from pccl.torch._checkpoint._directory import _objects
from pccl.torch._frameworks._callback import Callback
from saving import listed, pace
from torch.distributed.fsdp import FullyShardedDataParallel, fully_shard
from torch.utils import data
from world import program

BATCH, PLACES, STEPS, EVERY = 4, 768, 60, 20
EPOCHS, ACCUMULATION = {"epochs": 3, "short": 12, "steps": 1, "accumulated": 3}, 4
STEP_S, CRAWL_S, UPLOAD_S = 0.03, 1.0, 0.3


class SlowBucket(LocalFileSystem):
    """A folder that the package takes for a remote store, without locks."""

    protocol = "slow"

    @classmethod
    def _strip_protocol(cls, path):
        return super()._strip_protocol(str(path).removeprefix("slow://"))

    def _open(self, path, mode="rb", **named):
        time.sleep(UPLOAD_S * ("w" in mode))
        return super()._open(path, mode, **named)


class Rows(data.Dataset):
    def __init__(self, length, edition=0):
        self.length, self.epoch, self.edition = length, 0, edition

    def set_epoch(self, epoch):
        self.epoch = epoch

    def __len__(self):
        return self.length

    def __getitem__(self, row):
        return {"labels": torch.tensor((self.epoch * self.length + row) % PLACES), "edition": self.edition}


class Net(torch.nn.Module):
    def __init__(self, kind, on_batch):
        super().__init__()
        self.marks, self.on_batch = torch.nn.Parameter(torch.zeros(PLACES)), on_batch
        self.adapter = torch.nn.Sequential(torch.nn.Linear(4, 2), torch.nn.Linear(2, 4))
        if kind == "adapters":  # large enough for newcomers to fetch it while the members train
            self.base = torch.nn.Parameter(torch.linspace(0, 1, 1 << 17), requires_grad=False)
        self.to(torch.bfloat16 if kind == "bfloat16" else torch.float32)

    def forward(self, labels, edition=0):
        factor = self.on_batch(labels.tolist()) if torch.is_grad_enabled() else 1
        x = torch.cos(labels[:, None] + torch.arange(4.0)).to(self.marks.dtype)
        marks = self.marks[labels].sum()
        fit = (self.adapter(x) + getattr(self, "base", x[0])[:4] - x).square().mean()
        return {"loss": (fit / 8 + factor * (marks.detach() - marks)).float()}


class Average(transformers.TrainerCallback):
    pccl_replay = True

    def __init__(self, net):
        self.net, self.values = net, {name: one.detach().clone() for name, one in net.named_parameters()}

    def on_step_end(self, *_, steps=1, **__):
        for name, one in self.net.named_parameters():
            self.values[name].lerp_(one.detach(), 1 - 0.9**steps)

    def state_dict(self):
        return self.values

    def load_state_dict(self, values):
        self.values = values


@dataclasses.dataclass
class Process:
    choice: object
    layout: str
    is_victim: bool
    store: pathlib.Path
    notes: pathlib.Path
    gate: object
    """From this share of the run on, the program crawls, so that the test can act."""
    moment: float
    """From this share on, it has its own event."""
    edition: int
    """Of its data."""
    environment: dict

    def live(self):
        os.environ.update(self.environment)
        for stream in (1, 2):
            os.dup2(os.open(self.notes.with_suffix(".log"), os.O_WRONLY | os.O_CREAT | os.O_APPEND), stream)
        faulthandler.register(signal.SIGUSR2)
        warnings.showwarning = self.show_warning
        fsspec.register_implementation("slow", SlowBucket)
        pace(None, 600 if self.choice.saves_on_signal else 0.5)
        _objects.FROZEN_BYTES = 1024
        self.workers = int(self.choice.event == "terminated")
        multiprocessing.set_start_method("fork", force=True)
        torch.set_num_threads(1)
        # A small seed near that of the last start would count as the user's choice, and so as another experiment.
        # In a mixed fleet that must begin anew, the machine of one process needs a fixed seed too, or it would resume.
        torch.manual_seed(10**9 + os.getpid() if self.layout == "single" and not self.choice.begins_anew else 0)
        self.rank, self.has_epochs = int(os.environ.get("RANK", 0)), self.choice.length != "steps"
        self.epochs, self.url = EPOCHS[self.choice.length], "slow://" * (self.choice.store == "bucket") + str(self.store)
        self.scale_lr = self.choice.length in ("epochs", "accumulated")
        self.batch, self.accumulation = (BATCH // 2, ACCUMULATION) if self.choice.length == "accumulated" else (BATCH, 1)
        self.rows, self.participant, self.marks = Rows(PLACES // self.epochs, self.edition), None, None
        self.net = Net(self.choice.model, lambda places: self.on_batch(places))  # a copy of the model must not copy the process
        try:
            if self.layout != "single":
                meeting = f"file://{self.notes.parent}/meeting"
                dist.init_process_group("gloo", meeting, nccl_rules.TIMEOUT, world_size=2, rank=self.rank)
            file = globals()[f"with_{self.choice.program}"](self)
            model, status = self.values(), self.participant().status
            facts = {"left": status.left, "non_finite_rounds": status.non_finite_rounds, "share": self.share()}
            self.note("end", model=model, marks=self.marks or model["marks"][1], file=listed(file), **facts)
        except (Exception, SystemExit) as error:
            traceback.print_exc()
            self.note("error", text=f"{type(error).__name__}: {error}")

    def callbacks(self, kind):
        """With the launcher, this process takes its folder and not its command, to save the time of the imports."""
        make = Callback.make_participant

        def remember(callback, *arguments, **named):
            self.participant = lambda: callback.participant
            return make(callback, *arguments, **named)

        Callback.make_participant = remember
        if self.choice.entrance != "launcher":
            return [kind(pccl.torch.AutoDiLoCo, share_epochs=self.has_epochs, scale_lr=self.scale_lr, autosave=False)]
        options = "--share", "--set", f"share_epochs={self.has_epochs}", "--set", f"scale_lr={self.scale_lr}"
        command = program("pccl-run"), *options, "sh", "-c", 'echo "$PCCL_SHARE"; cat'
        self.launcher = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        sys.path.insert(0, os.environ.setdefault("PCCL_SHARE", self.launcher.stdout.readline().strip()))
        for name, change in importlib.import_module("_pccl_share")._AFTER_IMPORT.items():
            change(importlib.import_module(name))
        nccl_rules.watch_groups()
        return []

    def note(self, kind, **facts):
        with self.notes.open("a") as file:
            print(json.dumps({"kind": kind, **facts}), file=file)

    def show_warning(self, message, *_, **__):
        if "/pccl/" in traceback.extract_stack()[-3].filename:
            print(f"pccl: {message}", flush=True)

    def values(self):
        return listed(self.net.state_dict())

    def share(self):
        return self.participant().status.inner_steps / (PLACES if self.has_epochs else STEPS)

    def has(self, event):
        return self.choice.event == event and self.share() >= self.moment

    def on_batch(self, places):
        """Returns the factor of the step."""
        peer = self.participant()  # it undoes the step of an epoch that it repeats for the validation
        facts = {"peers": peer.status.world_size, "is_undone": peer._loop.life.repeats, "of": peer._division.size}
        self.note("batch", places=places, share=self.share(), **facts)
        time.sleep(STEP_S * self.batch / BATCH * (5 if self.is_victim and self.choice.event == "slow" else 1))
        began = time.monotonic()
        while self.share() >= self.gate.value and time.monotonic() - began < CRAWL_S * self.batch / BATCH:
            time.sleep(STEP_S)
        if self.is_victim and self.has("nan"):
            self.moment = math.inf
            return math.nan
        return 1000 if self.is_victim and self.has("faulty") else 1

    def on_validation(self):
        """Returns whether the program stops early."""
        self.note("validation", share=self.share(), model=self.values())
        if self.has("interrupted"):
            raise SystemExit("interrupted")
        return self.has("stopped")

    def shard(self):
        if self.layout == "fsdp2":
            fully_shard(self.net, mesh=dist.DeviceMesh.from_group(dist.group.WORLD, "cpu"))
        elif self.layout == "fsdp1":
            self.net = FullyShardedDataParallel(self.net, device_id=torch.device("cpu"), use_orig_params=True)

    def optimize(self, steps):
        """Lightning cannot load a sharded optimizer without a state. A real momentum would repeat the marks of lost steps."""
        optimizer = torch.optim.SGD([one for one in self.net.parameters() if one.requires_grad], 0.125, 1e-9, foreach=False)
        return optimizer, torch.optim.lr_scheduler.LinearLR(optimizer, 1, 0.5, steps)


def with_loop(own, accelerator=None):
    own.shard()
    sampler = data.DistributedSampler(own.rows) if own.layout != "single" and not accelerator else data.RandomSampler(own.rows)
    model, loader = own.net, data.DataLoader(own.rows, own.batch, sampler=sampler, num_workers=own.workers)
    optimizer, scheduler = own.optimize(own.epochs * len(loader) // own.accumulation)
    if accelerator:
        optimizer, scheduler, loader = accelerator.prepare(optimizer, scheduler, loader)
    if own.layout == "ddp":
        model = accelerator.prepare(model) if accelerator else torch.nn.parallel.DistributedDataParallel(model)
    nccl_rules.enforce()
    parts = {"optimizer": optimizer, "scheduler": scheduler, "loader": loader, "checkpoint_dir": own.url}
    length = {"epochs": own.epochs, "scale_lr": own.scale_lr} if own.has_epochs else {"total_steps": STEPS}
    accumulates = own.accumulation > 1
    length |= {"accumulation": accelerator or own.accumulation} if accumulates else {}
    peer, average = pccl.torch.Participant(pccl.torch.AutoDiLoCo, model, **parts, **length), Average(own.net)
    own.participant = lambda: peer
    if own.choice.model == "average":
        peer.share(average=average)

    def validate():
        with torch.no_grad():
            model(torch.arange(BATCH))
        if own.on_validation():
            peer.finish(early_stop=True)

    with peer:
        last = peer.steps
        for _ in peer.epochs() if own.has_epochs else [0]:
            for batch in peer.batches():
                with accelerator.accumulate() if accelerator else contextlib.nullcontext():
                    ((loss := model(**batch)["loss"]) / (peer.accumulation if accumulates else 1)).backward()
                if accumulates and not (accelerator.sync_gradients if accelerator else peer.ends_step):
                    continue
                optimizer.step()
                scheduler.step()
                optimizer.zero_grad()
                if own.choice.model == "average":
                    average.on_step_end(steps=max(1, peer.steps - last))
                last = peer.steps
                peer.step(loss)
                if not own.has_epochs and peer.every(EVERY):
                    peer.synchronize()
                    validate()
            if own.has_epochs:
                validate()
    assert peer.save_failure is None
    return safetensors.torch.load_file(own.store / "model.safetensors")  # before any collective waits for the writer


def with_accelerate(own):
    return with_loop(own, accelerate.Accelerator(cpu=True, gradient_accumulation_steps=own.accumulation))


class ShardedTrainer(transformers.Trainer):
    """Accelerate shards only on GPUs. This trainer takes a sharded model, and saves it whole."""

    def __init__(self, *arguments, **named):
        super().__init__(*arguments, **named)
        self.accelerator.prepare_model = lambda model, **_: model

    def save_model(self, output_dir=None, _internal_call=False):
        state = {name: one.full_tensor() if hasattr(one, "full_tensor") else one for name, one in self.model.state_dict().items()}
        if self.args.should_save:
            self._save(output_dir, state)

    def _load_optimizer_and_scheduler(self, checkpoint):
        """The file of the optimizer has only the first shard."""
        if checkpoint:
            self.lr_scheduler.load_state_dict(torch.load(f"{checkpoint}/scheduler.pt"))

    def _load_from_checkpoint(self, checkpoint, model=None):
        own, saved = self.model.state_dict(), safetensors.torch.load_file(f"{checkpoint}/model.safetensors")
        for name, one in own.items():
            if hasattr(one, "full_tensor"):
                saved[name] = dist.tensor.distribute_tensor(saved[name], one.device_mesh, one.placements)
        self.model.load_state_dict(saved)


def deepspeed_on_cpu(stage):
    """Returns the Trainer's arguments. It would compile an operator, and Accelerate would count one process without a GPU."""
    os.environ.update(DS_ACCELERATOR="cpu", ACCELERATE_TORCH_DEVICE="cpu")
    importlib.import_module("deepspeed.comm.torch").build_shm_op = lambda: None
    accelerate.PartialState._prepare_backend = lambda *_, **__: ("gloo", accelerate.DistributedType.MULTI_CPU)
    sizes = dict.fromkeys(["train_micro_batch_size_per_gpu", "gradient_accumulation_steps", "gradient_clipping"], "auto")
    config = sizes | {"zero_optimization": {"stage": stage}, "zero_allow_untested_optimizer": True}
    return {"deepspeed": config, "optim": "sgd", "learning_rate": 0.125}  # the Trainer makes the optimizer again


def with_transformers(own):
    class Watching(transformers.TrainerCallback):
        def on_train_begin(self, *_, **__):
            nccl_rules.enforce()

        def on_evaluate(self, args, state, control, **_):
            control.should_training_stop |= own.on_validation()

        def on_save(self, *_, **__):
            time.sleep(UPLOAD_S * (own.choice.store == "bucket"))  # Transformers needs a mounted one

    own.shard()
    engine = deepspeed_on_cpu(int(own.layout[-1])) if "zero" in own.layout else {"use_cpu": True}
    length = {"num_train_epochs": own.epochs, "eval_strategy": "epoch"}
    length = length if own.has_epochs else {"max_steps": STEPS, "eval_strategy": "steps", "eval_steps": EVERY}
    save_steps = PLACES if own.choice.entrance == "launcher" and own.choice.event in ("terminated", "edited") else EVERY // 2
    arguments = transformers.TrainingArguments(
        str(own.store), per_device_train_batch_size=own.batch, save_steps=save_steps, max_grad_norm=0, **engine, report_to=[],
        disable_tqdm=True, label_names=["labels"], prediction_loss_only=True, remove_unused_columns=False, **length,
        dataloader_num_workers=own.workers, gradient_accumulation_steps=own.accumulation,
    )  # fmt: skip
    ours = own.callbacks(pccl.torch.TransformersCallback)
    trainer = (ShardedTrainer if "fsdp" in own.layout else transformers.Trainer)(
        own.net, arguments, train_dataset=own.rows, eval_dataset=Rows(BATCH), optimizers=own.optimize(STEPS),
        callbacks=[Watching(), *ours, *[Average(own.net)] * (own.choice.model == "average")],
    )  # fmt: skip
    complete = glob.glob(f"{own.store}/checkpoint-*/trainer_state.json") if ours else []
    if any(own.store.glob("_pccl/*/*/whole.json")):
        assert transformers.trainer_utils.get_last_checkpoint(own.store), "a script would refuse a directory that is not empty"
    trainer.train(max(map(os.path.dirname, complete), key=lambda name: int(name.rpartition("-")[2]), default=None))
    trainer.save_model(final := str(own.notes.parent))
    trainer.accelerator.wait_for_everyone()
    return safetensors.torch.load_file(f"{final}/model.safetensors")


def with_lightning(own):
    class Module(lightning.LightningModule):
        def configure_model(self):
            own.shard()

        def on_fit_start(self):
            nccl_rules.enforce()

        def training_step(self, batch):
            return self.net(**batch)["loss"]

        def on_train_epoch_end(self):
            own.marks = own.values()["marks"][1]  # the average replaces them at the end

        def validation_step(self, batch):
            self.net(**batch)
            self.trainer.should_stop |= own.on_validation()

        def configure_optimizers(self):
            optimizer, scheduler = own.optimize(STEPS)
            return [optimizer], [{"scheduler": scheduler, "interval": "step"}]

    own.url = str(own.store) if own.layout == "fsdp2" else own.url  # that strategy takes a URL for a relative path
    (module := Module()).net = own.net
    ours = own.callbacks(pccl.torch.LightningCallback)
    others = [callbacks.ModelCheckpoint(own.url, every_n_train_steps=EVERY // 2, save_last=True)]
    if own.choice.model == "average" and own.choice.machine in ("single", "ddp"):  # Lightning cannot average shards
        others.append(callbacks.EMAWeightAveraging(decay=0.5))
    sharding = strategies.ModelParallelStrategy(2, 1, save_distributed_checkpoint=False)
    trainer = lightning.Trainer(
        accelerator="cpu", devices=1 if own.layout == "single" else 2, strategy=sharding if own.layout == "fsdp2" else "auto",
        default_root_dir=own.url, accumulate_grad_batches=own.accumulation,
        callbacks=[*ours, *others], num_sanity_val_steps=0, logger=False, enable_progress_bar=False, inference_mode=False,
        **{"max_epochs": own.epochs} if own.has_epochs else {"max_steps": STEPS, "val_check_interval": EVERY},
    )  # fmt: skip
    trainer.fit(
        module,
        data.DataLoader(own.rows, own.batch, shuffle=True, num_workers=own.workers),
        data.DataLoader(Rows(2), BATCH, num_workers=own.workers, persistent_workers=bool(own.workers)),
        ckpt_path="last" if ours else None,
    )
    trainer.save_checkpoint(final := own.notes.parent / "final.ckpt")
    return {name.removeprefix("net."): one for name, one in torch.load(final, weights_only=False)["state_dict"].items()}
