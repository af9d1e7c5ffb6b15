"""Provides a task that small networks learn in a few hundred steps: a fixed random function of 64 inputs."""

import torch
from torch import nn

INPUTS = 64
OUTPUTS = 8


def samples(count: int, seed: int) -> torch.utils.data.TensorDataset:
    teacher = torch.randn(INPUTS, OUTPUTS, generator=torch.Generator().manual_seed(1000)) / INPUTS**0.5
    inputs = torch.randn(count, INPUTS, generator=torch.Generator().manual_seed(seed))
    return torch.utils.data.TensorDataset(inputs, torch.tanh(inputs @ teacher))


def held_out() -> tuple[torch.Tensor, ...]:
    return samples(2048, seed=1).tensors


def width_for(device: str) -> int:
    """On a GPU, the networks have over 4 MiB, from which DiLoCo streams its parameters in pieces."""
    return 1024 if device == "cuda" else 128


def perceptron(width: int, bias: bool = True) -> nn.Module:
    return nn.Sequential(
        nn.Linear(INPUTS, width, bias=bias),
        nn.GELU(),
        nn.Linear(width, width, bias=bias),
        nn.GELU(),
        nn.Linear(width, OUTPUTS, bias=bias),
    )


def convolutions(width: int) -> nn.Module:
    """Returns a network with buffers, and with weights that are not contiguous."""
    channels = width // 8
    network = nn.Sequential(
        nn.Unflatten(1, (4, 4, 4)),
        nn.Conv2d(4, channels, 3, padding=1),
        nn.BatchNorm2d(channels),
        nn.ReLU(),
        nn.Conv2d(channels, 2 * channels, 3, padding=1),
        nn.ReLU(),
        nn.Flatten(),
        nn.Linear(2 * channels * 16, OUTPUTS),
    )
    return network.to(memory_format=torch.channels_last)
