"""One peer of a decentralized diffusion model (McAllister et al. 2025). README.md in this folder explains it."""

from __future__ import annotations

import argparse
import contextlib
import gzip
import json
import os
import pathlib
import sys
import time
from collections.abc import Callable
from typing import Any

import torch
from torch import Tensor, nn
from torch.nn import functional

import pccl
import pccl.torch

FASHION = pathlib.Path("/usr/share/datasets/fashion-mnist")
COMPONENTS, ROUTER_WIDTH = 64, 64
BATCH, ROUND, CHECKPOINT_EVERY = 256, 50, 100


def images(folder: pathlib.Path, part: str) -> Tensor:
    """The bytes of Fashion-MNIST (Zalando Research, MIT licence), a row for each image."""
    content = bytearray(gzip.decompress((folder / f"{part}-images-idx3-ubyte.gz").read_bytes()))
    return torch.frombuffer(content, dtype=torch.uint8, offset=16).view(-1, 784)


class Net(nn.Module):
    """A residual perceptron of x_t and t. An expert predicts the velocity, and the router the cluster."""

    def __init__(self, outputs: int = COMPONENTS, width: int = 96) -> None:
        super().__init__()
        self.first, self.last = nn.Linear(COMPONENTS + 16, width), nn.Linear(width, outputs)
        self.hidden = nn.ModuleList(nn.Linear(width, width) for _ in range(3))

    def forward(self, x_t: Tensor, t: Tensor) -> Tensor:
        angles = t * 2.0 ** torch.linspace(0, 5, 8)
        state = self.first(torch.cat([x_t, angles.sin(), angles.cos()], 1))
        for layer in self.hidden:
            state = state + layer(functional.silu(state))
        result: Tensor = self.last(functional.silu(state))
        return result


def noised(x: Tensor) -> tuple[Tensor, Tensor, Tensor]:
    """x_t, t, and the velocity that flow matching has as its target."""
    t, noise = torch.rand(len(x), 1), torch.randn_like(x)
    return (1 - t) * x + t * noise, t, noise - x


def flow_loss(model: Callable[[Tensor, Tensor], Tensor], x: Tensor) -> Tensor:
    x_t, t, velocity = noised(x)
    return functional.mse_loss(model(x_t, t), velocity)


def descend(optimizer: torch.optim.Optimizer, loss: Tensor, step: int, steps: int) -> None:
    optimizer.param_groups[0]["lr"] = 4e-3 * min((step + 1) / 50, 1 - step / steps)
    torch.autograd.backward(loss)
    optimizer.step()
    optimizer.zero_grad()


def report(**facts: object) -> None:
    print(json.dumps(facts), flush=True)


def combine(comm: pccl.Communicator, tensor: Tensor, phase: str = "clustering", op: str = "SUM") -> Tensor:
    """An all-reduce in place, which the survivors repeat."""
    while True:
        try:
            report(phase=phase, sent=comm.all_reduce(tensor, tensor, op=op).tx_bytes)
            return tensor
        except pccl.PCCLError as error:
            if error.result is pccl.Result.TOO_FEW_PEERS:
                return tensor
            if error.result is not pccl.Result.RANK_CONNECTION_LOST:
                raise


def meet(comm: pccl.Communicator, peers: int) -> None:
    print(f"waiting until {peers} peers have joined", file=sys.stderr)
    comm.connect()
    while comm.get_attribute(pccl.Attribute.GLOBAL_WORLD_SIZE) < peers:
        time.sleep(0.05)
        comm.update_topology()


def encode(space: dict[str, Tensor], pixels: Tensor) -> tuple[Tensor, Tensor]:
    """The principal components of images, and their clusters."""
    x = torch.cat([(part / 255 - space["mean"]) @ space["axes"] / space["scale"] for part in torch.split(pixels, 4096)])
    return x, torch.cdist(x, space["centres"]).argmin(1)


