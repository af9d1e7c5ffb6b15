#!/usr/bin/env python3
"""Measures how much of its GPU's time a machine loses to a training method. Needs root.

  PYTHONPATH=build/python build/venv/bin/python bench/gpu_training.py [--rate 10gbit] [--saves] [--state cuda]

One peer trains a Llama. Its partner has the same model, but only shrinks its weights and sleeps, so it leaves the GPU free.
`lost` is the share of the time between the GPU's events before and after the method's step.
"""

from __future__ import annotations

import argparse
import dataclasses
import datetime
import pathlib
import re
import statistics
import tempfile
import time
from collections.abc import Callable
from typing import Any

import gpu_lab
import hosts
import torch
import torch.distributed as dist

import pccl
import pccl.torch

PEERS = 2
LONG_PAUSE_S = 0.004


class Moment:
    """A point in the work of the GPU, and the time at which the program has queued it."""

    def __init__(self) -> None:
        self.queued_at = time.perf_counter()
        self.event = torch.Event("cuda", enable_timing=True) if gpu_lab.DEVICE == "cuda" else None
        if self.event:
            self.event.record()

    def seconds_to(self, later: Moment) -> float:
        return self.event.elapsed_time(later.event) / 1e3 if self.event and later.event else later.queued_at - self.queued_at


class PlainDiLoCo:
    """DiLoCo as a user would write it: the outer state is on the GPU, and Gloo averages the flat difference."""

    def __init__(self, parameters: list[torch.nn.Parameter], every: int) -> None:
        self._parameters = parameters
        self._every = every
        self._steps = 0
        self._outer = torch.nn.utils.parameters_to_vector(parameters).detach()
        self._optimizer = torch.optim.SGD([self._outer], lr=0.7, momentum=0.9, nesterov=True)

    @torch.no_grad()
    def step(self, _: torch.Tensor) -> None:
        self._steps += 1
        if self._steps % self._every:
            return
        self._outer.grad = (self._outer - torch.nn.utils.parameters_to_vector(self._parameters)) / PEERS
        for work in [dist.all_reduce(part, async_op=True) for part in torch.split(self._outer.grad, 1 << 24)]:
            work.wait()
        self._optimizer.step()
        for parameter, values in zip(
            self._parameters, torch.split(self._outer, [one.numel() for one in self._parameters]), strict=True
        ):
            parameter.copy_(values.view_as(parameter))


def resident_gb(field: str) -> float:
    return int(re.findall(rf"{field}:\s*(\d+)", pathlib.Path("/proc/self/status").read_text())[0]) * 1024 / 1e9


@dataclasses.dataclass
class Trial:
    options: argparse.Namespace
    master: str
    folder: str
    step_s: Any = dataclasses.field(default_factory=lambda: gpu_lab.FORKS.Value("d", 0.0))
    """The time of a step without PCCL, which the partner imitates."""
    are_ready: Any = dataclasses.field(default_factory=lambda: gpu_lab.FORKS.Barrier(PEERS))

    def join(self, rank: int, model: torch.nn.Module, optimizer: torch.optim.Optimizer) -> Callable[[torch.Tensor], object]:
        """Returns the method's step."""
        options = self.options
        meeting = gpu_lab.enter(rank)
        if options.method == "plain":
            dist.init_process_group("gloo", meeting, datetime.timedelta(seconds=60), PEERS, rank)
            return PlainDiLoCo(list(model.parameters()), options.every).step
        settings: dict[str, Any] = {"min_peers": PEERS, "outer_state_device": options.state, "total_steps": 100_000}
        settings |= {"checkpoint_dir": f"{self.folder}/{rank}"} if options.saves else {}
        settings |= {} if options.method == "AutoDiLoCo" else {"sync_every": options.every}
        method = getattr(pccl.torch, options.method)
        peer = pccl.torch.Participant(method, model, optimizer=optimizer, master=self.master, **settings)
        peer.join()
        return peer.step

    def run(self, rank: int) -> gpu_lab.Figures:
        torch.manual_seed(0)
        shape = gpu_lab.SHAPES[self.options.model]
        model = gpu_lab.llama(shape)
        optimizer = torch.optim.AdamW(model.parameters(), lr=1e-4, fused=True)

        def train() -> torch.Tensor:
            if rank:
                for parameter in model.parameters():
                    parameter.detach().mul_(0.998)
                gpu_lab.synchronize()
                time.sleep(max(0.0, self.step_s.value - 0.004))
                return torch.ones((), device=gpu_lab.DEVICE)
            loss = gpu_lab.loss_of(model, shape.batch)
            torch.autograd.backward(loss)
            torch.nn.utils.clip_grad_norm_(model.parameters(), 1.0)
            optimizer.step()
            optimizer.zero_grad()
            return loss.detach()

        if rank == 0:
            first = {name: one.clone() for name, one in model.state_dict().items()}
            moments = []
            for _ in range(9):
                train()
                moments.append(Moment())
            gpu_lab.synchronize()
            self.step_s.value = moments[2].seconds_to(moments[-1]) / 6
            model.load_state_dict(first)
            del first
        self.are_ready.wait()
        held_gb = resident_gb("VmRSS")
        begin = time.perf_counter()
        step = self.join(rank, model, optimizer)
        join_s = time.perf_counter() - begin
        steps = []
        while rank or time.perf_counter() - begin < join_s + self.options.seconds:
            loss = train()
            before = Moment()
            step(loss)
            steps.append((before, Moment()))
        gpu_lab.synchronize()
        return {"join_s": join_s, "host_gb": resident_gb("VmHWM") - held_gb} | self.figures_of(steps)

    def figures_of(self, steps: list[tuple[Moment, Moment]]) -> gpu_lab.Figures:
        pauses = [before.seconds_to(after) for before, after in steps]
        half = len(steps) // 2
        whole_s = steps[0][0].seconds_to(steps[-1][1])
        return {
            "step_s": self.step_s.value,
            "steps": len(steps),
            "speed_over_alone": (len(steps) - 1) * self.step_s.value / whole_s,
            "lost": sum(pauses) / whole_s,
            "lost_in_second_half": sum(pauses[half:]) / steps[half][0].seconds_to(steps[-1][1]),
            "median_thread_ms": 1e3 * statistics.median(after.queued_at - before.queued_at for before, after in steps),
            "long_pauses_s": {step: round(pause, 3) for step, pause in enumerate(pauses, 1) if pause > LONG_PAUSE_S},
        }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--model", choices=list(gpu_lab.SHAPES), default="1b")
    parser.add_argument("--method", default="AutoDiLoCo", help='a class of pccl.torch, or "plain" for DiLoCo with Gloo')
    parser.add_argument("--every", type=int, default=10, help="the steps of a fixed method's round")
    parser.add_argument("--rate", help="the limit of each uplink, as tc writes it")
    parser.add_argument("--state", choices=("cpu", "cuda"), default="cpu", help="the place of the outer state")
    parser.add_argument("--saves", action="store_true", help="with checkpoint_dir")
    parser.add_argument("--seconds", type=float, default=25)
    options = parser.parse_args()
    with hosts.made(), gpu_lab.master() as master, tempfile.TemporaryDirectory(dir="/var/tmp") as folder:
        if options.rate:
            gpu_lab.limit_uplinks(PEERS, options.rate)
        figures = gpu_lab.figures_of_first(PEERS, Trial(options, master, folder).run, options.seconds + 60)
    gpu_lab.report(vars(options) | figures)


if __name__ == "__main__":
    main()
