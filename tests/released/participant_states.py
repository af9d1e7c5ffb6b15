"""Checkpoints of a loop with a `Participant`, and of Transformers and Lightning with their callbacks: files/KIND[-VARIANT]/.

Each is from the middle of a round and of an epoch. files/participants.json has the batches, the random numbers and the final
model of the release's own run from there on. The program's arithmetic is exact, so they are the same on every machine.
"""

import json
import shutil

import lightning
import torch
import transformers
from release import is_close, scratch

import pccl
import pccl.torch

EXPECTED = "participants.json"
STEPS, SAVED_STEP, BATCH = 23, 6, 2
ROWS = [{"x": torch.tensor([row, row % 3 - 1.0])} for row in range(20)]
VARIANTS = {
    "auto": 'outer_optimizer="auto"',
    "own_data": "vary_data=False",
    "outside": "the optimizer has a parameter that the module does not have",
    "frozen": "the optimizer holds a frozen parameter, which is unfrozen after the checkpoint",
    "unfrozen": "that parameter is unfrozen before the checkpoint",
    "iterates": "a schedule-free optimizer; the checkpoint is from the end of a shorter run",
    "thawing": "the frozen parameter is unfrozen in the round of the checkpoint",
    "AutoDiLoCo": "that method instead of DiLoCo",
    "AutoDiLoCo_ended": "that method; the checkpoint is from the end of a shorter run",
}
ENDED = ("iterates", "AutoDiLoCo_ended")
UNFROZEN_AT = {"frozen": 13, "unfrozen": 2, "thawing": 5}
ROUNDING = 1e-5  # of the variants' models


class ScheduleFree(torch.optim.Optimizer):
    """Steps a copy `z` of each parameter, and moves the parameter halfway to it."""

    def __init__(self, parameters, lr):
        super().__init__(parameters, {"lr": lr})

    def train(self):
        pass

    eval = train

    def step(self, closure=None):
        loss = closure and closure()
        for group in self.param_groups:
            for parameter in group["params"]:
                z = self.state[parameter].setdefault("z", parameter.data.clone())
                parameter.data.add_(z.sub_(group["lr"] * parameter.grad)).div_(2)
        return loss


class Model(torch.nn.Module):
    """The gradient is the sum of the batch and of a random whole number."""

    def __init__(self, variant, first_step, last_step):
        super().__init__()
        self.variant, self.first_step, self.last_step = variant, first_step, last_step
        self.method = pccl.torch.AutoDiLoCo if variant.startswith("AutoDiLoCo") else pccl.torch.DiLoCo
        self.weight = torch.nn.Parameter(torch.zeros(2))
        if variant in UNFROZEN_AT:
            self.body = torch.nn.Parameter(torch.ones(2), requires_grad=False)
        self.held = [*self.parameters(), *([torch.nn.Parameter(torch.ones(2))] if variant == "outside" else [])]
        self.seen = []

    def forward(self, x):
        if self.first_step + len(self.seen) >= UNFROZEN_AT.get(self.variant, STEPS):
            self.requires_grad_()
        self.held[-1].grad = None  # Transformers clears only the gradients of the module
        drawn = int(torch.randint(16, ()))
        self.seen.append([drawn, *x[:, 0].tolist()])
        return {"loss": (sum(self.held) * (x + drawn)).sum()}

    def optimizer(self):
        return (ScheduleFree if self.variant == "iterates" else torch.optim.SGD)(self.held, lr=0.125)


def shuffled_rows():
    return torch.utils.data.DataLoader(ROWS, batch_size=BATCH, shuffle=True)


def with_participant(model, settings, work, stored):
    optimizer = model.optimizer()
    peer = pccl.torch.Participant(
        model.method, model, optimizer=optimizer, loader=shuffled_rows(), total_steps=model.last_step, **settings
    )
    if stored:
        if model.variant:
            own = torch.load(stored / "program.pt", weights_only=True)
            model.load_state_dict(own["model"])
            optimizer.load_state_dict(own["optimizer"])
        peer.load_state_dict(torch.load(stored / "participant.pt", weights_only=True))
    with peer:
        for batch in peer.batches():
            optimizer.zero_grad()
            model(**batch)["loss"].backward()
            optimizer.step()
            peer.step()
            if peer.steps == SAVED_STEP:
                if peer.done:
                    peer.finish(keep_state=True)
                if model.variant:
                    torch.save({"model": model.state_dict(), "optimizer": optimizer.state_dict()}, work / "program.pt")
                torch.save(peer.state_dict(), work / "participant.pt")
    return peer, list(work.iterdir())


