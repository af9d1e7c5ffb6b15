"""Trains with DDP and FSDP2 over the "pccl" backend in two processes, and compares with one process. gpu_check.sh runs it.

Usage: torch_check.py cuda|cpu. The processes use different GPUs if there are two.
"""

import contextlib
import datetime
import sys
import tempfile

import torch
import torch.distributed as dist
from torch.distributed.device_mesh import DeviceMesh
from torch.distributed.fsdp import fully_shard

import pccl.torch  # noqa: F401 (registers the backend)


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


def check(rank, kind, store):
    device = torch.device("cuda", rank % torch.cuda.device_count()) if kind == "cuda" else torch.device("cpu")
    if kind == "cuda":
        torch.cuda.set_device(device)
    dist.init_process_group("pccl", f"file://{store}", datetime.timedelta(seconds=60), world_size=2, rank=rank)
    expected = trained(device, lambda model: model, slice(None))
    mesh = DeviceMesh.from_group(dist.group.WORLD, kind)
    for wrap in (torch.nn.parallel.DistributedDataParallel, lambda model: fully_shard(model, mesh=mesh)):
        torch.testing.assert_close(trained(device, wrap, slice(16 * rank, 16 * rank + 16)), expected, rtol=1e-4, atol=1e-5)
    waits_on_another_stream(device, rank)
    dist.destroy_process_group()


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder:
        torch.multiprocessing.spawn(check, (sys.argv[1], f"{folder}/store"), nprocs=2)
