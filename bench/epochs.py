#!/usr/bin/env python3
"""Measures a fleet's speed-up over one machine, for the same epochs and to the same held-out loss. Needs root.

    PYTHONPATH=build/python build/venv/bin/python bench/epochs.py gpt images --contestants scale_lr torchft DDP

Real peers train over emulated links. A step is stretched to --pace-s, as if a GPU made it, and the links are scaled to the model.
One machine makes four times the task's steps. The task "finetune" runs in the Trainer of Transformers.
The speed-up to the same loss compares with one machine's shorter runs, whose lengths differ by a factor of two.
The loss under "DDP" is that of one process with the batches of all machines, at the best of three learning rates.

The contestant "scale_lr" is the README's program, which shares epochs. With "AutoDiLoCo" and "DiLoCo", each machine draws its
own batches. "torchft" and "DDP" get the best of several settings, and "limit" is data-parallel training that never waits.
With "AutoDiLoCo" and "Hivemind", a slow machine makes fewer steps, so unequal fleets make less than the same epochs.
torchft and Hivemind are installed into build/torchft-venv.
The hosts have no internet: once the model is in the cache, HF_HUB_OFFLINE=1 saves their attempts.
"""

from __future__ import annotations

import argparse
import dataclasses
import datetime
import functools
import itertools
import multiprocessing
import os
import pathlib
import subprocess
import sys
import time
from collections.abc import Callable, Iterable
from typing import Any

import gain  # noqa: F401  # it puts the module `measured` on the path
import measured
import torch
from fleet_contestants import CONTESTANTS, Member
from fleet_hosts import CLOUD, FLEETS, ROOT, Machine, hosts, on_each
from fleet_rivals import LIGHTHOUSE_PORT, RIVALS, Setting, seconds, train
from fleet_script import Script, loss_without_pccl, script_of, share_for
from gain_tasks import TASKS

import pccl.torch

RATE_FACTORS = (1, 2, 4)
Result = dict[str, Any]


def on_hosts(script: Script, machines: list[Machine], options: argparse.Namespace, live: Callable[[Member], Any]) -> list[Any]:
    """Returns the result of `live` on each machine. With a pace of 0, the steps and the links have no limit."""
    pace_s = options.pace_s
    first_step = multiprocessing.RawValue("q")

    def on_host(rank: int) -> Any:
        machine = machines[rank]
        own = dataclasses.replace(
            script, pace_s=pace_s * machine.slowness, pauses=machine.pauses, rate_factor=options.rate_factor
        )
        own = dataclasses.replace(own, accumulation=options.accumulation, divisor=options.batch_divisor)
        member = Member(own, machines, rank, options, script.total_batches, first_step)
        time.sleep(rank * options.apart_s + machine.starts_after * pace_s)
        result = live(member)
        if "store" in vars(member):  # The first machine serves the store, so it must end last.
            member.store.set(f"ended {rank}", "")
            if rank == 0:
                member.store.wait([f"ended {other}" for other in range(len(machines))])
        return result

    bits = 32 * sum(one.numel() for one in script.trained)
    rates = [bits / (machine.link * pace_s) if pace_s else 0 for machine in machines]
    with hosts(rates, 1e3 * max(machine.round_trip for machine in machines) * pace_s) as network:
        if options.contestant == "torchft":
            lighthouse = [pathlib.Path(sys.executable).with_name("torchft_lighthouse"), f"--bind=0.0.0.0:{LIGHTHOUSE_PORT}"]
            network.start(0, [*lighthouse, f"--min_replicas={len(machines)}"], stderr=subprocess.DEVNULL)
        return on_each(network, on_host)