def with_transformers(model, settings, work, stored):
    callback = pccl.torch.TransformersCallback(model.method, share_epochs=False, autosave=False, **settings)
    arguments = transformers.TrainingArguments(
        work, max_steps=model.last_step, save_steps=SAVED_STEP, per_device_train_batch_size=BATCH,
        lr_scheduler_type="constant", max_grad_norm=0, use_cpu=True, report_to=[], disable_tqdm=True,
    )  # fmt: skip
    trainer = transformers.Trainer(
        model, arguments, train_dataset=ROWS, optimizers=(model.optimizer(), None), callbacks=[callback]
    )
    trainer.train(resume_from_checkpoint=stored and str(stored))
    # training_args.bin is a pickle that resuming does not read.
    return callback.participant, [file for file in work.glob(f"checkpoint-{SAVED_STEP}/*") if file.name != "training_args.bin"]


def with_lightning(model, settings, work, stored):
    class Module(lightning.LightningModule):
        def training_step(self, batch, _):
            return self.model(**batch)["loss"]

        def configure_optimizers(self):
            return model.optimizer()

    class Saver(lightning.pytorch.callbacks.Checkpoint):
        def on_train_batch_end(self, trainer, *_):
            if trainer.global_step == SAVED_STEP:
                trainer.save_checkpoint(work / "lightning.ckpt")

    module, callback = Module(), pccl.torch.LightningCallback(model.method, share_epochs=False, autosave=False, **settings)
    module.model = model
    trainer = lightning.Trainer(
        accelerator="cpu", max_steps=model.last_step, callbacks=[callback, Saver()], default_root_dir=work, logger=False,
        enable_progress_bar=False, enable_model_summary=False,
    )  # fmt: skip
    # With vary_data=False, a checkpoint of 2.2.0 lacks the order of its epoch.
    loader = torch.utils.data.DataLoader(ROWS[:BATCH] * 10, BATCH) if model.variant == "own_data" else shuffled_rows()
    trainer.fit(module, loader, ckpt_path=stored and stored / "lightning.ckpt")
    return callback.participant, [work / "lightning.ckpt"]


# Each returns its participant, and the files of its checkpoint at SAVED_STEP.
PROGRAMS = {"participant": with_participant, "transformers": with_transformers, "lightning": with_lightning}


def train(kind, *, stored=None, store=None):
    """Resumes from the folder `stored`, or begins with step 0 and leaves the checkpoint in the new folder `store`."""
    torch.manual_seed(1 if stored else 0)
    program, _, variant = kind.partition("-")
    model = Model(variant, SAVED_STEP if stored else 0, SAVED_STEP if store and variant in ENDED else STEPS)
    has_fixed_rounds = model.method is pccl.torch.DiLoCo
    with scratch() as work, pccl.MasterNode("127.0.0.1:0") as master:
        master.run()
        settings = {"master": f"127.0.0.1:{master.port}", "min_peers": 1}
        # The releases have continued these runs with the outer optimizer that was their default.
        settings |= {"sync_every": 4, "outer_optimizer": "nesterov"} if has_fixed_rounds else {}
        settings |= {"auto": {"outer_optimizer": "auto"}, "own_data": {"vary_data": False}}.get(variant, {})
        peer, files = PROGRAMS[program](model, settings, work, stored)
        if store:
            store.mkdir()
            for file in files:
                shutil.copy(file, store)
    seen = model.seen if stored else model.seen[SAVED_STEP:]
    steps = [peer.steps, peer.status.outer_steps if has_fixed_rounds else peer.status.inner_steps]
    return {"seen": seen, "weight": torch.cat(model.held).tolist(), "steps": steps}


def record(build, release):
    kinds = [*PROGRAMS, *(f"{program}-{variant}" for program in PROGRAMS for variant in VARIANTS)]
    expected = {kind: train(kind, store=release / "files" / kind) for kind in kinds}
    expected |= {kind: train(kind) for kind in kinds if kind.endswith(ENDED)}
    (release / "files" / EXPECTED).write_text(json.dumps(expected) + "\n")


def breaks(build, release):
    files = release / "files"
    if not (files / EXPECTED).exists():  # the release had no participants
        return
    for kind, then in json.loads((files / EXPECTED).read_text()).items():
        try:
            now = train(kind, stored=files / kind)
        except (pccl.PCCLError, ValueError) as error:
            yield f"the checkpoint in {kind}/ does not load: {error}"
            continue
        if other := [name for name in then if not is_close(now[name], then[name], ROUNDING if "-" in kind else 0)]:
            yield f"the checkpoint in {kind}/ continues otherwise than the release's run, in: {', '.join(other)}"
