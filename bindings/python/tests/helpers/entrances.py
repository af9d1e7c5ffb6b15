"""One program with a buffer, a frozen layer and a schedule, written for each of the five ways into a run."""

import dataclasses
import os

import lightning
import pccl
import pccl.torch
import torch
import torch.distributed as dist
import transformers
from lightning.pytorch.callbacks import ModelCheckpoint

STEPS, SAVED_AT = 31, 6
EVALUATES_EVERY, COUNTED = 2, 1 / 64


def rate_at(step):
    return 0.05 * (1 - step / 50)


class Net(torch.nn.Module):
    def __init__(self):
        super().__init__()
        self.base, self.norm, self.head = (
            torch.nn.Linear(3, 4).requires_grad_(False),
            torch.nn.BatchNorm1d(4),
            torch.nn.Linear(4, 1),
        )

    def forward(self, x):
        return {"loss": (self.head(self.norm(self.base(x))) - x[:, :1]).square().mean()}


@dataclasses.dataclass
class Entrance:
    """`before(step)` is called at the start of each step. Each `number` has other initial weights and other data."""

    master: str
    folder: object
    number: int
    before: object = staticmethod(lambda step: None)
    settings: dict = dataclasses.field(default_factory=dict)
    ends_with_one_buffer = True
    method = {"method": pccl.torch.DiLoCo, "outer_optimizer": "auto", "sync_every": 4}

    def __post_init__(self):
        torch.manual_seed(self.number)
        self.net, self.rows, self.rates = Net(), [{"x": x} for x in torch.randn(40, 3)], {}
        self.first_base = self.net.base.weight.tolist()
        self.optimizer = torch.optim.SGD(self.net.parameters(), lr=1.0, momentum=0.5)
        self.scheduler = torch.optim.lr_scheduler.LambdaLR(self.optimizer, rate_at)
        self.loader = torch.utils.data.DataLoader(self.rows, 4, shuffle=True)
        self.settings = self.method | self.settings
        self.folder = self.folder / str(self.number)
        os.makedirs(self.folder, exist_ok=True)

    def run(self, resumes=False):
        self.train(resumes)
        parameters, buffers = ([one.tolist() for one in some] for some in (self.net.parameters(), self.net.buffers()))
        return {"parameters": parameters, "buffers": buffers, "rates": self.rates, "first base": self.first_base}

    def begin_step(self, step):
        self.rates[step] = self.optimizer.param_groups[0]["lr"]
        self.before(step)

    def descend(self, step, batch=None, model=None):
        self.begin_step(step)
        self.optimizer.zero_grad()
        batch = batch or torch.utils.data.default_collate(self.rows[step % 10 :: 10])
        (model or self.net)(**batch)["loss"].backward()
        self.optimizer.step()
        self.scheduler.step()

    def save_at(self, step, more):
        if step == SAVED_AT:
            torch.save(
                [part.state_dict() for part in (self.net, self.optimizer, self.scheduler)] + [more()], self.folder / "saved"
            )

    def load(self):
        *states, more = torch.load(self.folder / "saved")
        for part, state in zip((self.net, self.optimizer, self.scheduler), states, strict=True):
            part.load_state_dict(state)
        return more


class WithTrainer(Entrance):
    ends_with_one_buffer = False

    def train(self, resumes):
        trainer = self.settings.pop("method")(self.net, communicator=pccl.Communicator(self.master), **self.settings)
        self.trainer = lambda: trainer
        if resumes:
            trainer.load_state_dict(self.load())
        with trainer:
            while (step := trainer.status.inner_steps) < STEPS:
                self.optimizer.param_groups[0]["lr"] = rate_at(step)
                self.descend(step)
                self.save_at(trainer.step().inner_steps, lambda: trainer.state_dict(exact=True))
            trainer.finish(last_round=True)


class WithParticipant(Entrance):
    def train(self, resumes):
        parts = {"optimizer": self.optimizer, "scheduler": self.scheduler, "loader": self.loader, "total_steps": STEPS}
        peer = pccl.torch.Participant(model=self.net, master=self.master, **parts, **self.settings)
        self.trainer = lambda: peer.method
        if resumes:
            peer.load_state_dict(self.load())
        with peer:
            for batch in peer.batches():
                self.descend(peer.steps, batch)
                self.save_at(peer.step().inner_steps, peer.state_dict)


