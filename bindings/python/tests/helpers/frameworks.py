"""One small training program, written for Transformers, for Lightning and as a loop with Accelerate; and peers that run it."""

import contextlib
import dataclasses
import os
import traceback

import accelerate
import lightning
import pccl
import pccl.torch
import torch
import transformers
from lightning.pytorch.callbacks import ModelCheckpoint
from lightning.pytorch.strategies import ModelParallelStrategy
from world import FRAMEWORKS, torch_processes

RATE, ROWS, BATCH = 0.05, 40, 4


class Net(torch.nn.Module):
    def __init__(self):
        super().__init__()
        self.layers = torch.nn.Sequential(torch.nn.Linear(3, 4), torch.nn.Dropout(0.25), torch.nn.Linear(4, 2))
        self.seen, self.losses = [], []

    def forward(self, x, labels):
        self.seen.append(labels.int().tolist())
        loss = (self.layers(x) - x[:, :2]).square().mean()
        self.losses.append(loss.item())
        return {"loss": loss}


class Stream(torch.utils.data.IterableDataset):
    def __iter__(self):
        return iter(rows())


def rows():
    """The label of a row is its number."""
    values = torch.randn(ROWS, 3, generator=torch.Generator().manual_seed(0))
    return [{"x": x, "labels": torch.tensor(i)} for i, x in enumerate(values)]


@dataclasses.dataclass
class Program:
    """`after(step, participant)` is called after each step. The learning rate falls to 0 at `schedule`."""

    folder: object
    settings: dict
    method: str = "DiLoCo"
    steps: int = 11
    schedule: int = 40
    save_every: int = 0
    iterable: bool = False
    sharded: bool = False
    workers: int = 0
    after: object = staticmethod(lambda step, participant: None)
    options: dict = dataclasses.field(default_factory=dict)

    def __post_init__(self):
        torch.manual_seed(0)
        self.net, self.rates, self.logs = Net(), [], []
        self.data = Stream() if self.iterable else rows()
        of_callback = {} if isinstance(self, WithAccelerate) else {"share_epochs": False, "autosave": False}
        rounds = of_callback if self.method == "AutoDiLoCo" else {"sync_every": 4}
        self.arguments = [getattr(pccl.torch, self.method)], rounds | self.settings
        self.prepare()

    @contextlib.contextmanager
    def noting_exit(self):
        """`exit` is the status with which the training has ended the program, or None."""
        self.exit = None
        try:
            yield
        except pccl.torch.Unfinished as error:
            self.exit = error.code

    def optimize(self):
        optimizer = torch.optim.Adam(self.net.parameters(), lr=RATE)
        update = optimizer._init_group  # inside the step, where the warm-up applies
        optimizer._init_group = lambda group, *rest: (self.rates.append(group["lr"]), update(group, *rest))[1]
        return optimizer, torch.optim.lr_scheduler.LambdaLR(optimizer, lambda step: 1 - step / self.schedule)

    def loader(self):
        return torch.utils.data.DataLoader(self.data, batch_size=BATCH, shuffle=not self.iterable, num_workers=self.workers)

    def shard(self):
        from torch.distributed.fsdp import fully_shard

        fully_shard(self.net, mesh=torch.distributed.init_device_mesh("cpu", (torch.distributed.get_world_size(),)))

    def weights(self):
        return [(one.full_tensor() if hasattr(one, "full_tensor") else one).flatten().tolist() for one in self.net.parameters()]

    @property
    def participant(self):
        return self.callback.participant


class WithTransformers(Program):
    def prepare(self):
        program = self

        class Watching(pccl.torch.TransformersCallback):
            def on_step_end(self, args, state, control, **parts):
                super().on_step_end(args, state, control, **parts)
                program.after(state.global_step, self.participant)

        class Logger(transformers.TrainerCallback):
            def on_log(self, args, state, control, logs, **_):
                program.logs.append(dict(logs))

        self.callback = Watching(*self.arguments[0], **self.arguments[1])
        saving = {"save_steps": self.save_every} if self.save_every else {"save_strategy": "no"}
        arguments = transformers.TrainingArguments(
            self.folder, per_device_train_batch_size=BATCH, logging_steps=2, use_cpu=True, report_to=[],
            disable_tqdm=True, dataloader_num_workers=self.workers, **saving, **{"max_steps": self.steps} | self.options,
        )  # fmt: skip
        self.trainer = transformers.Trainer(
            self.net, arguments, train_dataset=self.data, optimizers=self.optimize(), callbacks=[Logger(), self.callback]
        )

    def train(self, resume=None):
        with self.noting_exit():
            return self.trainer.train(resume_from_checkpoint=resume and f"{self.folder}/checkpoint-{resume}").global_step
        return self.trainer.state.global_step


