"""AutoDiLoCo with unequal peers: one model at each evaluation and at the end, for each kind of model and each entrance."""

import contextlib
import hashlib
import time

import frameworks
import lightning
import numpy as np
import pccl
import pytest
import torch
import torch.distributed as dist
import transformers
from device_training import HostArray
from lightning.pytorch.callbacks import EarlyStopping, ModelCheckpoint
from pccl import _pccl
from pccl._enums import Method
from pccl._tensors import view
from pccl.torch import AutoDiLoCo, Participant
from test_device import DeviceArray
from torch import nn
from world import all_at_once, until

INPUT = torch.randn(256, 8, generator=torch.Generator().manual_seed(0))


def net(width=256):
    return nn.Sequential(nn.Linear(8, width), nn.BatchNorm1d(width), nn.Tanh(), nn.Linear(width, 8))


def digest(model):
    whole = [one.full_tensor() if hasattr(one, "full_tensor") else one for one in model.state_dict().values()]
    return hashlib.sha1(b"".join(one.double().numpy().tobytes() for one in whole)).hexdigest()


def train(model, pause_s, each=lambda peer: None, state=None, total_steps=60, meets_at=None, **settings):
    """Returns the models at every 20th step, and the participant. The peers also synchronize at the step `meets_at`."""
    optimizer, seen = torch.optim.Adam(model.parameters(), 0.003), {}
    peer = Participant(AutoDiLoCo, model, optimizer=optimizer, total_steps=total_steps, **{"min_peers": 2} | settings)
    if state:
        peer.load_state_dict(state)
    with peer:
        while not peer.done:
            time.sleep(pause_s)
            batch = INPUT[torch.randint(256, (32,))].to(model[0].weight.dtype)
            (model(batch) - batch).square().mean().backward()
            optimizer.step()
            optimizer.zero_grad()
            each(peer)
            assert not peer.step().diverged
            if peer.steps == meets_at:
                peer.synchronize()
            if peer.steps % 20 == 0:
                peer.synchronize()
                seen[peer.steps] = digest(model)
    return seen | {"end": digest(model)}, peer


def error_of(model):
    return (model.float()(INPUT) - INPUT).square().mean().item()


@pytest.mark.parametrize("kind", ["plain", "bfloat16", "frozen", "thawing", "not finite", "strided"])
def test_unequal_peers_evaluate_and_end_with_one_model(master, kind):
    def live(model, pause_s):
        def each(peer):
            made.append(peer.steps)
            if kind == "thawing" and peer.steps >= 20:
                model.requires_grad_(True)
            if kind == "not finite" and len(made) >= 3 and pause_s < 0.01:
                for parameter in model.parameters():  # a device that stays broken
                    parameter.data.fill_(float("nan"))

        made = []
        model[0].requires_grad_(kind not in ("frozen", "thawing"))
        if kind == "strided":
            model[3].weight.data = model[3].weight.data.t().contiguous().t()
        # The broken peer's steps count until an average has left it out, so the peers make one at a fixed step.
        settings = {"master": master, "meets_at": 4 if kind == "not finite" else None}
        return *train(model.bfloat16() if kind == "bfloat16" else model, pause_s, each, **settings), made

    models = net(), net()
    (fast, peer, _), (slow, _, made) = all_at_once(lambda: live(models[0], 0.005), lambda: live(models[1], 0.08))
    assert fast == slow and list(fast) == [20, 40, 60, "end"]
    assert len(made) > 45 if kind == "not finite" else len(made) < 60, "only steps that count let the slow peer skip"
    assert peer.status.bits in (2, 4, 8, 32) and peer.status.round_steps >= 4
    if kind == "not finite":
        assert peer.status.non_finite_rounds > 0 and all(one.isfinite().all() for one in models[0].parameters())
    else:
        assert error_of(models[0]) < 0.3


