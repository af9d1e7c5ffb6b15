"""One peer of a program of run_choices.py. It uses only the releases' public interface, and notes what it sees at each step.

The releases' results are recorded, so the models, the data and the steps here never change.
"""

import collections
import itertools
import math
import os
import random

import lightning
import torch
import transformers
from release import LIMIT_S, until
from run_stops import ENDINGS, STOPS
from torch.optim import lr_scheduler
from torch.utils import data

import pccl
import pccl.torch

SYNC_EVERY, STEPS, FEWER_STEPS, SAVED_STEP = 4, 26, 20, 5
# A trainer asks for newcomers in the middle of a round, so one that is ready at a round's first step is admitted at its end.
AWAITED_STEP, LONG_ROUND, STEPS_WITH_LONG_ROUNDS = 8, 32, 98
# AutoDiLoCo's result does not depend on the clock if only one program makes steps at a time. They change places at these steps.
RELAY_STEPS = (4, 10, 16, 22)
UNFROZEN_AT = {"early": 2, "late": 17}
BATCH, BODY, UNQUANTIZED_BODY = 2, 4096, 64
ROWS = [{"x": torch.tensor([row, row % 3 + 1.0])} for row in range(14)]


class Model(torch.nn.Module):
    def __init__(self, peer):
        super().__init__()
        self.peer = peer
        self.weight = torch.nn.Parameter(torch.full([2], -1.0 if peer.is_newcomer else 0.0))
        size = UNQUANTIZED_BODY if peer.program.is_auto else BODY
        self.body = torch.nn.Parameter(torch.arange(size) / size, requires_grad=peer.program.frozen == "no")

    def forward(self, x):
        """The target is far away, so no gradient is near zero, where Adam would magnify a rounding error."""
        self.peer.begin_step(x)
        output = self.weight + self.body[:: len(self.body) // 2] + self.peer.outside
        return {"loss": (output - x - 50).square().mean() / 8}


class Module(Model, lightning.LightningModule):
    def training_step(self, batch, _):
        return self(**batch)["loss"]

    def configure_optimizers(self):
        return [self.peer.optimizer], [{"scheduler": self.peer.scheduler, "interval": "step"}]


class Nested(lr_scheduler.LRScheduler):
    """Keeps the rate for two steps, and then steps another scheduler, which its state contains as an object."""

    def __init__(self, optimizer):
        self.later = lr_scheduler.LambdaLR(optimizer, lambda step: 1 / (1 + step))
        super().__init__(optimizer)

    def get_lr(self):
        if self.last_epoch > 2:
            self.later.step()
        return self.later.get_last_lr()


class StorableNested(Nested):
    """Checkpoints and sync_training take no objects."""

    def state_dict(self):
        return super().state_dict() | {"later": self.later.state_dict()}

    def load_state_dict(self, state):
        self.later.load_state_dict(state["later"])
        super().load_state_dict(state | {"later": self.later})


class Table(lr_scheduler.LRScheduler):
    def __init__(self, optimizer):
        self.factors = 1 - torch.arange(100_000) % 128 / 128
        super().__init__(optimizer)

    def get_lr(self):
        return [rate * float(self.factors[self.last_epoch]) for rate in self.base_lrs]


class Endless(data.Sampler):
    def __init__(self, row_at):
        self.row_at = row_at

    def __iter__(self):
        return map(self.row_at, itertools.count())


class Stream(data.IterableDataset):
    def __iter__(self):
        return iter(ROWS * 4)


class ShortStream(data.IterableDataset):
    def __iter__(self):
        worker = data.get_worker_info()
        return iter((ROWS + ROWS[:2])[worker.id :: worker.num_workers] if worker else ROWS)


def optimizer_of(peer, rate):
    kind = peer.program.optimizer
    groups = [{"params": [peer.model.weight] if peer.program.frozen == "apart" else list(peer.model.parameters())}]
    groups += [{"params": [peer.outside], "lr": rate / 2}] if kind == "outside" else []
    return torch.optim.AdamW(groups, rate) if kind == "adamw" else torch.optim.SGD(groups, rate, 0.5 * (kind == "momentum"))


def scheduler_of(program, optimizer, steps):
    kinds = {
        "constant": lambda: lr_scheduler.LambdaLR(optimizer, lambda _: 1),
        "cosine": lambda: lr_scheduler.CosineAnnealingLR(optimizer, steps),
        "stairs": lambda: lr_scheduler.StepLR(optimizer, 5, 0.5),
        "sequential": lambda: lr_scheduler.SequentialLR(optimizer, [lr_scheduler.LinearLR(optimizer), kinds["cosine"]()], [5]),
        "table": lambda: Table(optimizer),
        "nested": lambda: (Nested if program.resume == "no" and program.entrance != "hook" else StorableNested)(optimizer),
    }
    return kinds[program.scheduler]()


def loader_of(peer):
    options = {
        "shuffled": {"shuffle": True},
        "ordered": {},
        "seeded": {"shuffle": True, "generator": torch.Generator().manual_seed(7)},
        "distributed": {"sampler": data.DistributedSampler(ROWS, 2, peer.rank)},
        "iterable": {"dataset": Stream()},
        "stream": {"dataset": ShortStream()},
        "counting": {"sampler": Endless(lambda count: count % 13)},
        "drawing": {"sampler": Endless(lambda _: random.randrange(len(ROWS)))},
        "growing": {"sampler": Endless(lambda _: random.randrange(min(len(ROWS), 2 + len(peer.seen["steps"]))))},
    }
    common = {"dataset": ROWS, "batch_size": BATCH, "num_workers": peer.workers, "persistent_workers": peer.keeps_workers}
    return data.DataLoader(**common | options[peer.program.loader])


class Peer:
    """`folder` holds the checkpoint, which the peer writes if it `saves`. `conductor` is a pipe to run_pairs.py."""

    def __init__(self, program, rank, master, folder, saves, conductor, is_replacement):
        self.program, self.rank, self.master, self.folder, self.saves = program, rank, master, folder, saves
        self.conductor, self.leave_file = conductor, folder / "leave"
        role = "newcomer" if is_replacement else program.second if rank else "founder"
        self.is_newcomer = role != "founder"
        self.resumes = program.resume != "no" and not saves and not self.is_newcomer
        transformers.set_seed(int(self.resumes))
        self.entrance = role if role in ENTRANCES else program.entrance
        self.round, steps = (LONG_ROUND, STEPS_WITH_LONG_ROUNDS) if program.rounds == "long" else (SYNC_EVERY, STEPS)
        self.total = FEWER_STEPS if role == "shorter" else steps
        self.awaited = {"usual": AWAITED_STEP, "early": 0, "late": self.end_of_round(AWAITED_STEP)}[program.start]
        self.saved_step = self.total if program.saved == "end" else SAVED_STEP
        if program.is_auto:
            self.saved_step = RELAY_STEPS[1 - rank]  # it has skipped to this step, so no average is in flight
        self.stop, self.is_stopping = STOPS.get(program.stop) if rank and not is_replacement else None, False
        self.workers, self.keeps_workers = {"no": 0, "two": 2}.get(program.workers, 1), program.workers == "persistent"
        self.method = getattr(pccl.torch, program.method)
        self.method_settings = {"min_peers": 2 if program.second == "founder" else 1}
        self.method_settings |= {} if program.is_auto else {"sync_every": self.round}
        self.settings = self.method_settings | {"master": master, "vary_data": program.vary_data == "yes"}
        self.seen = collections.defaultdict(list)
        self.progress = None  # a function of the entrance: the program's step, and the bytes that were sent
        self.trainer = None  # a function of the entrance, if it has a trainer
        self.model = (Module if self.entrance == "lightning" else Model)(self)
        self.outside = torch.zeros(2, requires_grad=program.optimizer == "outside")
        self.optimizer = optimizer_of(self, 0.03125 if role == "own_rate" else 0.0625)
        self.optimizer.register_step_post_hook(self.note_rates)  # as the first hook, it sees the rate of a newcomer's warm-up
        self.scheduler, self.loader = scheduler_of(program, self.optimizer, self.total), loader_of(self)

    def end_of_round(self, step):
        return step - step % self.round + self.round

    def pause(self):
        self.conductor.send("paused")
        self.conductor.recv()

    def stop_early(self):
        self.is_stopping = True

    def relay(self, step):
        """After its pause, the program makes this step and skips those of the other program."""
        if not self.seen["steps"]:
            self.pause()
        elif step in RELAY_STEPS[self.rank :: 2]:
            self.trainer().synchronize()
            self.pause()

    def begin_step(self, x):
        step, sent = self.progress()
        if self.program.is_auto:
            self.relay(step)
        if step == self.awaited and self.rank == 0 and self.program.newcomer:
            self.pause()
        if self.stop and step == self.end_of_round(self.awaited) + 1:
            self.stop(self)
        if step >= UNFROZEN_AT.get(self.program.frozen, math.inf):
            self.model.requires_grad_()
        self.optimizer.zero_grad()
        self.seen["steps"].append(step)
        self.seen["batches"].append(x[:, 0].int().tolist())
        self.seen["bytes"].append(sent)

    def note_rates(self, optimizer, *_):
        self.seen["rates"].append([float(group["lr"]) for group in optimizer.param_groups])

    def descend(self, model, batch):
        model(**batch)["loss"].backward()
        self.optimizer.step()
        self.scheduler.step()

    def batches(self):
        """For a program that varies its data itself."""
        return itertools.islice(itertools.chain.from_iterable(itertools.repeat(self.loader)), 3 * self.rank, None)

    def loop(self):
        """Yields before each step of a program that has its own loop."""
        trainer, rounds = self.trainer(), self.total // self.round
        if self.program.loop == "nested":
            for _ in range(trainer.status.outer_steps, rounds):
                yield from range(self.round)
            return
        counter, end = ("outer_steps", rounds) if self.program.loop == "rounds" else ("inner_steps", self.total)
        while getattr(trainer.status, counter) < end and not trainer.status.left and not self.is_stopping:
            yield

    def save_at(self, step, state_of_pccl):
        if self.saves and step == self.saved_step:
            states = [part.state_dict() for part in (self.model, self.optimizer, self.scheduler)]
            torch.save([*states, state_of_pccl()], self.folder / "state.pt")

    def load(self, *method):
        if self.resumes:
            states = torch.load(self.folder / "state.pt", weights_only=True)
            for part, state in zip((self.model, self.optimizer, self.scheduler, *method), states, strict=False):
                part.load_state_dict(state)

    def train(self):
        if self.program.stop == "notice":
            os.environ["PCCL_LEAVE_FILE"] = str(self.leave_file)
        try:
            ENTRANCES[self.entrance](self)
        except ENDINGS as ending:
            if not self.stop:
                raise
            return self.result(type(ending).__name__)
        return self.result("left" if self.seen["steps"] and self.trainer and self.trainer().status.left else "returned")

    def sent_bytes(self):
        if not self.seen["steps"]:  # Lightning then calls no callback
            return []
        totals = [0, *self.seen["bytes"], self.progress()[1]]
        sent = dict(zip([*self.seen["steps"], "end"], (b - a for a, b in itertools.pairwise(totals)), strict=True))
        at_joins = sum(sent.pop(step, 0) for step in (self.seen["steps"][0], self.end_of_round(self.awaited), "end"))
        return [at_joins, *sent.values()]

    def result(self, ending):
        model = torch.cat([self.model.weight, self.model.body[:: len(self.model.body) // 4], self.outside]).tolist()
        result = {aspect: self.seen[aspect] for aspect in ("steps", "batches", "rates")}
        if self.program.rounds == "long" and self.program.stop == "no":
            result["rounds"] = self.trainer().status.outer_steps
        return result | {"bytes": self.sent_bytes(), "model": model, "ending": ending}


def with_trainer(peer):
    trainer = peer.method(peer.model, communicator=pccl.Communicator(peer.master), **peer.method_settings)
    peer.progress = lambda: (trainer.status.inner_steps, trainer.status.tx_bytes)
    peer.trainer = lambda: trainer
    peer.load(trainer)
    with trainer:
        for _, batch in zip(peer.loop(), peer.batches(), strict=False):
            for _ in range(peer.scheduler.last_epoch, trainer.status.inner_steps):
                peer.scheduler.step()
            peer.descend(peer.model, batch)
            peer.save_at(trainer.step().inner_steps, lambda: trainer.state_dict(exact=True))
        trainer.finish(last_round=True)


def with_participant(peer):
    total = peer.total if peer.program.loop == "steps" else None
    parts = {"optimizer": peer.optimizer, "scheduler": peer.scheduler, "loader": peer.loader, "total_steps": total}
    participant = pccl.torch.Participant(peer.method, peer.model, **parts, **peer.settings)
    peer.progress = lambda: (participant.steps, participant.status.tx_bytes)
    peer.trainer = lambda: participant.method
    peer.load(participant)
    with participant:
        for _, batch in zip(itertools.count() if total else peer.loop(), participant.batches(), strict=False):
            peer.descend(peer.model, batch)
            participant.step()
            if participant.done and peer.program.saved == "end":
                participant.finish(keep_state=True)
            peer.save_at(participant.steps, participant.state_dict)
            if peer.is_stopping:
                break


class TrainerWithLoader(transformers.Trainer):
    def get_train_dataloader(self):
        return self.accelerator.prepare(self.model.peer.loader)


def with_transformers(peer):
    class Saver(transformers.TrainerCallback):
        def on_step_end(self, args, state, control, **_):
            control.should_save = peer.saves and state.global_step == peer.saved_step
            control.should_training_stop |= peer.is_stopping

    callback = pccl.torch.TransformersCallback(peer.method, **peer.settings)
    arguments = transformers.TrainingArguments(
        peer.folder, max_steps=peer.total, per_device_train_batch_size=BATCH, max_grad_norm=0, use_cpu=True, report_to=[],
        disable_tqdm=True, dataloader_num_workers=peer.workers, dataloader_persistent_workers=peer.keeps_workers,
        **({"enable_jit_checkpoint": True} if peer.program.stop == "preempted" else {}),
    )  # fmt: skip
    trainer = (transformers.Trainer if peer.program.loader == "shuffled" else TrainerWithLoader)(
        peer.model, arguments, train_dataset=ROWS, optimizers=(peer.optimizer, peer.scheduler), callbacks=[callback, Saver()]
    )
    peer.progress = lambda: (trainer.state.global_step, callback.participant.status.tx_bytes)
    peer.trainer = lambda: callback.participant.method
    trainer.train(resume_from_checkpoint=peer.resumes)


def with_lightning(peer):
    class Saver(lightning.pytorch.callbacks.Checkpoint):
        def on_train_batch_end(self, trainer, *_):
            if peer.saves and trainer.global_step == peer.saved_step:
                trainer.save_checkpoint(peer.folder / "state.ckpt")

    callback = pccl.torch.LightningCallback(peer.method, **peer.settings)
    trainer = lightning.Trainer(
        accelerator="cpu", max_steps=peer.total, callbacks=[callback, Saver()], default_root_dir=peer.folder, logger=False,
        enable_progress_bar=False, enable_model_summary=False,
    )  # fmt: skip
    peer.progress = lambda: (trainer.global_step, callback.participant.status.tx_bytes)
    peer.trainer = lambda: callback.participant.method
    peer.stop_early = lambda: setattr(trainer, "should_stop", True)
    trainer.fit(peer.model, peer.loader, ckpt_path=peer.folder / "state.ckpt" if peer.resumes else None)


def with_hook(peer):
    def has_founders():
        if communicator.get_attribute(pccl.Attribute.GLOBAL_WORLD_SIZE) == 2:
            return True
        communicator.update_topology()

    torch.distributed.init_process_group("gloo", store=torch.distributed.HashStore(), rank=0, world_size=1)
    peer.load()
    step, batches = SAVED_STEP if peer.resumes else 0, peer.batches()
    peer.progress = lambda: (step, 0)  # the hook does not report its bytes
    with pccl.Communicator(peer.master) as communicator:
        wrapped = torch.nn.parallel.DistributedDataParallel(peer.model)
        wrapped.register_comm_hook(None, pccl.torch.ddp_hook(communicator))
        if peer.program.second == "founder":
            communicator.connect()
            until(has_founders, LIMIT_S)
        while step < peer.total and not peer.is_stopping:
            step = pccl.torch.sync_training(communicator, peer.model, peer.optimizer, step, scheduler=peer.scheduler)
            peer.descend(wrapped, next(batches))
            step += 1
            peer.save_at(step, dict)


ENTRANCES = {"trainer": with_trainer, "participant": with_participant, "transformers": with_transformers,
             "lightning": with_lightning, "hook": with_hook}  # fmt: skip
