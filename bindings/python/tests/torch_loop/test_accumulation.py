"""The division of gradient accumulation at each entrance. The simulator has joins, losses, unequal speeds and resumes."""

import dataclasses
import functools
import statistics
import time
import warnings
from concurrent.futures import ProcessPoolExecutor

import accelerate
import lightning
import pccl.torch
import pytest
import torch
import transformers
from pccl import MasterNode
from pccl.torch import Participant
from torch import nn
from torch.utils import data
from world import FRAMEWORKS, torch_processes

BATCHES, BATCH, EPOCHS, STEPS, EVERY = 4, 2, 2, 2 * 31, 10
ROWS = [{"labels": torch.tensor(row)} for row in range(244)]  # an epoch ends with half a step


@dataclasses.dataclass
class Notes:
    """Each batch has the gradient 1 for the weight `scale`, so a step must have that too."""

    pause_s: float = 0.02
    update_s: float = 0.0
    read: list = dataclasses.field(default_factory=list)
    steps: list = dataclasses.field(default_factory=list)
    evaluations: list = dataclasses.field(default_factory=list)
    model: list = None
    open: int = 0

    def sizes(self):
        return [batches for batches, *_ in self.steps]


class Net(nn.Module):
    def __init__(self, notes):
        super().__init__()
        self.scale, self.weight, self.notes = nn.Parameter(torch.zeros(1)), nn.Parameter(torch.ones(32)), notes

    def forward(self, labels):
        if torch.is_grad_enabled():
            time.sleep(self.notes.pause_s)
            self.notes.read.append(labels.tolist())
            self.notes.open += 1
        return {"loss": self.scale.sum() + (self.weight - torch.cos(labels[:, None] + torch.arange(32.0))).square().mean()}

    def optimize(self, step_of):
        def note(*_):
            batches, self.notes.open = self.notes.open, 0
            self.notes.steps.append((batches, self.scale.grad.item(), step_of(), scheduler.get_last_lr()[0]))
            time.sleep(self.notes.update_s)

        optimizer = torch.optim.SGD(self.parameters(), 0.01)
        optimizer.register_step_post_hook(note)
        return optimizer, (scheduler := torch.optim.lr_scheduler.LambdaLR(optimizer, lambda step: 1 - step / STEPS))


def loop(net, folder, wrap=lambda net: net, **settings):
    model, (optimizer, scheduler), scaler = wrap(net), net.optimize(lambda: peer.steps), torch.amp.GradScaler("cpu")
    parts = {"optimizer": optimizer, "scheduler": scheduler, "loader": data.DataLoader(ROWS, BATCH), "epochs": EPOCHS}
    with Participant(model, **parts, accumulation=BATCHES, **settings) as peer:
        for batch in peer.batches():
            model.require_backward_grad_sync = peer.ends_step  # as DDP's no_sync
            scaler.scale(model(**batch)["loss"] / peer.accumulation).backward()
            if peer.ends_step:
                scaler.step(optimizer)
                scaler.update()
                scheduler.step()
                optimizer.zero_grad()
                peer.step()
    assert peer.steps == peer.total_steps


def with_accelerate(net, folder, **settings):
    accelerator = accelerate.Accelerator(cpu=True, gradient_accumulation_steps=BATCHES)
    model, optimizer, scheduler, loader = accelerator.prepare(
        net, *net.optimize(lambda: peer.steps), data.DataLoader(ROWS, BATCH)
    )
    parts = {"optimizer": optimizer, "scheduler": scheduler, "loader": loader, "epochs": EPOCHS}
    with Participant(model, **parts, accumulation=accelerator, **settings) as peer:
        for batch in peer.batches():
            with accelerator.accumulate(model):
                accelerator.backward(model(**batch)["loss"])
                optimizer.step()
                scheduler.step()
                optimizer.zero_grad()
            if accelerator.sync_gradients:
                peer.step()
    assert peer.steps == STEPS and accelerator.gradient_accumulation_steps == BATCHES


def with_transformers(net, folder, counts=None, generates=False, **settings):
    class Trainer(transformers.Trainer):
        def compute_loss(self, model, inputs, return_outputs=False, num_items_in_batch=None):
            loss = (outputs := model(**inputs))["loss"]
            if counts and model.training:
                loss = loss * len(inputs["labels"]) / num_items_in_batch if counts == "tokens" else loss / BATCHES
            return (loss, outputs) if return_outputs else loss

    class Watching(transformers.TrainerCallback):
        def on_evaluate(self, args, state, control, **_):
            assert args.gradient_accumulation_steps == BATCHES
            net.notes.evaluations.append(state.global_step)

    arguments = transformers.TrainingArguments(
        folder, num_train_epochs=EPOCHS, per_device_train_batch_size=BATCH, gradient_accumulation_steps=BATCHES, use_cpu=True,
        report_to=[], eval_strategy="steps", eval_steps=EVERY, save_strategy="no", max_grad_norm=2, disable_tqdm=True,
    )  # fmt: skip
    if generates:
        arguments.steps_per_generation = BATCHES
    callbacks = [pccl.torch.TransformersCallback(share_epochs=True, autosave=False, **settings), Watching()]
    optimizers = net.optimize(lambda: trainer.state.global_step)
    trainer = Trainer(net, arguments, train_dataset=ROWS, eval_dataset=ROWS[:2], optimizers=optimizers, callbacks=callbacks)
    trainer.model_accepts_loss_kwargs = bool(counts)
    assert trainer.train().global_step == STEPS and arguments.gradient_accumulation_steps == BATCHES


