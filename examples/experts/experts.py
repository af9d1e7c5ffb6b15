"""One peer of a decentralized diffusion model (McAllister et al. 2025). README.md in this folder explains it."""

from __future__ import annotations

import argparse
import contextlib
import gzip
import json
import pathlib
import sys
import time
from collections.abc import Callable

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


def combine(comm: pccl.Communicator, tensor: Tensor, op: pccl.ReduceOp = pccl.ReduceOp.SUM) -> Tensor:
    """An all-reduce in place, which the survivors repeat."""
    while True:
        try:
            report(phase="all-reduces", sent=comm.all_reduce(tensor, tensor, op=op).tx_bytes)
            return tensor
        except pccl.PCCLError as error:
            if error.result is pccl.Result.TOO_FEW_PEERS:
                return tensor
            if error.result is not pccl.Result.RANK_CONNECTION_LOST:
                raise


def meet(comm: pccl.Communicator, peers: int) -> None:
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
        report(phase="all-reduces", sent=comm.broadcast(tensor, comm.members()[0]).tx_bytes)
    x = encode(space, pixels)[0]
    for _ in range(25):
        nearest = functional.one_hot(torch.cdist(x, space["centres"]).argmin(1), clusters).float()
        sums = combine(comm, nearest.T @ functional.pad(x, (0, 1), value=1.0))
        space["centres"] = sums[:, :-1] / sums[:, -1:].clamp(min=1)
    return space


def train_expert(options: argparse.Namespace, x: Tensor, space: dict[str, Tensor], checkpoint: pathlib.Path) -> Net:
    expert, resumes = Net(), checkpoint.exists()
    optimizer, step = torch.optim.Adam(expert.parameters(), fused=True), 0
    if resumes:
        saved = torch.load(checkpoint)
        expert.load_state_dict(saved["expert"])
        optimizer.load_state_dict(saved["optimizer"])
        step = saved["step"]
    torch.manual_seed(options.rank + options.peers * step)
    with pccl.Communicator(options.groups, peer_group=options.rank % options.experts) as group:
        if not resumes:
            meet(group, options.peers)
        # All groups of a run admit a newcomer together. So an expert that has a single peer continues without the run.
        is_single = len(range(options.rank % options.experts, options.peers, options.experts)) == 1
        trainer: pccl.torch.Trainer = (
            pccl.torch.Local(expert)
            if resumes and is_single
            else pccl.torch.DiLoCo(expert, communicator=group, sync_every=ROUND, outer_optimizer="auto")
        )
        trainer.start_at(step)
        with trainer:
            sent = 0
            while (step := trainer.status.inner_steps) < options.steps:
                loss = flow_loss(expert, x[torch.randint(len(x), (BATCH,))])
                descend(optimizer, loss, step, options.steps)
                status = trainer.step()
                if (step + 1) % CHECKPOINT_EVERY == 0:
                    saved = {"expert": expert.state_dict(), "optimizer": optimizer.state_dict(), "step": step + 1, "space": space}
                    torch.save(saved, checkpoint.with_suffix(".new"))
                    checkpoint.with_suffix(".new").replace(checkpoint)
                report(phase="experts", step=step + 1, loss=loss.item(), sent=status.tx_bytes - sent, at=time.monotonic())
                sent = status.tx_bytes
    return expert


def train_router(options: argparse.Namespace, comm: pccl.Communicator, x: Tensor, clusters: Tensor) -> Net:
    router = Net(options.experts, ROUTER_WIDTH)
    optimizer = torch.optim.Adam(router.parameters(), fused=True)
    with pccl.torch.DiLoCo(router, communicator=comm, sync_every=ROUND, outer_optimizer="auto") as trainer:
        for step in range(options.router_steps):
            rows = torch.randint(len(x), (BATCH,))
            x_t, t, _ = noised(x[rows])
            descend(optimizer, functional.cross_entropy(router(x_t, t), clusters[rows]), step, options.router_steps)
            trainer.step()
    report(phase="router", sent=trainer.status.tx_bytes)
    return router


def holders(options: argparse.Namespace, comm: pccl.Communicator) -> list[int]:
    """For each expert, the place in `comm.members()` of a peer that has it; -1 if none has."""
    places = torch.full((options.experts,), -1)
    places[options.rank % options.experts] = comm.members().index(comm.peer_id())
    return combine(comm, places, pccl.ReduceOp.MAX).tolist()


def run(options: argparse.Namespace, everyone: pccl.Communicator) -> None:
    pixels, checkpoint = images(options.data, "train"), options.out / f"checkpoint-{options.rank}.pt"
    if resumes := checkpoint.exists():
        space = torch.load(checkpoint)["space"]
    else:
        meet(everyone, options.peers)
        space = cluster(everyone, pixels[options.rank :: options.peers], options.experts)
    x, clusters = encode(space, pixels)
    expert = train_expert(options, x[clusters == options.rank % options.experts], space, checkpoint)

    if resumes:
        everyone.connect()
    while min(holders(options, everyone)) < 0 or everyone.are_peers_pending():
        time.sleep(0.5)
        everyone.update_topology()
    router = train_router(options, everyone, x, clusters)

    own, experts = nn.utils.parameters_to_vector(expert.parameters()).detach(), []
    if min(places := holders(options, everyone)) < 0:
        sys.exit(f"expert {places.index(-1)} was lost while the router trained. Start all peers again; they have checkpoints")
    for place in places:
        experts.append(own.clone())
        report(phase="gathering", sent=everyone.broadcast(experts[-1], everyone.members()[place]).tx_bytes)
    torch.save({"experts": experts, "router": router.state_dict(), "space": space}, options.out / f"model-{options.rank}.pt")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("everyone", help="join string of the master for the work of all peers")
    parser.add_argument("groups", help="join string of the master for the experts' groups")
    parser.add_argument("--rank", type=int, required=True, help="from 0; this peer trains expert RANK mod EXPERTS")
    parser.add_argument("--peers", type=int, default=5, help="of all experts together")
    parser.add_argument("--experts", type=int, default=4, help="and clusters")
    parser.add_argument("--steps", type=int, default=3000, help="of an expert")
    parser.add_argument("--router-steps", type=int, default=1200, help="at each peer")
    parser.add_argument("--data", type=pathlib.Path, default=FASHION, help="folder of Fashion-MNIST")
    parser.add_argument("--out", type=pathlib.Path, default=pathlib.Path(), help="folder for the checkpoint and the model")
    options = parser.parse_args()
    if not 0 <= options.rank < options.peers or not 2 <= options.experts <= options.peers:
        parser.error("--rank must be below --peers, and --experts from 2 to --peers")
    if options.steps < 1 or options.router_steps < 1:
        parser.error("--steps and --router-steps must be at least 1")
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
