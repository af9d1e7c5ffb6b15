"""Trains as one peer of a run: train.py EPOCHS DIRECTORY"""

import sys

import torch
from task import evaluate, make_loader, make_model

import pccl.torch

epochs, directory = int(sys.argv[1]), sys.argv[2]
model, loader = make_model(), make_loader()
criterion = torch.nn.CrossEntropyLoss()
optimizer = torch.optim.AdamW(model.parameters(), lr=3e-3)
scheduler = torch.optim.lr_scheduler.LinearLR(optimizer, 1.0, 0.0, total_iters=epochs * len(loader))
peer = pccl.torch.Participant(  # 1
    pccl.torch.AutoDiLoCo,
    model,
    optimizer=optimizer,
    scheduler=scheduler,
    loader=loader,
    epochs=epochs,
    checkpoint_dir=directory,  # 2
)

with peer:  # 3
    print(f"joined at step {peer.steps}", flush=True)
    for epoch in peer.epochs():  # 4
        for inputs, targets in peer.batches():  # 5
            loss = criterion(model(inputs), targets)
            optimizer.zero_grad()
            loss.backward()
            optimizer.step()
            scheduler.step()
            peer.step(loss)  # 6
        print(f"epoch {epoch}: held-out loss {evaluate(model):.6f}, peers {peer.status.world_size}", flush=True)

print(f"finished: held-out loss {evaluate(model):.6f}")  # 7