def with_tokens(net, folder, **settings):
    with_transformers(net, folder, counts="tokens", **settings)


def with_sum(net, folder, **settings):
    """As with BERT, which accepts the number of tokens and ignores it."""
    with_transformers(net, folder, counts="nothing", **settings)


def with_lightning(net, folder, **settings):
    class Module(lightning.LightningModule):
        def training_step(self, batch, batch_idx):
            assert net.notes.read or batch_idx == 0
            return self.net(**batch)["loss"]

        def validation_step(self, batch):
            net.notes.evaluations.append(self.global_step)

        def configure_optimizers(self):
            optimizer, scheduler = net.optimize(lambda: self.global_step)
            return [optimizer], [{"scheduler": scheduler, "interval": "step"}]

    (module := Module()).net = net
    trainer = lightning.Trainer(
        accelerator="cpu", max_epochs=EPOCHS, accumulate_grad_batches=BATCHES, num_sanity_val_steps=0, logger=False,
        callbacks=[pccl.torch.LightningCallback(share_epochs=True, autosave=False, **settings)],
        val_check_interval=2 * BATCHES + 1,
        enable_checkpointing=False, enable_progress_bar=False, enable_model_summary=False, gradient_clip_val=2,
    )  # fmt: skip
    trainer.fit(module, data.DataLoader(ROWS, BATCH), data.DataLoader(ROWS[:1]))
    assert trainer.global_step == STEPS and trainer.accumulate_grad_batches == BATCHES


def run(program, folder, notes=None, **settings):
    net = Net(notes := notes or Notes())
    with open(folder / "log", "a") as log, pytest.MonkeyPatch.context() as patch:
        patch.setattr("sys.stderr", log)
        program(net, folder, **{"scale_lr": True} | settings)
    notes.model = net.weight.tolist()
    return notes


def fleet(program, master, folder, machines=2, **settings):
    with ProcessPoolExecutor(machines, torch_processes(*FRAMEWORKS)) as pool:
        started = [pool.submit(run, program, folder, master=master, min_peers=machines, **settings) for _ in range(machines)]
        return [one.result() for one in started]


def check_scale(notes):
    """Only the few short steps at the end of a machine's samples can have less."""
    assert max(gradient for _, gradient, *_ in notes.steps) == pytest.approx(1)
    assert sum(gradient < 0.999 for _, gradient, *_ in notes.steps) < len(notes.steps) / 5


slow = functools.partial(pytest.param, marks=pytest.mark.slow)
PROGRAMS = [loop, with_accelerate, with_transformers, with_tokens, with_sum, with_lightning]


