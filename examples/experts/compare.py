"""Compares the gathered experts with one model, and draws samples of both."""

from __future__ import annotations

import pathlib
from collections.abc import Callable

import torch
from experts import BATCH, COMPONENTS, ROUTER_WIDTH, Net, descend, encode, flow_loss, images
from PIL import Image
from torch import Tensor, nn

Velocity = Callable[[Tensor, Tensor], Tensor]
EULER_STEPS, HELD_OUT_PASSES, COLUMNS, ROWS = 25, 4, 16, 4


class Ensemble:
    def __init__(self, file: pathlib.Path) -> None:
        saved = torch.load(file)
        self.space: dict[str, Tensor] = saved["space"]
        self.experts, self.router = [Net() for _ in saved["experts"]], Net(len(saved["experts"]), ROUTER_WIDTH)
        self.router.load_state_dict(saved["router"])
        for expert, vector in zip(self.experts, saved["experts"], strict=True):
            nn.utils.vector_to_parameters(vector, expert.parameters())

    def mixed(self, weights: Tensor, x_t: Tensor, t: Tensor) -> Tensor:
        return (torch.stack([expert(x_t, t) for expert in self.experts], 2) * weights[:, None]).sum(2)

    def weighted(self, x_t: Tensor, t: Tensor) -> Tensor:
        return self.mixed(self.router(x_t, t).softmax(1), x_t, t)

    def likeliest(self, x_t: Tensor, t: Tensor) -> Tensor:
        return self.mixed(nn.functional.one_hot(self.router(x_t, t).argmax(1), len(self.experts)), x_t, t)


def train_single(x: Tensor, steps: int) -> Net:
    torch.manual_seed(0)
    model = Net()
    optimizer = torch.optim.Adam(model.parameters(), fused=True)
    for step in range(steps):
        descend(optimizer, flow_loss(model, x[torch.randint(len(x), (BATCH,))]), step, steps)
    return model


def sample(velocity: Velocity, count: int) -> Tensor:
    """Follows the flow from noise at t = 1 to data at t = 0."""
    x = torch.randn(count, COMPONENTS)
    for step in range(EULER_STEPS, 0, -1):
        x = x - velocity(x, torch.full((count, 1), step / EULER_STEPS)) / EULER_STEPS
    return x


def frechet_distance(a: Tensor, b: Tensor) -> float:
    """The squared 2-Wasserstein distance between Gaussians with the means and covariances of two sets of rows."""
    of_a, of_b = a.double().T.cov(), b.double().T.cov()
    shared = torch.linalg.eigvals(of_a @ of_b).real.clamp(min=0).sqrt().sum()
    return float((a.mean(0) - b.mean(0)).square().sum() + of_a.trace() + of_b.trace() - 2 * shared)


def draw(space: dict[str, Tensor], blocks: list[Tensor], file: pathlib.Path) -> None:
    """A block of rows for each set of samples, with a white line between them."""
    parts = []
    for x in blocks:
        pixels = (x[: ROWS * COLUMNS] * space["scale"] @ space["axes"].T + space["mean"]).clamp(0, 1)
        parts += [pixels.view(ROWS, COLUMNS, 28, 28).transpose(1, 2).reshape(ROWS * 28, -1), torch.ones(4, COLUMNS * 28)]
    picture = Image.fromarray((255 * torch.cat(parts[:-1])).byte().numpy())
    picture.resize((2 * picture.width, 2 * picture.height)).save(file)


def compare(ensemble: Ensemble, data: pathlib.Path, steps: int, samples: int, picture: pathlib.Path) -> None:
    """Prints a table. All models get the same noise."""
    train, held_out = (encode(ensemble.space, images(data, part))[0] for part in ("train", "t10k"))
    models: dict[str, Velocity] = {
        "weighted experts": ensemble.weighted,
        "likeliest expert": ensemble.likeliest,
        "single model": train_single(train, steps),
    }
    drawn = {}
    print(f"\n{'':18}{'held-out loss':>14}{'Fréchet distance':>18}")
    with torch.no_grad():
        for name, velocity in models.items():
            torch.manual_seed(1)
            loss = sum(flow_loss(velocity, held_out[:samples]).item() for _ in range(HELD_OUT_PASSES)) / HELD_OUT_PASSES
            drawn[name] = sample(velocity, samples)
            print(f"{name:18}{loss:14.4f}{frechet_distance(drawn[name], held_out):18.3f}")
    print(f"{'training images':18}{'':14}{frechet_distance(train[:samples], held_out):18.3f}")
    draw(ensemble.space, [drawn["weighted experts"], drawn["single model"], held_out], picture)
    print(f"{picture} shows the weighted experts, the single model, and real images in {COMPONENTS} components.")
