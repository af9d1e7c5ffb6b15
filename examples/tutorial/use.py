"""Loads a trained model, without PCCL: use.py FILE"""

import sys

import torch
from safetensors.torch import load_file
from task import evaluate, make_model

model, file = make_model(), sys.argv[1]
model.load_state_dict(load_file(file) if file.endswith(".safetensors") else torch.load(file))
print(f"held-out loss {evaluate(model):.6f}")
