"""A small task that needs no download: predict the next byte of the help texts that come with Python."""

from pydoc_data.topics import topics

import torch
from torch import nn

CONTEXT = 12
_text = torch.tensor(list(" ".join(" ".join(topics.values()).split()).encode()))
_windows = _text.unfold(0, CONTEXT + 1, 1)
_held_out, _training = _windows[:10_000], _windows[10_000 + CONTEXT :: 2]


def make_model() -> nn.Module:
    return nn.Sequential(nn.Embedding(256, 16), nn.Flatten(), nn.Linear(16 * CONTEXT, 256), nn.GELU(), nn.Linear(256, 256))


def make_loader() -> torch.utils.data.DataLoader[tuple[torch.Tensor, ...]]:
    data = torch.utils.data.TensorDataset(_training[:, :-1], _training[:, -1])
    return torch.utils.data.DataLoader(data, batch_size=128, shuffle=True)


def evaluate(model: nn.Module) -> float:
    """The loss on text that the training does not see."""
    with torch.no_grad():
        return nn.functional.cross_entropy(model(_held_out[:, :-1]), _held_out[:, -1]).item()
