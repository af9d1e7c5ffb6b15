"""Programs that share their epochs, in the public interface of 2.4.0. A release's results are recorded, so they never change.

Each function is one process of a lone machine, whose result does not depend on the clock.
"""

import contextlib
import itertools

import lightning
import torch
import torch.distributed as dist
import transformers
from release import LIMIT_S, until
from torch.distributed.fsdp import fully_shard
from torch.utils import data

import pccl
import pccl.torch

ROWS = [{"x": torch.cos(row + 2 * torch.arange(3.0)), "labels": torch.tensor(row)} for row in range(44)]
BATCH, EPOCHS, SAVED_STEP = 4, 3, 15


class Net(torch.nn.Module):
    def __init__(self, has_base=False):
        super().__init__()
        self.layer, self.read, self.rates = torch.nn.Linear(3, 3), [], []
        if has_base:  # large enough for a file of its own
            self.base = torch.nn.Parameter(torch.rand(()).expand(4 << 20).clone(), requires_grad=False)

    def forward(self, x, labels):
        self.read.append(labels.tolist())
        return {"loss": (self.layer(x) - x - 50).square().mean()}

    def optimize(self):
        optimizer = torch.optim.AdamW(self.layer.parameters(), 0.0625)
        optimizer.register_step_post_hook(lambda *_: self.rates.append(optimizer.param_groups[0]["lr"]))
        return optimizer, torch.optim.lr_scheduler.LinearLR(optimizer, 1, 0.125, 50)

    def result(self):
        return {"batches": self.read, "rates": self.rates, "model": values_of(self.state_dict())}


def values_of(tensors):
    whole = (one.full_tensor() if hasattr(one, "full_tensor") else one for _, one in sorted(tensors.items()))
    return [one.flatten()[-9:].tolist() for one in whole]


def with_loop(master, folder, resumes, layout="plain", ending="interrupted", more_epochs=0):
    net, counter = Net(layout == "frozen"), torch.nn.ParameterList([torch.zeros(1)]).requires_grad_(False)
    if layout == "sharded":
        fully_shard(net, mesh=dist.init_device_mesh("cpu", (dist.get_world_size(),)))
    (optimizer, scheduler), epochs = net.optimize(), []
    peer = pccl.torch.Participant(
        pccl.torch.AutoDiLoCo, net, optimizer=optimizer, scheduler=scheduler, loader=data.DataLoader(ROWS, BATCH, shuffle=True),
        epochs=EPOCHS + more_epochs, checkpoint_dir=folder, master=master.join_string,
    )  # fmt: skip
    peer.register(counter=counter)
    with contextlib.suppress(SystemExit), peer:
        first = {"first step": peer.steps, "first model": values_of(net.state_dict()), "registered": counter[0].item()}
        for epoch, batch in itertools.chain.from_iterable(((one, batch) for batch in peer.batches()) for one in peer.epochs()):
            if not resumes and peer.steps >= SAVED_STEP and ending == "interrupted":
                peer.leave()
                break
            if not resumes and peer.steps == SAVED_STEP and ending == "paused":
                master.command("pause")
                until(lambda: master.status()["order"], LIMIT_S)
            epochs.append(epoch)
            optimizer.zero_grad()
            (loss := net(**batch)["loss"]).backward()
            optimizer.step()
            scheduler.step()
            counter[0] += 1
            peer.step(loss)
    return net.result() | first | {"epochs": epochs, "last step": peer.steps, "left": peer.status.left}


def with_transformers(master, folder, resumes):
    class Saver(transformers.TrainerCallback):
        def on_step_end(self, args, state, control, **_):
            control.should_save = not resumes and state.global_step == SAVED_STEP

    net, callback = (
        Net(),
        pccl.torch.TransformersCallback(pccl.torch.AutoDiLoCo, share_epochs=True, autosave=False, master=master.join_string),
    )
    arguments = transformers.TrainingArguments(
        folder, num_train_epochs=EPOCHS, per_device_train_batch_size=BATCH, use_cpu=True, report_to=[], disable_tqdm=True
    )
    trainer = transformers.Trainer(net, arguments, train_dataset=ROWS, optimizers=net.optimize(), callbacks=[callback, Saver()])
    return {"last step": trainer.train(resume_from_checkpoint=resumes).global_step} | net.result()


def with_lightning(master, folder, resumes):
    class Module(lightning.LightningModule):
        def training_step(self, batch):
            return self.net(**batch)["loss"]

        def configure_optimizers(self):
            optimizer, scheduler = self.net.optimize()
            return [optimizer], [{"scheduler": scheduler, "interval": "step"}]

    class Saver(lightning.pytorch.callbacks.Checkpoint):
        def on_train_batch_end(self, trainer, *_):
            if not resumes and trainer.global_step == SAVED_STEP:
                trainer.save_checkpoint(folder / "state.ckpt")

    (module := Module()).net = Net()
    callbacks = [
        pccl.torch.LightningCallback(pccl.torch.AutoDiLoCo, share_epochs=True, autosave=False, master=master.join_string),
        Saver(),
    ]
    trainer = lightning.Trainer(
        accelerator="cpu", max_epochs=EPOCHS, callbacks=callbacks, logger=False, enable_progress_bar=False,
        enable_model_summary=False,
    )  # fmt: skip
    trainer.fit(module, data.DataLoader(ROWS, BATCH, shuffle=True), ckpt_path=folder / "state.ckpt" if resumes else None)
    return {"last step": trainer.global_step} | module.net.result()