@pytest.mark.parametrize(("program", "machines"), [*((one, 2) for one in PROGRAMS), (with_lightning, 4)])
def test_fleet_keeps_the_updates_the_scale_and_the_steps(program, machines, master, tmp_path):
    # The machines must be equally fast, or the fastest gets more batches. The pause outweighs the noise of busy cores.
    peers = fleet(program, master, tmp_path, machines, notes=Notes(pause_s=0.12))
    assert sorted(row for one in peers for batch in one.read for row in batch) == sorted([*range(len(ROWS))] * EPOCHS)
    for one in peers:
        assert one.model == peers[0].model and max(map(len, one.read)) == BATCH
        size = max(BATCHES // machines, 2 if program is with_lightning else 1)  # its hooks need a first and a last batch
        # After one stall, four machines get three batches each, and keep them until their speeds differ by less than 3 %.
        most = size + (machines == 4)
        assert size <= statistics.median_low(one.sizes()) <= most and len(one.steps) > 0.7 * STEPS * BATCHES / machines / most
        check_scale(one)
        assert [rate for *_, rate in one.steps] == pytest.approx([0.01 * (1 - step / STEPS) for *_, step, _ in one.steps])
        assert one.evaluations == sorted(set(one.evaluations)) and len(one.evaluations) >= 5 * bool(one.evaluations)


@pytest.mark.parametrize("program", [slow(loop), with_transformers, slow(with_lightning)])
def test_lone_machine_has_the_same_bits(program, master, tmp_path):
    with MasterNode("127.0.0.1:0", daemon=True) as other:
        other.run()
        plain = run(program, tmp_path, Notes(0), master=other.join_string, scale_lr=False)
    assert run(program, tmp_path, Notes(0), master=master) == plain and plain.sizes() == ([BATCHES] * 30 + [2]) * EPOCHS


@pytest.mark.parametrize(
    ("program", "settings", "line"),
    [
        slow(with_lightning, {"divide_accumulation": False}, None),
        (with_transformers, {"generates": True}, "keeps its gradient accumulation of 4 batches, because Trainer generates"),
        slow(loop, {"wrap": "engine"}, "keeps its gradient accumulation of 4 batches, because DeepSpeed"),
        # An update must take longer than four batches, and a batch takes up to 20 ms on busy cores.
        (loop, {"notes": Notes(0, update_s=0.2)}, None),
    ],
)
def test_accumulation_stays(program, settings, line, master, tmp_path):
    settings = settings | {"wrap": as_engine} if "wrap" in settings else settings
    for one in fleet(program, master, tmp_path, **settings):
        assert statistics.median(one.sizes()) == BATCHES
        check_scale(one)
    log = (tmp_path / "log").read_text()
    assert line in log if line else "keeps its gradient accumulation" not in log


def as_engine(net):
    net.is_gradient_accumulation_boundary = bool
    return net


def scheduled(net, folder, each_batch, **settings):
    optimizer, batches = torch.optim.SGD(net.parameters(), 0.01), len(loader := data.DataLoader(ROWS, BATCH))
    scheduler = torch.optim.lr_scheduler.OneCycleLR(optimizer, 0.01, EPOCHS * (batches if each_batch else batches // BATCHES))
    with Participant(
        net, optimizer=optimizer, scheduler=scheduler, loader=loader, epochs=EPOCHS, accumulation=BATCHES, **settings
    ) as peer:
        for batch in peer.batches():
            (net(**batch)["loss"] / peer.accumulation).backward()
            if peer.ends_step:
                optimizer.step()
            if peer.ends_step or each_batch:
                scheduler.step()
            if peer.ends_step:
                peer.step()
    assert scheduler.last_epoch >= scheduler.total_steps - BATCHES * each_batch


@pytest.mark.parametrize(("each_batch", "machines"), [slow(False, 2), (True, 2), slow(True, 4)])
def test_schedule_of_another_length_ends_with_the_run(each_batch, machines, master, tmp_path):
    peers = fleet(scheduled, master, tmp_path, machines, each_batch=each_batch)
    assert sum(len(one.read) for one in peers) * BATCH >= EPOCHS * len(ROWS)


def member(number, master, folder):
    if number < 2:
        torch.distributed.init_process_group("gloo", f"file://{folder}/meeting", world_size=2, rank=number)
    wrap = nn.parallel.DistributedDataParallel if number < 2 else lambda net: net
    return run(loop, folder, Notes(0.02 if number < 2 else 0.01), wrap=wrap, master=master, min_peers=2)


def test_replicas_end_their_steps_together(master, tmp_path):
    with ProcessPoolExecutor(3, torch_processes(*FRAMEWORKS)) as pool:
        first, second, single = pool.map(functools.partial(member, master=master, folder=tmp_path), range(3))
    assert first.steps == second.steps and first.model == second.model == single.model
    assert statistics.median(first.sizes()) < BATCHES
    check_scale(first)


def careless(net, folder, states, **settings):
    optimizer, scheduler = net.optimize(int)
    parts = {"optimizer": optimizer, "scheduler": scheduler, "loader": data.DataLoader(ROWS, BATCH), "epochs": 1}
    with Participant(net, **parts, accumulation=BATCHES if states else None, **settings) as peer:
        for number, batch in enumerate(peer.batches(), 1):
            (net(**batch)["loss"] / BATCHES).backward()
            if peer.ends_step if states else number % BATCHES == 0:
                optimizer.step()
                with warnings.catch_warnings():
                    warnings.showwarning = lambda message, *_: print(message, file=(folder / "log").open("a"), flush=True)
                    peer.step()


@pytest.mark.parametrize(("states", "words"), [(True, "has not read peer.accumulation"), slow(False, "pass accumulation=")])
def test_log_says_what_a_loop_lacks(states, words, master, tmp_path):
    fleet(careless, master, tmp_path, states=states)
    assert (tmp_path / "log").read_text().count(words) == 2


@pytest.mark.parametrize(
    ("settings", "words"),
    [
        ({"accumulation": 0}, "from 1 to 65535"),
        ({"accumulation": 2.5}, "or an Accelerator"),
        ({"accumulation": 2, "epochs": None}, "with shared epochs"),
        ({"divide_accumulation": "no"}, "divide_accumulation is"),
    ],
)
def test_error_says_what_the_setting_needs(master, settings, words):
    with pytest.raises((TypeError, ValueError), match=words):
        Participant(nn.Linear(2, 2), master=master, **{"loader": data.DataLoader([1]), "epochs": 1} | settings)


def test_ends_step_needs_an_accumulation(master):
    peer = Participant(nn.Linear(2, 2), master=master)
    with pytest.raises(AttributeError, match="Pass accumulation="):
        peer.ends_step  # noqa: B018
    with pytest.raises(AttributeError, match="has no setter"):
        peer.accumulation = 3
