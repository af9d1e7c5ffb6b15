"""Trains with DDP and FSDP2 over the "pccl" backend in two processes, and compares with one process. gpu_check.sh runs it.

The two then share a run of AutoDiLoCo with a plain third process.
Usage: torch_check.py cuda|cpu. The processes use different GPUs if there are two.
"""

import contextlib
import datetime
import sys
import tempfile
import time

import torch
import torch.distributed as dist
from programs import older_torch
from torch.distributed.algorithms.ddp_comm_hooks import default_hooks
from torch.distributed.device_mesh import DeviceMesh
from torch.distributed.fsdp import fully_shard

import pccl.torch


def trained(device, wrap, rows):
    torch.manual_seed(0)
    model = wrap(torch.nn.Sequential(torch.nn.Linear(64, 256), torch.nn.Tanh(), torch.nn.Linear(256, 8)).to(device))
    optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
    for batch in torch.randn(3, 32, 64):
        model(batch[rows].to(device)).square().mean().backward()
        optimizer.step()
        optimizer.zero_grad()
    return [p.full_tensor() if hasattr(p, "full_tensor") else p for p in model.parameters()]


def waits_on_another_stream(device, rank):
    """The tensor is not contiguous, so the backend copies the result back."""

    def new_stream():
        return torch.cuda.stream(torch.cuda.Stream()) if device.type == "cuda" else contextlib.nullcontext()

    with new_stream():
        values = torch.full((2048, 2048), rank + 1.0, device=device)[:, ::2]
        work = dist.all_reduce(values, async_op=True)
    with new_stream():
        work.wait()
        assert (values == 3).all()


def auto_diloco(device, master, wrap, copies):
    """All elements make equal steps, so a range that a copy has missed shows. `copies`: the library cannot use the memory."""
    model = torch.nn.Sequential(torch.nn.Linear(512, 513), torch.nn.Linear(513, 513).requires_grad_(False))
    for one in model.parameters():
        torch.nn.init.zeros_(one)
    if copies:
        model[0].weight.data = model[0].weight.data.t().contiguous().t()
    with pccl.torch.Participant(
        pccl.torch.AutoDiLoCo, wrap(model.to(device)), master=master, min_peers=2, total_steps=40
    ) as peer:
        while not peer.done:
            for one in model[0].parameters():
                one.detach().add_(1)
            time.sleep(0.02)
            peer.step()
    weight = model[0].weight.detach()
    weight = weight.full_tensor() if hasattr(weight, "full_tensor") else weight
    assert 20 < weight.min() <= weight.max() < 80
    return weight.cpu()


def compresses_on_another_stream(device, rank):
    """The hook's callback converts the sum back, and DDP must not read the bucket before that has ended."""
    if device.type != "cuda":
        return
    torch.manual_seed(0)
    with torch.cuda.stream(torch.cuda.Stream()):
        layers = torch.nn.Sequential(*(torch.nn.Linear(4096, 4096, bias=False) for _ in range(6)))
        model = torch.nn.parallel.DistributedDataParallel(layers.to(device))
        model.register_comm_hook(None, default_hooks.bf16_compress_hook)
        for step in range(20):
            model.zero_grad()
            model(torch.randn(64, 4096, device=device) * (1 + rank)).square().mean().backward()
            own = torch.stack([one.grad.sum() for one in model.parameters()])
            both = [torch.empty_like(own), torch.empty_like(own)]
            dist.all_gather(both, own)
            assert torch.equal(*both), f"the gradients differ in step {step}"


def makes_a_subgroup(device, rank, store):
    """With a bound device, PyTorch splits the default group, and needs the ranks outside of the new group for that."""
    bound = device if device.type == "cuda" else None
    dist.init_process_group("pccl", f"file://{store}", datetime.timedelta(seconds=60), world_size=2, rank=rank, device_id=bound)
    group = dist.new_group([0])
    if rank == 0:
        dist.all_reduce(values := torch.ones(4, device=device), group=group)
        assert (values == 1).all()
    dist.barrier()
    dist.destroy_process_group()


def check(rank, kind, store, master):
    older_torch.adapt()
    device = torch.device("cuda", rank % torch.cuda.device_count()) if kind == "cuda" else torch.device("cpu")
    if kind == "cuda":
        torch.cuda.set_device(device)
    if rank == 2:
        torch.save(auto_diloco(device, master, lambda model: model, True), f"{store}{rank}")
        return
    dist.init_process_group("pccl", f"file://{store}", datetime.timedelta(seconds=60), world_size=2, rank=rank)
    expected = trained(device, lambda model: model, slice(None))
    mesh = DeviceMesh.from_group(dist.group.WORLD, kind)
    for wrap in (torch.nn.parallel.DistributedDataParallel, lambda model: fully_shard(model, mesh=mesh)):
        torch.testing.assert_close(trained(device, wrap, slice(16 * rank, 16 * rank + 16)), expected, rtol=1e-4, atol=1e-5)
    waits_on_another_stream(device, rank)
    compresses_on_another_stream(device, rank)
    torch.save(auto_diloco(device, master, lambda model: fully_shard(model, mesh=mesh), False), f"{store}{rank}")
    dist.destroy_process_group()
    makes_a_subgroup(device, rank, f"{store}-bound")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder, pccl.MasterNode("127.0.0.1:0") as node:
        node.run()
        torch.multiprocessing.spawn(check, (sys.argv[1], f"{folder}/store", node.join_string), nprocs=3)
        assert torch.equal(torch.load(f"{folder}/store0"), torch.load(f"{folder}/store2"))