def cluster(comm: pccl.Communicator, pixels: Tensor, clusters: int) -> dict[str, Tensor]:
    """Principal components and k-means, from the sums of each peer's own images."""
    count, own = combine(comm, torch.tensor([float(len(pixels))])), pixels / 255
    mean = combine(comm, own.sum(0)) / count
    variances, axes = torch.linalg.eigh(combine(comm, (own - mean).T @ (own - mean)) / count)
    space = {"mean": mean, "axes": axes[:, -COMPONENTS:].contiguous(), "scale": variances[-COMPONENTS:].mean().sqrt().view(1)}
    space["centres"] = (own[:clusters] - mean) @ space["axes"] / space["scale"]
    for tensor in space.values():  # eigenvectors can differ between machines
        report(phase="clustering", sent=comm.broadcast(tensor, comm.members()[0]).tx_bytes)
    x = encode(space, pixels)[0]
    for _ in range(25):
        nearest = functional.one_hot(torch.cdist(x, space["centres"]).argmin(1), clusters).float()
        sums = combine(comm, nearest.T @ functional.pad(x, (0, 1), value=1.0))
        space["centres"] = sums[:, :-1] / sums[:, -1:].clamp(min=1)
    return space


def write(content: dict[str, Any], file: pathlib.Path) -> None:
    torch.save(content, file.with_suffix(".new"))
    file.with_suffix(".new").replace(file)


def train_expert(options: argparse.Namespace, x: Tensor, saved: dict[str, Any], checkpoint: pathlib.Path) -> Net:
    expert, resumes = Net(), checkpoint.exists()
    optimizer = torch.optim.Adam(expert.parameters(), fused=True)
    if resumes:
        expert.load_state_dict(saved["expert"])
        optimizer.load_state_dict(saved["optimizer"])
        report(phase="resuming", step=saved["step"], sent=0)

    def save(step: int) -> None:
        write(saved | {"expert": expert.state_dict(), "optimizer": optimizer.state_dict(), "step": step}, checkpoint)

    torch.manual_seed(options.rank + options.peers * saved["step"])
    with pccl.Communicator(options.groups, peer_group=options.rank % options.experts) as group:
        if not resumes:
            meet(group, options.peers)
            save(0)
        # All groups of a run admit a newcomer together. So an expert that has a single peer continues without the run.
        is_single = len(range(options.rank % options.experts, options.peers, options.experts)) == 1
        trainer: pccl.torch.Trainer = (
            pccl.torch.Local(expert) if resumes and is_single else pccl.torch.DiLoCo(expert, communicator=group, sync_every=ROUND)
        )
        trainer.start_at(saved["step"])
        with trainer:
            if trainer.status.inner_steps < saved["step"]:
                sys.exit(f"{checkpoint} is newer than the expert of its group. Stop the group, and start this peer first")
            sent = 0
            while (step := trainer.status.inner_steps) < options.steps:
                loss = flow_loss(expert, x[torch.randint(len(x), (BATCH,))])
                descend(optimizer, loss, step, options.steps)
                status = trainer.step()
                if (step + 1) % CHECKPOINT_EVERY == 0:
                    save(step + 1)
                report(phase="experts", step=step + 1, loss=loss.item(), sent=status.tx_bytes - sent, at=time.monotonic())
                sent = status.tx_bytes
    return expert


def gather(options: argparse.Namespace, comm: pccl.Communicator, expert: Net, space: dict[str, Tensor]) -> Tensor:
    """Waits until each expert has a peer in the run, and returns a row of parameters for each. No later call admits a peer."""
    own, digest = options.rank % options.experts, int(space["centres"].view(torch.int32).sum())
    parameters = nn.utils.parameters_to_vector(expert.parameters()).detach()
    announced: list[int] = []
    while True:
        ranks = [options.rank if index == own else -1 for index in range(options.experts)]
        *senders, highest, lowest = combine(comm, torch.tensor([*ranks, digest, -digest]), "gathering", "MAX").tolist()
        if highest != -lowest:
            sys.exit("the peers' checkpoints have different clusters. Remove those of earlier runs on all machines")
        if (missing := [index for index, sender in enumerate(senders) if sender < 0]) and missing != announced:
            print(f"waiting for a peer of the experts {(announced := missing)}", file=sys.stderr)
        if not missing:
            rows = torch.zeros(options.experts, 1 + len(parameters))  # the first column shows that the sender took part
            if senders[own] == options.rank:
                rows[own] = torch.cat([torch.ones(1), parameters])
            if combine(comm, rows, "gathering")[:, 0].all():
                return rows[:, 1:]
        time.sleep(0.5)
        comm.update_topology()