def on_fleet(script: Script, options: argparse.Namespace) -> Result:
    """Makes a whole run. Its time begins with the first step of any machine, so the joins of the others count."""
    machines = FLEETS[options.fleet]

    def live(member: Member) -> tuple[float, float, float]:
        try:
            CONTESTANTS[options.contestant](member)
        except pccl.torch.Unfinished:  # A machine that joins late or has a slow link can find the run finished.
            if member.rank == 0:
                raise
            return time.monotonic(), 0.0, 0.0
        return member.script.began_at or time.monotonic(), time.monotonic(), member.script.loss() if member.rank == 0 else 0.0

    begins, ends, losses = zip(*on_hosts(script, machines, options, live), strict=True)
    alone_s = script.total_batches * options.pace_s
    return {"same epochs": round(alone_s / (max(ends) - min(begins)), 2), "loss": round(losses[0], 4)}


def settings_of(script: Script, options: argparse.Namespace) -> list[Setting]:
    steps = script.total_batches // len(FLEETS[options.fleet])
    return [setting for setting in RIVALS[options.contestant] if setting.period <= steps]


def times_of_rival(script: Script, options: argparse.Namespace) -> dict[str, float]:
    """Returns the speed-up for the same epochs with each setting."""
    alone_s = script.total_batches * options.pace_s

    @functools.cache
    def speedup(setting: Setting) -> float:
        times = on_hosts(script, FLEETS[options.fleet], options, functools.partial(seconds, setting))
        return float(round(alone_s / max(times), 3))

    return {str(setting): speedup(setting) for setting in settings_of(script, options)}


def losses_of_rival(script: Script, options: argparse.Namespace, known: measured.Store) -> dict[str, float]:
    """The losses do not depend on the links, so all fleets of one size share them."""
    machines = [CLOUD] * len(FLEETS[options.fleet])
    unpaced = argparse.Namespace(**vars(options) | {"pace_s": 0})

    def live(setting: Setting, member: Member) -> float:
        train(setting, member)
        return round(member.script.loss(), 4)

    def loss(setting: Setting) -> float:
        samples = f"{script.epochs} x {len(script.rows)} samples, batch {script.batch}, rate {script.task.rate:g}"
        key = f"{options.task}: {samples}, seed {script.seed}, {options.contestant} on {len(machines)} machines with {setting}"
        return float(known.once(key, lambda: on_hosts(script, machines, unpaced, functools.partial(live, setting))[0]))

    return {str(setting): loss(setting) for setting in settings_of(script, options)}


def best_of_rival(script: Script, options: argparse.Namespace, times: dict[str, float], known: measured.Store) -> Result:
    alone = functools.partial(loss_without_pccl, options.task, script, known)
    losses = losses_of_rival(script, options, known)
    tried = {name: round(times[name] * share_for(loss, alone), 2) for name, loss in losses.items()}
    best = max(tried, key=tried.__getitem__)
    return {"same epochs": times[best], "loss": losses[best], "same loss": tried[best], "setting": best, "tried": tried}


def parallel_loss(script: Script, options: argparse.Namespace, known: measured.Store) -> float:
    machines = len(FLEETS[options.fleet])
    return min(loss_without_pccl(options.task, script, known, batches=machines, rate_factor=factor) for factor in RATE_FACTORS)


def compared(script: Script, options: argparse.Namespace, fleet: Result, known: measured.Store) -> Result:
    alone = functools.partial(loss_without_pccl, options.task, script, known)
    same_loss = round(fleet["same epochs"] * share_for(fleet["loss"], alone), 2)
    return fleet | {"same loss": same_loss, "alone": alone(), "DDP": parallel_loss(script, options, known)}


def measure(options: argparse.Namespace, seed: int, known: measured.Store) -> Result:
    script = script_of(options.task, seed, options)
    if options.contestant in RIVALS:
        times = times_of_rival(script, options)
        return times if options.only_fleet else best_of_rival(script, options, times, known)
    if options.contestant == "limit":
        result: Result = {"same epochs": len(FLEETS[options.fleet]), "loss": parallel_loss(script, options, known)}
    else:
        result = on_fleet(script, options)
    return result if options.only_fleet else compared(script, options, result, known)


def origin() -> dict[str, str]:
    commit = subprocess.run(["git", "-C", ROOT, "rev-parse", "--short", "HEAD"], capture_output=True, text=True).stdout
    return {"commit": commit.strip(), "date": datetime.date.today().isoformat()}


