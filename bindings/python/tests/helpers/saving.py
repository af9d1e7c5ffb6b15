"""A small program with `checkpoint_dir`, for its tests."""

import json
import pathlib

import pccl
import pccl.torch
import safetensors
import torch
from pccl.torch._checkpoint import _save_schedule
from training import seeded


def pace(monkeypatch, every_s=None, **fields):
    """For the peers that are made from now on. Without `monkeypatch`, it lasts for the process."""
    bounds = {} if every_s is None else {"shortest_s": every_s, "longest_s": every_s}
    (monkeypatch.setattr if monkeypatch else setattr)(_save_schedule, "PACE", _save_schedule.PACE._replace(**bounds, **fields))


class Net(torch.nn.Module):
    """Has tied and frozen parameters, buffers, and sizes that no number of shards divides."""

    def __init__(self, width=5):
        super().__init__()
        self.base = torch.nn.Linear(3, width).requires_grad_(False)
        self.a, self.b = torch.nn.Linear(width, width), torch.nn.Linear(width, width)
        self.norm, self.head = torch.nn.BatchNorm1d(width), torch.nn.Linear(width, 1)
        self.b.weight = self.a.weight

    def forward(self, x):
        return self.head(self.norm(self.b(self.a(self.base(x)).tanh()).tanh()))


class Program:
    def __init__(
        self, master, directory, total=20, method=pccl.torch.DiLoCo, seed=0, make=Net, schedule=None, shuffles=True, **settings
    ):
        with seeded(seed):
            self.model = make()
        self.scale = torch.nn.Parameter(torch.ones(()))
        self.optimizers = [torch.optim.AdamW(self.model.parameters(), 0.01), torch.optim.SGD([self.scale], 0.01, momentum=0.9)]
        if method is pccl.torch.AutoDiLoCo and torch.distributed.is_initialized():  # it refuses copies of a parameter in shards
            self.optimizers.pop()
        self.scheduler = (schedule or torch.optim.lr_scheduler.CosineAnnealingLR)(self.optimizers[0], total)
        data, order = torch.arange(84.0).reshape(28, 3).sin(), torch.Generator().manual_seed(seed)
        self.peer = pccl.torch.Participant(
            method,
            self.model,
            optimizer=self.optimizers,
            scheduler=self.scheduler,
            loader=torch.utils.data.DataLoader(data, 4, shuffle=shuffles, generator=order),
            total_steps=total,
            checkpoint_dir=directory,
            master=master,
            vary_data=shuffles,
            **({} if method in (pccl.torch.AutoDiLoCo, pccl.torch.Local) else {"sync_every": 4}) | settings,
        )
        self.seen = []
        self.exit = None

    def train(self, stop=None, after_step=lambda program: None):
        """Ctrl-C comes in the step after `stop`."""
        try:
            with self.peer as peer:
                self.first = peer.steps
                for batch in peer.batches():
                    if peer.steps == stop:
                        raise KeyboardInterrupt
                    self.seen.append((batch.sum().item(), self.optimizers[0].param_groups[0]["lr"]))
                    (
                        self.scale * self.model(batch.to(next(self.model.parameters()).dtype)) - batch[:, :1]
                    ).square().mean().backward()
                    for optimizer in self.optimizers:
                        optimizer.step()
                        optimizer.zero_grad()
                    self.scheduler.step()
                    peer.step()
                    after_step(self)
        except KeyboardInterrupt:
            assert stop is not None
        except pccl.torch.Unfinished as error:
            self.exit = error.code
        return self

    def values(self):
        return listed(self.model.state_dict())

    def await_save(self):
        if job := self.peer._loop_autosave.saver._job:
            job.wait()


def alone(directory, stop=None, after_step=lambda program: None, **options):
    """With a master of its own, which knows no earlier run."""
    with pccl.MasterNode("127.0.0.1:0") as node:
        node.run()
        return Program(f"127.0.0.1:{node.port}", directory, **options).train(stop, after_step)


def listed(tensors):
    whole = {name: one.full_tensor() if hasattr(one, "full_tensor") else one for name, one in tensors.items()}
    return {name.removeprefix("module."): (str(one.dtype), one.tolist()) for name, one in whole.items()}


def exported(directory):
    """The step and the values of the model's file, as the safetensors package reads them."""
    with safetensors.safe_open(f"{directory}/model.safetensors", "pt") as file:
        return int(file.metadata()["pccl.step"]), listed({name: file.get_tensor(name) for name in file.keys()})


def folders(directory):
    return sorted(pathlib.Path(directory).glob("step-*-*"))


def steps_in(directory):
    return [int(one.name.split("-")[1]) for one in folders(directory)]


def manifest_of(folder):
    return json.loads(next(folder.glob("0-of-*.json")).read_text())["content"]