def train_router(options: argparse.Namespace, comm: pccl.Communicator, x: Tensor, clusters: Tensor) -> Net:
    """The peers average their parameters after each round. A trainer would admit a late peer, which still wants to gather."""
    torch.manual_seed(0)
    router = Net(options.experts, ROUTER_WIDTH)
    optimizer = torch.optim.Adam(router.parameters(), fused=True)
    torch.manual_seed(options.rank + 1)
    for step in range(options.router_steps):
        rows = torch.randint(len(x), (BATCH,))
        x_t, t, _ = noised(x[rows])
        descend(optimizer, functional.cross_entropy(router(x_t, t), clusters[rows]), step, options.router_steps)
        if (step + 1) % ROUND == 0 or step + 1 == options.router_steps:
            vector = nn.utils.parameters_to_vector(router.parameters()).detach()
            nn.utils.vector_to_parameters(combine(comm, vector, "router", "AVG"), router.parameters())
    return router


def run(options: argparse.Namespace, everyone: pccl.Communicator) -> None:
    pixels, checkpoint = images(options.data, "train"), options.out / f"checkpoint-{options.rank}.pt"
    settings = f"--peers {options.peers} --experts {options.experts}"
    if resumes := checkpoint.exists():
        try:
            saved = torch.load(checkpoint)
        except Exception as error:
            sys.exit(f"cannot read the checkpoint {checkpoint}: {error}")
        if saved["settings"] != settings:
            sys.exit(f"{checkpoint} is of a run with {saved['settings']}. Remove the checkpoints, or choose another --out")
    else:
        meet(everyone, options.peers)
        saved = {"space": cluster(everyone, pixels[options.rank :: options.peers], options.experts), "step": 0}
    x, clusters = encode(saved["space"], pixels)
    expert = train_expert(options, x[clusters == options.rank % options.experts], saved | {"settings": settings}, checkpoint)
    if resumes:
        everyone.connect()
    experts, router = gather(options, everyone, expert, saved["space"]), train_router(options, everyone, x, clusters)
    write({"experts": experts, "router": router.state_dict(), "space": saved["space"]}, options.out / f"model-{options.rank}.pt")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("everyone", help="file with the join string of the master for the work of all peers, or that string")
    parser.add_argument("groups", help="file with the join string of the master for the experts' groups, or that string")
    parser.add_argument("--rank", type=int, required=True, help="from 0; this peer trains expert RANK mod EXPERTS")
    parser.add_argument("--peers", type=int, default=5, help="of all experts together")
    parser.add_argument("--experts", type=int, default=4, help="and clusters")
    parser.add_argument("--steps", type=int, default=3000, help="of an expert")
    parser.add_argument("--router-steps", type=int, default=1200, help="at each peer")
    parser.add_argument("--data", type=pathlib.Path, default=FASHION, help="folder of Fashion-MNIST")
    parser.add_argument("--out", type=pathlib.Path, default=pathlib.Path(), help="folder for the checkpoint and the model")
    options = parser.parse_args()
    options.everyone, options.groups = (
        pathlib.Path(word).read_text().strip() if os.path.isfile(word) else word for word in (options.everyone, options.groups)
    )
    if not 0 <= options.rank < options.peers or not 2 <= options.experts <= options.peers:
        parser.error("--rank must be below --peers, and --experts from 2 to --peers")
    if min(options.steps, options.router_steps) < 1 or options.steps % CHECKPOINT_EVERY:
        parser.error(f"--steps and --router-steps must be positive, and --steps a multiple of {CHECKPOINT_EVERY}")
    if options.everyone == options.groups:
        parser.error("the two join strings are equal. Start two masters")
    if not (options.data / "train-images-idx3-ubyte.gz").exists():
        parser.error(f"Fashion-MNIST is not in {options.data}. Install Debian's dataset-fashion-mnist, or pass --data")
    options.out.mkdir(parents=True, exist_ok=True)
    with pccl.Communicator(options.everyone) as everyone, contextlib.suppress(KeyboardInterrupt):
        return run(options, everyone)
    sys.exit(130)


if __name__ == "__main__":
    main()
