"""One training loop, and the ways in which the contestants of race.py distribute it. Each returns the seconds of its run."""

from __future__ import annotations

import dataclasses
import datetime
import functools
import importlib
import os
import socket
import time
from collections.abc import Callable
from typing import Any

import torch
import torch.distributed as dist
from gain_tasks import Task
from race_hosts import master
from torch._C._distributed_c10d import TCPStore

import pccl.torch

LIGHTHOUSE_PORT, TIMED_DDP_STEPS = 29510, 8
LIMIT = datetime.timedelta(minutes=5)


@dataclasses.dataclass(frozen=True)
class Machine:
    link: float
    """The steps in which it could send the float32 model once."""
    slowness: float = 1
    pauses: bool = False
    """It rests for the time of 50 steps after each 200, as for an evaluation."""
    is_replaced: bool = False
    """A new program takes its place after each tenth of the run."""
    starts_after: int = 0
    """In steps."""
    models_per_step: float = 0
    """Its budget, in float32 models."""


@dataclasses.dataclass
class Loop:
    task: Task
    machines: list[Machine]
    rank: int
    steps: int
    seed: int
    pace_s: float
    first_step: Any
    """In memory that all machines share."""
    made: int = 0

    def __post_init__(self) -> None:
        self.machine, self.dice = self.machines[self.rank], torch.Generator().manual_seed(100 * self.seed + self.rank)
        host, count = os.environ["HOSTS"].split(",")[1], len(self.machines)
        self.store = TCPStore(host, 29500, count, self.rank == 0, LIMIT)
        self.renew()

    def renew(self) -> None:
        torch.manual_seed(self.seed)
        self.model = self.task.model().train()
        self.trained = [parameter for parameter in self.model.parameters() if parameter.requires_grad]
        self.optimizer = torch.optim.AdamW(self.trained, self.task.rate, (0.9, 0.95), weight_decay=0.01, fused=True)

    def begin(self) -> float:
        """Returns the time at which all machines are ready."""
        self.store.set(f"ready {self.rank}", "")
        self.store.wait([f"ready {rank}" for rank in range(len(self.machines))])
        return time.monotonic()

    def step(self, step: int, update: Callable[[], object] | None = None) -> None:
        """Takes the time of this machine's step. An `update` that can communicate follows that time."""
        self.made += 1
        end = time.monotonic() + self.pace_s * (self.machine.slowness + 50 * (self.machine.pauses and self.made % 200 == 0))
        self.optimizer.param_groups[0]["lr"] = self.task.rate * min((step + 1) / self.task.warm_up, 1 - step / self.steps)
        self.optimizer.zero_grad()
        torch.autograd.backward(self.task.loss(self.model, self.task.draw(self.task.batch, self.dice)))
        torch.nn.utils.clip_grad_norm_(self.trained, 1.0)
        if update is None:
            self.optimizer.step()
        time.sleep(max(0, end - time.monotonic()))
        if update is not None:
            update()


def with_pccl(loop: Loop, method: Any) -> float:
    start, tenth = None, loop.steps // 10
    settings: dict[str, Any] = {"total_steps": loop.steps, "min_peers": sum(not one.is_replaced for one in loop.machines)}
    if any(one.starts_after for one in loop.machines):
        del settings["min_peers"]
    if budget := loop.machine.models_per_step:
        settings["max_gb_per_hour"] = budget * sum(one.nbytes for one in loop.trained) * 3600 / loop.pace_s / 1e9
    loop.begin()
    time.sleep(loop.machine.starts_after * loop.pace_s)
    while True:
        with pccl.torch.Participant(method, loop.model, optimizer=loop.optimizer, master=master(), **settings) as peer:
            start, first = start or time.monotonic(), peer.steps
            if loop.made and not first:  # the run has ended during its join
                return 0.0
            while not peer.done:
                loop.step(peer.steps)
                peer.step()
                if loop.machine.is_replaced and first // tenth < peer.steps // tenth < 10:
                    peer.leave()
        if peer.steps >= loop.steps or not loop.machine.is_replaced:
            return time.monotonic() - start
        loop.renew()