def test_newcomer_catches_up_and_a_checkpoint_resumes(master):
    steps, states, settings = [], [], {"master": master, "min_peers": 1}

    def watch(peer):
        steps.append(peer.steps)
        peer._loop._total_steps = peer.steps + 1 if states else None

    def save(peer):
        states.append(peer.state_dict())
        peer._loop._total_steps = 0

    def newcomer():
        until(lambda: len(steps) > 30)
        return train(net(4096), 0.01, save, total_steps=None, **settings)[1]

    _, late = all_at_once(lambda: train(net(4096), 0.01, watch, total_steps=None, **settings), newcomer)
    assert states[0]["steps"] >= 30 and late.status.rx_bytes > 300_000  # the parameters
    _, resumed = train(net(4096), 0, state=states[0], total_steps=states[0]["steps"] + 5, **settings)
    assert resumed.status.lineage == late.status.lineage and resumed.steps == states[0]["steps"] + 5


@pytest.mark.parametrize("elements", [1, 3, 5000, 1_100_000])
def test_lone_peer_loses_no_step_and_follows_moved_tensors(master, elements):
    model = nn.ParameterList([torch.zeros(elements)])
    with AutoDiLoCo(model, communicator=pccl.Communicator(master)) as trainer:
        for step in range(1, 121):
            model[0].data = model[0].data + 1 if step % 7 == 0 else model[0].data.add_(1)
            time.sleep(0.03 if step % 10 == 0 else 0.001)
            trainer.add_weight(2)
            assert trainer.end_round().run_model if step == 50 else trainer.step().inner_steps == step
        trainer.finish()
    assert model[0].detach().unique().tolist() == [120]


@pytest.mark.parametrize("dtype", [np.float32, np.float16])
def test_devices_and_hosts_have_one_model(master, dtype):
    def live(make, rate, **settings):
        array = make(np.zeros(20_000, dtype))
        named = [("w", view(array, "w", writable=True))]
        with pccl.Communicator(master) as member:
            made = _pccl.Trainer(member._communicator, Method.AUTO_DILOCO, named, {"min_peers": 3, **settings})
            with contextlib.closing(made) as trainer:
                trainer.join(60)
                while pccl.torch.TrainerStatus._of(*trainer.status()).inner_steps < 60:
                    time.sleep(0.004)
                    array.write((array.read() + rate * (goal - array.read())).astype(dtype))
                    trainer.step(60)
                trainer.finish(60)
        return array.read()

    goal = np.sin(np.arange(20_000))
    kinds = lambda: live(HostArray, 0.1), lambda: live(DeviceArray, 0.11), lambda: live(DeviceArray, 0.12, outer_state_device=1)
    first, *others = all_at_once(*kinds)
    assert all(np.array_equal(first, other) for other in others) and np.abs(first - goal).mean() < 0.1


