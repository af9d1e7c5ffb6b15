"""The ways in which one machine of epochs.py takes part in a run, except those of fleet_rivals.py."""

from __future__ import annotations

import argparse
import dataclasses
import datetime
import functools
import importlib
import multiprocessing
import os
import time
from collections.abc import Callable
from typing import Any

from fleet_hosts import Machine, master
from fleet_script import Script
from torch._C._distributed_c10d import TCPStore

import pccl.torch

LIMIT = datetime.timedelta(minutes=5)


@dataclasses.dataclass
class Member:
    """One machine of a fleet. A contestant leaves its final model in `script`."""

    script: Script
    machines: list[Machine]
    rank: int
    options: argparse.Namespace
    steps: int
    """The steps that one machine makes alone."""
    first_step: Any
    """The step of the first machine, in memory that all machines share."""
    tenths_replaced: int = 0
    """The tenths of the run that were finished when this machine's program was last replaced."""
    open_objects: list[Any] = dataclasses.field(default_factory=list)
    """These objects stay alive until the time is taken, because their destructors wait for other machines."""

    @functools.cached_property
    def store(self) -> TCPStore:
        return TCPStore(os.environ["HOSTS"].split(",")[1], 29500, len(self.machines), self.rank == 0, LIMIT)

    def renew(self, **changes: Any) -> Script:
        """Begins the script again, with a new model."""
        self.script = dataclasses.replace(self.script, **changes)
        return self.script

    def settings(self) -> dict[str, Any]:
        settings = {"master": master(), "min_peers": len(self.machines) if self.options.together else 1}
        if budget := self.machines[self.rank].models_per_step:
            gigabytes = sum(one.nbytes for one in self.script.trained) / 1e9
            settings["max_gb_per_hour"] = budget * gigabytes * 3600 / self.options.pace_s
        return settings

    def replacement_rule(self) -> Callable[[float], bool]:
        """Returns a function that tells a program, from the finished share of the run, when another one replaces it."""
        tenths: set[int] = set()

        def is_due(share: float) -> bool:
            tenths.add(finished := int(10 * share))
            if finished < self.tenths_replaced // 2:
                raise SystemExit  # The others have ended during this program's join, so it has begun a new run.
            if not (self.machines[self.rank].is_replaced and len(tenths) > 1 and self.tenths_replaced < finished < 10):
                return False
            self.tenths_replaced = finished
            return True

        return is_due


def with_shared_epochs(member: Member) -> None:
    """This is the README's program."""
    options = member.options
    run: dict[str, Any] = member.settings() | {"scale_lr": not options.unscaled, "divide_accumulation": not options.undivided}
    train = member.script.in_transformers if options.task == "finetune" else member.script.as_participant
    if options.regain and member.rank == len(member.machines) - 1:
        (victim := multiprocessing.get_context("fork").Process(target=train, kwargs=run)).start()
        time.sleep(third_s := member.steps * options.pace_s / len(member.machines) / 3)
        victim.kill()
        time.sleep(third_s)
    if not member.machines[member.rank].is_replaced:
        train(**run)
        return
    while not member.renew().as_participant(member.replacement_rule(), **run):
        pass


def with_own_steps(member: Member, method: Any) -> None:
    """Each machine draws its own batches, and makes an equal share of one machine's steps."""
    steps = member.steps // len(member.machines)
    has_sites = member.script.task.sites > 1 and method is not None
    run: dict[str, Any] = member.settings() | {"total_steps": steps, "different_data": has_sites}
    batches = member.renew(machines=len(member.machines)).own_batches(member.rank)
    is_replaced = True
    while is_replaced:
        script = member.renew()
        leaves_at = member.replacement_rule()
        is_replaced = False
        with pccl.torch.Participant(method, script.model, optimizer=script.optimizer, scheduler=script.scheduler, **run) as peer:
            while not peer.done and not is_replaced:
                peer.step(script.step(next(batches)))
                is_replaced = not peer.done and leaves_at(peer.steps / steps)
            if is_replaced:
                peer.leave()


def with_hivemind(member: Member) -> None:
    """Uses the settings of Hivemind's quick start: local updates, and an average after 312 batches of all peers together.

    All machines follow the schedule of the first one, which is the fastest."""
    hivemind = importlib.import_module("hivemind")
    script = member.renew(machines=len(member.machines))
    known = [member.store.get("first").decode()] if member.rank else None
    table = hivemind.DHT(known, host_maddrs=[f"/ip4/{os.environ['HOST_ADDRESS']}/tcp/0"], start=True)
    if member.rank == 0:
        member.store.set("first", str(table.get_visible_maddrs()[0]))
    optimizer = hivemind.Optimizer(
        dht=table, run_id="race", batch_size_per_step=32, target_batch_size=10_000, optimizer=script.optimizer,
        use_local_updates=True, matchmaking_time=3.0, averaging_timeout=10.0,
    )  # fmt: skip
    member.open_objects += [optimizer, table]
    member.store.set(f"ready {member.rank}", "")
    member.store.wait([f"ready {rank}" for rank in range(len(member.machines))])
    for batch in script.own_batches(member.rank):
        if member.first_step.value >= member.steps // len(member.machines):
            return
        script.scheduler.last_epoch = member.first_step.value
        script.step(batch)
        # Hivemind publishes its progress after each call, for which two cores are too few. The steps between are local anyway.
        if script.steps_made % 13 == 0:
            optimizer.step(batch_size=32 * 13)
        if member.rank == 0:
            member.first_step.value = script.steps_made


CONTESTANTS: dict[str, Callable[[Member], None]] = {
    "scale_lr": with_shared_epochs,
    "AutoDiLoCo": functools.partial(with_own_steps, method=pccl.torch.AutoDiLoCo),
    "DiLoCo": functools.partial(with_own_steps, method=None),
    "Hivemind": with_hivemind,
}
