"""One peer of a run with DiLoCo: train.py [MASTER or -] [OUTER STEPS]"""

import sys

import torch
import pccl.torch

master = sys.argv[1] if sys.argv[1:] and sys.argv[1] != "-" else None  # None: PCCL_MASTER, or the master on this machine
outer_steps = int(sys.argv[2]) if len(sys.argv) > 2 else float("inf")  # until it is stopped
model = torch.nn.Linear(16, 1)
optimizer = torch.optim.AdamW(model.parameters(), lr=1e-2)

with pccl.torch.DiLoCo(model, communicator=pccl.Communicator(master), sync_every=20, min_peers=2) as diloco:
    while diloco.status.outer_steps < outer_steps and not diloco.status.left:
        x = torch.randn(32, 16)
        loss = (model(x) - x.sum(1, keepdim=True)).square().mean()
        optimizer.zero_grad()
        loss.backward()
        optimizer.step()
        status = diloco.step()  # call it after every step of the inner optimizer
        if status.outer_step:
            print(f"outer step {status.outer_steps}: {status.world_size} peers, loss {loss.item():.4f}, digest {status.digest:x}", flush=True)