class WithTransformers(Entrance):
    def train(self, resumes):
        watch = transformers.TrainerCallback()
        watch.pccl_replay = False
        watch.on_step_begin = lambda args, state, control, **_: self.begin_step(state.global_step)
        arguments = transformers.TrainingArguments(
            self.folder, max_steps=STEPS, per_device_train_batch_size=4, save_steps=SAVED_AT, use_cpu=True, report_to=[],
            disable_tqdm=True,
        )  # fmt: skip
        callbacks = [
            watch,
            pccl.torch.TransformersCallback(master=self.master, share_epochs=False, autosave=False, **self.settings),
        ]
        trainer = transformers.Trainer(
            self.net, arguments, train_dataset=self.rows, optimizers=(self.optimizer, self.scheduler), callbacks=callbacks
        )
        self.trainer = lambda: callbacks[1].participant.method
        trainer.train(resume_from_checkpoint=f"{self.folder}/checkpoint-{SAVED_AT}" if resumes else None)


class WithLightning(Entrance):
    def train(self, resumes):
        program = self

        class Module(lightning.LightningModule):
            pccl_replay = False

            def on_train_batch_start(self, *_):
                program.begin_step(self.global_step)

            def training_step(self, batch, _):
                return program.net(**batch)["loss"]

            def configure_optimizers(self):
                return [program.optimizer], [{"scheduler": program.scheduler, "interval": "step"}]

        module = Module()
        for name, layer in self.net.named_children():
            module.add_module(name, layer)
        saving = ModelCheckpoint(self.folder, "{step}", every_n_train_steps=SAVED_AT, save_top_k=-1)
        callback = pccl.torch.LightningCallback(master=self.master, share_epochs=False, autosave=False, **self.settings)
        self.trainer = lambda: callback.participant.method
        trainer = lightning.Trainer(
            accelerator="cpu", logger=False, enable_progress_bar=False, enable_model_summary=False, max_steps=STEPS,
            callbacks=[callback, saving],
        )  # fmt: skip
        trainer.fit(module, self.loader, ckpt_path=f"{self.folder}/step={SAVED_AT}.ckpt" if resumes else None)


class WithHook(Entrance):
    ends_with_one_buffer = False

    def train(self, resumes):
        dist.init_process_group("gloo", store=dist.HashStore(), rank=0, world_size=1)
        step = self.load() if resumes else 0
        with pccl.Communicator(self.master) as communicator:
            model = torch.nn.parallel.DistributedDataParallel(self.net)
            model.register_comm_hook(None, pccl.torch.ddp_hook(communicator))
            before, self.before = self.before, lambda step: None  # a backward pass outside the run would fail
            while step < STEPS:
                before(step)
                step = self.synchronize(communicator, model, step)
                while len(communicator.members()) < self.settings.get("min_peers", 1):
                    step = self.synchronize(communicator, model, step)
                self.descend(step, model=model)
                self.save_at(step := step + 1, lambda: SAVED_AT)

    def synchronize(self, communicator, model, step):
        return pccl.torch.sync_training(communicator, model, self.optimizer, step, scheduler=self.scheduler)


class WithAutoDiLoCo(Entrance):
    """Its averages follow the clock. Evaluations tie them to the steps, so that a fault at a step falls into the run.

    All peers count their steps in a parameter without a gradient, from which a test sees whether the run has lost steps.
    """

    method = {"method": pccl.torch.AutoDiLoCo}

    def __post_init__(self):
        super().__post_init__()
        self.net.head.count = torch.nn.Parameter(torch.zeros(1))
        self.evaluations = {}

    def begin_step(self, step):
        if step % EVALUATES_EVERY == 0 and self.rates:
            self.trainer().synchronize()
            self.evaluations[step] = self.count(), [one.tolist() for one in self.net.parameters()]
        for skipped in range(max(self.rates, default=step) + 1, step):
            self.before(skipped)
        super().begin_step(step)
        self.net.head.count.data += COUNTED

    def run(self, resumes=False):
        return super().run(resumes) | {"evaluations": self.evaluations, "count": self.count()}

    def count(self):
        return self.net.head.count.item() / COUNTED


ENTRANCES = {
    "trainer": WithTrainer,
    "participant": WithParticipant,
    "transformers": WithTransformers,
    "lightning": WithLightning,
    "hook": WithHook,
}
ENTRANCES |= {f"auto_{name}": type(name, (WithAutoDiLoCo, kind), {}) for name, kind in ENTRANCES.items() if name != "hook"}