class WithLightning(Program):
    def prepare(self):
        program = self

        class Module(lightning.LightningModule):
            def configure_model(self):
                if program.sharded:
                    program.shard()

            def training_step(self, batch, _):
                return self.net(**batch)["loss"]

            def on_train_batch_end(self, *_):
                program.logs.append({name: float(value) for name, value in self.trainer.logged_metrics.items()})
                program.after(self.global_step, program.participant)

            def configure_optimizers(self):
                optimizer, scheduler = program.optimize()
                return [optimizer], [{"scheduler": scheduler, "interval": "step"}]

        self.module = Module()
        self.module.net = self.net
        self.callback = pccl.torch.LightningCallback(*self.arguments[0], **self.arguments[1])

    def train(self, resume=None):
        saving = ModelCheckpoint(self.folder, "{step}", every_n_train_steps=self.save_every, save_top_k=-1)
        options = {"max_steps": self.steps, "devices": int(os.environ.get("WORLD_SIZE", 1)), **self.options}
        if self.sharded:
            options["strategy"] = ModelParallelStrategy(options["devices"], 1, save_distributed_checkpoint=False)
        self.trainer = lightning.Trainer(
            accelerator="cpu", logger=lightning.pytorch.loggers.CSVLogger(self.folder), enable_progress_bar=False,
            enable_model_summary=False, enable_checkpointing=bool(self.save_every),
            callbacks=[self.callback, *[saving] * bool(self.save_every)], **options,
        )  # fmt: skip
        with self.noting_exit():
            self.trainer.fit(self.module, self.loader(), ckpt_path=resume and f"{self.folder}/step={resume}.ckpt")
        return self.trainer.global_step


class WithAccelerate(Program):
    participant = None

    def prepare(self):
        self.accelerator = accelerate.Accelerator(cpu=True)
        if self.sharded:
            self.shard()
        self.model = self.net if self.sharded else self.accelerator.prepare(self.net)

    def train(self, resume=None):
        optimizer, scheduler, loader = self.accelerator.prepare(*self.optimize(), self.loader())
        parts = {"optimizer": optimizer, "scheduler": scheduler, "loader": loader, "total_steps": self.steps}
        self.participant = peer = pccl.torch.Participant(*self.arguments[0], self.model, **parts, **self.arguments[1])
        saved, rank = [self.net, optimizer, scheduler, peer], self.accelerator.process_index
        for part, state in zip(saved, torch.load(f"{self.folder}/{resume}-{rank}") if resume else [], strict=False):
            part.load_state_dict(state)
        with self.noting_exit(), peer:
            for batch in peer.batches():
                self.accelerator.backward(loss := self.model(**batch)["loss"])
                optimizer.step()
                scheduler.step()
                optimizer.zero_grad()
                peer.step(loss)
                self.logs.append(peer.metrics())
                if self.save_every and peer.steps % self.save_every == 0:
                    os.makedirs(self.folder, exist_ok=True)
                    torch.save([part.state_dict() for part in saved], f"{self.folder}/{peer.steps}-{rank}")
                self.after(peer.steps, peer)
        return peer.steps


PROGRAMS = {"transformers": WithTransformers, "lightning": WithLightning, "accelerate": WithAccelerate}


def processes():
    return torch_processes(*FRAMEWORKS)


def in_processes(count, body, *arguments):
    """The results of body(number, ...), each in a process of its own."""
    results = processes().Queue()
    started = [processes().Process(target=_run, args=(results, body, number, arguments)) for number in range(count)]
    for process in started:
        process.start()
    try:
        found = {}
        for _ in started:
            number, error, result = results.get(timeout=60)
            found[number] = result
            assert not error, error
        return [found[number] for number in range(count)]
    finally:
        for process in started:
            process.kill()
            process.join()


def _run(results, body, number, arguments):
    torch.set_num_threads(1)
    torch.manual_seed(0)
    processes()  # otherwise each worker of a loader imports the frameworks again, in every epoch
    try:
        results.put((number, None, body(number, *arguments)))
    except BaseException:
        results.put((number, traceback.format_exc(), None))