def in_island(number, master, folder, is_sharded):
    from torch.distributed.fsdp import fully_shard

    dist.init_process_group("gloo", init_method=f"file://{folder}/{number // 2}", rank=number % 2, world_size=2)
    torch.manual_seed(number // 2)
    model = net()
    if is_sharded:
        fully_shard(model, mesh=dist.init_device_mesh("cpu", (2,)))
    return train(model, 0.1 * (number // 2), master=master)[0], error_of(model)


@pytest.mark.parametrize("is_sharded", [True, False])
def test_unequal_islands_have_one_model(master, tmp_path, is_sharded):
    results = frameworks.in_processes(4, in_island, master, tmp_path, is_sharded)
    assert results[:2] == results[2:] and len(results[0][0]) == 4 and results[0][1] < 0.3


class Plateau(lightning.LightningModule):
    def __init__(self, pause_s):
        super().__init__()
        self.net, self.pause_s, self.seen = net(), pause_s, []

    def training_step(self, batch):
        time.sleep(self.pause_s)
        return (self.net(batch) - batch).square().mean()

    def validation_step(self, batch):
        self.log("held", loss := (self.net(batch) - batch).square().mean() + 9 * max(0, self.current_epoch - 1))
        self.seen.append((self.global_step, loss.item(), self.trainer.optimizers[0].param_groups[0]["lr"]))

    def configure_optimizers(self):
        optimizer, schedules = torch.optim.Adam(self.parameters(), 0.01), torch.optim.lr_scheduler
        plateau = {"scheduler": schedules.ReduceLROnPlateau(optimizer, patience=0), "monitor": "held"}
        return [optimizer], [plateau, schedules.ExponentialLR(optimizer, 0.9)]


def with_lightning(number, master, folder, by_epoch):
    module, folder = Plateau(0.06 * number), folder / str(number)
    callbacks = [
        EarlyStopping("held", patience=2),
        pccl.torch.LightningCallback(share_epochs=False, autosave=False, master=master, min_peers=2),
    ]
    callbacks.append(ModelCheckpoint(folder, every_n_train_steps=13, save_top_k=-1))
    trainer = lightning.Trainer(
        accelerator="cpu", logger=False, enable_progress_bar=False, max_epochs=9, num_sanity_val_steps=0, callbacks=callbacks,
        accumulate_grad_batches=2, val_check_interval=1.0 if by_epoch else 14, check_val_every_n_epoch=1 if by_epoch else None,
    )  # fmt: skip
    trainer.fit(module, torch.utils.data.DataLoader(INPUT[:192], 8), torch.utils.data.DataLoader(INPUT, 256))
    assert trainer.global_step < 60 and len(list(folder.iterdir())) == trainer.global_step // 13
    return module.seen, digest(module)


def with_transformers(number, master, folder, by_epoch):
    model, strategy = frameworks.Net(), "epoch" if by_epoch else "steps"
    model.register_forward_hook(lambda *_: time.sleep(0.06 * number))
    arguments = transformers.TrainingArguments(
        folder / str(number), num_train_epochs=4, per_device_train_batch_size=4, per_device_eval_batch_size=40, use_cpu=True,
        eval_strategy=strategy, save_strategy=strategy, eval_steps=8, save_steps=8, load_best_model_at_end=True, report_to=[],
        disable_tqdm=True, learning_rate=0.05,
    )  # fmt: skip
    data = {"train_dataset": frameworks.rows(), "eval_dataset": frameworks.rows()}
    callback = pccl.torch.TransformersCallback(share_epochs=False, autosave=False, master=master, min_peers=2)
    (trainer := transformers.Trainer(model, arguments, **data, callbacks=[callback])).train()
    seen = [(line["step"], line["eval_loss"]) for line in trainer.state.log_history if "eval_loss" in line]
    return seen, digest(model), trainer.state.best_model_checkpoint.rpartition("/")[2]


@pytest.mark.parametrize("by_epoch", [True, False])
@pytest.mark.parametrize("program", [with_lightning, with_transformers])
def test_callbacks_of_unequal_peers_make_the_same_decisions(master, tmp_path, program, by_epoch):
    fast, slow = frameworks.in_processes(2, program, master, tmp_path, by_epoch)
    assert fast == slow and len(fast[0]) >= 3


def resume_lightning(number, master, folder):
    settings = {"master": master, "sync_every": None, "min_peers": 2}
    options = {"max_epochs": 3}
    program = frameworks.WithLightning(folder, settings, "AutoDiLoCo", steps=-1, options=options)
    return program.train(resume=8 + 2 * number), program.weights()


def test_lightning_resumes_from_unequal_checkpoints_at_the_end_of_an_epoch(master, tmp_path):
    settings = {"master": master, "sync_every": None}
    frameworks.WithLightning(tmp_path, settings, "AutoDiLoCo", steps=12, save_every=2).train()
    first, second = frameworks.in_processes(2, resume_lightning, master, tmp_path)
    assert first == second and first[0] == 30
