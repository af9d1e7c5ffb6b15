"""A trainer for the tests of the page: trainer.py MASTER NAME CASE. The case, such as `hung`, begins at step 700."""

import sys
import time

import torch

import pccl.torch

master, name, case = sys.argv[1:]
torch.set_num_threads(1)
model, communicator = torch.nn.Linear(16, 1), pccl.Communicator(master, name=name)
with pccl.torch.Participant(None, model, communicator=communicator, total_steps=20_000, sync_every=10) as peer:
    while not peer.done:
        present = case if peer.steps >= 700 else "sound"
        time.sleep(1000 if present == "hung" else 0.14 if (present, name) == ("slow", "seoul") else 0.05)
        x = torch.randn(256, 16)
        loss = (model(x) - x.sum(1, keepdim=True) + torch.randn(256, 1)).square().mean()
        model.weight.data -= (1e9 if present == "diverged" else 3e-4) * torch.autograd.grad(loss, model.weight)[0]
        peer.step(loss)
        if peer.steps % 300 == 0 or peer.status.save_requested:
            peer.state_dict()