def prepare(contestants: Iterable[str]) -> None:
    """Starts this program again in another environment if a contestant needs that."""
    from torchft_env import torchft_package, torchft_python

    others = {"torchft", "Hivemind"} & set(contestants)
    if others and sys.executable != (python := str(torchft_python(ROOT / "build"))):
        if "Hivemind" in others:
            subprocess.run([python, "-m", "pip", "install", "--quiet", "hivemind==1.1.12"], check=True)
        environment = {"RUST_LOG": "error", "TORCH_CPP_LOG_LEVEL": "ERROR", **os.environ}
        os.execve(python, [python, *sys.argv], environment | {"PYTHONPATH": str(torchft_package(ROOT / "build"))})
    torch.set_num_threads(1)
    torch.optim.SGD([torch.zeros(1, requires_grad=True)])  # Otherwise each forked peer repeats its imports.


def parse(arguments: list[str] | None = None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("tasks", nargs="+", choices=TASKS)
    parser.add_argument("--fleet", choices=FLEETS, default="cloud")
    parser.add_argument("--contestants", nargs="+", choices=[*CONTESTANTS, *RIVALS, "limit"], default=["scale_lr"])
    parser.add_argument("--epochs", type=int, default=4)
    parser.add_argument("--steps", type=int, help="of one machine, in all epochs")
    parser.add_argument("--seeds", type=int, nargs="+", default=[0])
    parser.add_argument("--pace-s", type=float, default=0.05, help="the cores must make a step of each machine in this time")
    parser.add_argument("--apart-s", type=float, default=0, help="between the starts of the machines")
    parser.add_argument("--together", action="store_true", help="with min_peers")
    parser.add_argument("--unscaled", action="store_true", help="without scale_lr")
    parser.add_argument("--accumulation", type=int, default=1, help="the batch consists of this many small ones")
    parser.add_argument("--undivided", action="store_true", help="with divide_accumulation=False")
    parser.add_argument("--batch-divisor", type=int, default=1, help="the fleet's script has this fraction of the batch size")
    parser.add_argument("--regain", action="store_true", help="one machine is away for the second third of the run")
    parser.add_argument("--batch", type=int, help="instead of the task's")
    parser.add_argument("--rate", type=float, help="instead of the task's learning rate")
    parser.add_argument("--rate-factor", type=float, default=1, help="for the learning rate of the fleet")
    parser.add_argument("--only-fleet", action="store_true", help="without the losses of one machine and of DDP")
    options = parser.parse_args(arguments)
    if "finetune" in options.tasks and options.accumulation > 1:
        parser.error("finetune has no --accumulation; bench/unchanged.py measures that in Transformers")
    for name in ("accumulation", "batch_divisor", "regain", "unscaled", "undivided"):
        if set(options.contestants) != {"scale_lr"} and getattr(options, name) != parser.get_default(name):
            parser.error(f"only the contestant scale_lr has --{name.replace('_', '-')}")
    if options.rate_factor != 1 and set(options.contestants) - set(CONTESTANTS):
        parser.error("torchft, DDP and limit have no --rate-factor, because they try several learning rates")
    if options.fleet == "replaced" and (steady := sorted(set(options.contestants) & {*RIVALS, "Hivemind"})):
        print(f"warning: no machine is replaced with {' or '.join(steady)}", file=sys.stderr)
    options.task = options.tasks[0]
    options.contestant = options.contestants[0]
    return options


def main() -> None:
    options = parse()
    known = measured.Store()
    prepare(options.contestants)
    for seed, task, contestant in itertools.product(options.seeds, options.tasks, options.contestants):
        chosen = argparse.Namespace(**vars(options) | {"task": task, "contestant": contestant})
        label = task if contestant == "scale_lr" else f"{task}, {contestant}"
        print(f"{label}, seed {seed}:", measure(chosen, seed, known), flush=True)


if __name__ == "__main__":
    main()
