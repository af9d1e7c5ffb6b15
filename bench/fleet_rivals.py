"""torchft and DDP in epochs.py, each with several settings.

Both are synchronous, so their loss does not depend on the links, and all their rounds take equally long.
A whole run on slow links would take hours.
So a setting trains once without limits for its loss, and a few rounds on each fleet for its time.
"""

from __future__ import annotations

import contextlib
import dataclasses
import importlib
import math
import os
import socket
import time
from collections.abc import Callable, Iterator
from typing import Any

import torch
import torch.distributed as dist
from fleet_contestants import LIMIT, Member
from torch._C._distributed_c10d import TCPStore
from torch.distributed.algorithms.ddp_comm_hooks import default_hooks, powerSGD_hook

LIGHTHOUSE_PORT = 29510
TIMED_S = 2


@dataclasses.dataclass(frozen=True)
class Ddp:
    """Settings that compare equal take equal times."""

    period: int = 1
    """The batches that it accumulates."""
    bits: int = 16
    rank: int = 0
    """Of PowerSGD."""
    rate_factor: float = dataclasses.field(default=1, compare=False)
    UNTIMED_PERIODS = 3

    def __str__(self) -> str:
        wire = f"PowerSGD of rank {self.rank}" if self.rank else f"{self.bits} bits"
        return wire + f", {self.period} batches" * (self.period > 1) + f", rate × {self.rate_factor:g}" * (self.rate_factor != 1)

    @contextlib.contextmanager
    def periods(self, member: Member) -> Iterator[Callable[[], None]]:
        """Its traffic may overlap a whole batch, and not only the backward pass."""
        dist.init_process_group("gloo", store=member.store, rank=member.rank, world_size=len(member.machines), timeout=LIMIT)
        script = member.renew(machines=len(member.machines), batches=self.period, rate_factor=self.rate_factor)
        batches = script.own_batches(member.rank)
        plain = script.model
        wrapped = torch.nn.parallel.DistributedDataParallel(plain, bucket_cap_mb=100)
        script.model = wrapped
        if self.rank:
            state: Any = powerSGD_hook.PowerSGDState
            wrapped.register_comm_hook(state(None, self.rank, start_powerSGD_iter=2), powerSGD_hook.powerSGD_hook)
        elif self.bits == 16:
            wrapped.register_comm_hook(None, default_hooks.fp16_compress_hook)

        def make() -> None:
            time.sleep((self.period - 1) * script.pace_s)  # Traffic can overlap only the last batch.
            script.step(next(batches))

        yield make
        script.model = plain


@dataclasses.dataclass(frozen=True)
class Torchft:
    """DiLoCo with buckets and Nesterov's momentum. With an overlap, it streams two fragments, and mixes them half and half."""

    period: int
    overlap: int = 0
    rate: float = dataclasses.field(default=0.7, compare=False)
    momentum: float = dataclasses.field(default=0.9, compare=False)
    rate_factor: float = dataclasses.field(default=1, compare=False)
    UNTIMED_PERIODS = 1

    def __str__(self) -> str:
        overlap = f", overlap {self.overlap}" * (self.overlap > 0)
        inner = f", rate × {self.rate_factor:g}" * (self.rate_factor != 1)
        return f"rounds of {self.period}{overlap}, outer {self.rate:g} and {self.momentum:g}{inner}"

    @contextlib.contextmanager
    def periods(self, member: Member) -> Iterator[Callable[[], None]]:
        torchft, here = importlib.import_module("torchft"), os.environ["HOST_ADDRESS"]
        socket.gethostname = lambda: here  # torchft sends this name to the others, and all hosts of a lab have the same one
        script = member.renew(machines=len(member.machines), rate_factor=self.rate_factor)
        batches = script.own_batches(member.rank)
        store = TCPStore(here, 0, is_master=True, wait_for_workers=False)
        manager = torchft.Manager(
            pg=torchft.ProcessGroupGloo(timeout=LIMIT), load_state_dict=script.model.load_state_dict,
            state_dict=script.model.state_dict, min_replica_size=len(member.machines),
            lighthouse_addr=f"http://{os.environ['MASTER_ADDRESS']}:{LIGHTHOUSE_PORT}", replica_id=f"replica{member.rank}",
            store_addr=here, store_port=store.port, hostname=here, rank=0, world_size=1, timeout=LIMIT, use_async_quorum=False,
            init_sync=False,
        )  # fmt: skip
        fragments = [torch.nn.ParameterList() for _ in range(2 if self.overlap else 1)]
        for one in sorted(script.trained, key=torch.numel, reverse=True):
            min(fragments, key=lambda fragment: sum(map(torch.numel, fragment))).append(one)
        outer = [torch.optim.SGD(one, self.rate, self.momentum, nesterov=True) for one in fragments]

        def make() -> None:
            for step in range(1, self.period + 1):
                script.step(next(batches), sends=step % (self.period // len(fragments)) == 0)

        with importlib.import_module("torchft.local_sgd").DiLoCo(
            manager, fragments, script.optimizer, outer, self.period, pin_memory=False, use_bucketization=True,
            fragment_sync_delay=self.overlap, fragment_update_alpha=0.5 if self.overlap else 0,
        ) as diloco:  # fmt: skip
            yield make
            diloco._restore_parameters()  # the common model


Setting = Ddp | Torchft


def train(setting: Setting, member: Member) -> None:
    with setting.periods(member) as make:
        for _ in range(member.steps // len(member.machines) // setting.period):
            make()


def seconds(setting: Setting, member: Member) -> float:
    """Returns the time of a whole run, without its start and without the pauses of a machine."""
    member.script.pauses = False
    with setting.periods(member) as make:
        for _ in range(setting.UNTIMED_PERIODS):
            start = time.monotonic()
            make()
        if member.rank == 0:
            member.store.set("periods", str(math.ceil(TIMED_S / (time.monotonic() - start))))
        count = int(member.store.get("periods"))
        start = time.monotonic()
        for _ in range(count):
            make()
        return (time.monotonic() - start) / count * (member.steps // len(member.machines) // setting.period)


RIVALS: dict[str, list[Setting]] = {
    "torchft": [
        Torchft(4, 1, 0.7, 0.8, rate_factor=2),
        Torchft(10, 4, 1, 0.5, rate_factor=2),
        *(Torchft(26, 12, 1, 0.7, factor) for factor in (1, 2, 4)),
        *(Torchft(40, 19, 1, 0.7, factor) for factor in (2, 4)),
        Torchft(142, 70, 1, 0.5, rate_factor=2),
    ],
    "DDP": [
        Ddp(rate_factor=2),
        *(Ddp(rank=4, rate_factor=factor) for factor in (2, 4)),
        Ddp(rank=8, rate_factor=2),
        *(Ddp(4, rank=rank, rate_factor=4) for rank in (8, 2)),
    ],
}
"""Each library has settings for fast links and for slow ones, with several learning rates."""
