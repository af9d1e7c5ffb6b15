"""Trains on one machine, without PCCL: alone.py EPOCHS"""

import sys

import torch
from task import evaluate, make_loader, make_model

epochs = int(sys.argv[1])
model, loader = make_model(), make_loader()
criterion = torch.nn.CrossEntropyLoss()
optimizer = torch.optim.AdamW(model.parameters(), lr=3e-3)
scheduler = torch.optim.lr_scheduler.LinearLR(optimizer, 1.0, 0.0, total_iters=epochs * len(loader))

for epoch in range(epochs):
    for inputs, targets in loader:
        loss = criterion(model(inputs), targets)
        optimizer.zero_grad()
        loss.backward()
        optimizer.step()
        scheduler.step()
    print(f"epoch {epoch}: held-out loss {evaluate(model):.6f}", flush=True)

torch.save(model.state_dict(), "model.pt")