def with_ddp(loop: Loop) -> float:
    """A whole run takes hours on these links, and all its steps are alike. So this times a few. Traffic overlaps a whole step."""
    dist.init_process_group("gloo", store=loop.store, rank=loop.rank, world_size=len(loop.machines), timeout=LIMIT)
    loop.model = torch.nn.parallel.DistributedDataParallel(loop.model)
    for step in range(2):
        loop.step(step)
    start = loop.begin()
    for step in range(TIMED_DDP_STEPS):
        loop.step(step)
    return (time.monotonic() - start) / TIMED_DDP_STEPS * loop.steps


def with_torchft(loop: Loop) -> float:
    """The outer optimizer of its authors' example. It has no default round, and gets that of our DiLoCo."""
    torchft, here = importlib.import_module("torchft"), os.environ["HOST_ADDRESS"]
    socket.gethostname = lambda: here  # torchft sends this name to the others, and all hosts of a lab have the same one
    store = TCPStore(here, 0, is_master=True, wait_for_workers=False)
    manager = torchft.Manager(
        pg=torchft.ProcessGroupGloo(timeout=LIMIT), load_state_dict=loop.model.load_state_dict, state_dict=loop.model.state_dict,
        min_replica_size=len(loop.machines), lighthouse_addr=f"http://{os.environ['MASTER_ADDRESS']}:{LIGHTHOUSE_PORT}",
        replica_id=f"replica{loop.rank}", store_addr=here, store_port=store.port, hostname=here, rank=0, world_size=1,
        timeout=LIMIT, use_async_quorum=False, init_sync=False,
    )  # fmt: skip
    outer = torch.optim.SGD(loop.trained, lr=0.7, momentum=0.9, nesterov=True)
    diloco = importlib.import_module("torchft.local_sgd").DiLoCo
    with diloco(manager, [loop.model], loop.optimizer, outer, 100, pin_memory=False):
        start = loop.begin()
        for step in range(loop.steps):
            loop.step(step, loop.optimizer.step if step % 100 == 99 else None)
    return time.monotonic() - start


def with_hivemind(loop: Loop) -> float:
    """The settings of its quick start: local updates, and an average after 312 batches of all peers together.
    All follow the schedule of the first machine, which is the fastest."""
    hivemind = importlib.import_module("hivemind")
    known = [loop.store.get("first").decode()] if loop.rank else None
    table = hivemind.DHT(known, host_maddrs=[f"/ip4/{os.environ['HOST_ADDRESS']}/tcp/0"], start=True)
    if loop.rank == 0:
        loop.store.set("first", str(table.get_visible_maddrs()[0]))
    optimizer = hivemind.Optimizer(
        dht=table, run_id="race", batch_size_per_step=32, target_batch_size=10_000, optimizer=loop.optimizer,
        use_local_updates=True, matchmaking_time=3.0, averaging_timeout=10.0,
    )  # fmt: skip
    start, step = loop.begin(), 0
    while step < loop.steps:
        # It publishes its progress after each call, for which two cores are too few. The steps between are local anyway.
        loop.step(step, functools.partial(optimizer.step, batch_size=32 * 13) if loop.made % 13 == 12 else None)
        if loop.rank == 0:
            loop.first_step.value = step + 1
        step = loop.first_step.value
    return time.monotonic() - start if loop.rank == 0 else 0.0


CONTESTANTS: dict[str, Callable[[Loop], float]] = {
    "AutoDiLoCo": functools.partial(with_pccl, method=pccl.torch.AutoDiLoCo),
    "DiLoCo": functools.partial(with_pccl, method=None),
    "torchft": with_torchft,
    "Hivemind": with_hivemind,
    "DDP": with_ddp,
}
