"""The outer steps of a run: simulated by a copy of the library's rule (docs/internals/auto-diloco.md), or made by real peers."""

from __future__ import annotations

import math
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import numpy as np

from .auto import Auto
from .models import TASKS, Array
from .runs import Peer, Run, loss_of


def simulated(run: Run, rate: float, seed: int, is_plain: bool = False) -> float:
    peers = [Peer(run, rate, seed, rank) for rank in range(len(run.speeds))]
    weights = np.ceil(np.multiply(run.speeds, run.sync_every)).astype(np.float32)
    weights /= weights.sum()
    outer = TASKS[run.task].initial(seed)
    rule, momentum, made = Auto(run, 1 / float(weights @ weights)), 0 * outer, 0
    models = np.stack([outer] * len(peers))

    def trained(first: int, count: int) -> Array:
        return np.stack([peer.train(model, first, count) for peer, model in zip(peers, models, strict=True)])

    for step in range(run.sync_every, run.steps + 1, run.sync_every):
        models = trained(made, step - made)
        average = weights @ (outer - models)
        size, length = math.sqrt(weights @ np.square(outer - models).sum(1)), float(np.linalg.norm(average))
        cosine = float(average @ momentum / (length * np.linalg.norm(momentum) or 1))
        u, c = (0.0, 0.0) if is_plain or not length else rule.factors(step, size, length, cosine)
        momentum = u * momentum + average
        outer = outer - average - c * momentum
        made = min(step + run.overlap, run.steps)
        models = outer + (trained(step, made - step) - models if made > step else 0 * models)
    return loss_of(run, outer)


def real(run: Run, rate: float, seed: int) -> float:
    """The peers are threads, and connect over loopback."""
    import torch

    import pccl.torch

    method = pccl.torch.StreamingDiLoCo if run.overlap else pccl.torch.DiLoCo
    settings: dict[str, Any] = {"fragments": 1, "overlap_steps": run.overlap} if run.overlap else {"weighted": True}
    settings |= {"outer_optimizer": "auto", "sync_every": run.sync_every, "min_peers": len(run.speeds)}
    settings |= {"total_steps": run.steps if run.knows_length else None}

    def live(rank: int) -> Array:
        peer, model = Peer(run, rate, seed, rank), TASKS[run.task].initial(seed)
        module = torch.nn.ParameterList([torch.from_numpy(model)])
        with pccl.torch.Participant(method, module, master=master.join_string, **settings) as part:
            part._calls.report(pccl._pccl.StepReport(inner_memory=run.inner_memory))
            while part.steps < run.steps:
                count = run.sync_every - part.steps % run.sync_every
                if not run.overlap:
                    part.method.add_weight(math.ceil(peer.speed * count))
                elif count == run.sync_every:
                    count = run.overlap
                model[:] = peer.train(model, part.steps, count)
                for _ in range(count):
                    part.step()
        return model

    with pccl.MasterNode("127.0.0.1:0", daemon=True) as master, ThreadPoolExecutor(len(run.speeds)) as pool:
        master.run()
        first, *others = pool.map(live, range(len(run.speeds)))
    if any((first != other).any() for other in others):
        raise SystemExit(f"run {run.number}: the peers have different models")
    return loss_of(run, first)
