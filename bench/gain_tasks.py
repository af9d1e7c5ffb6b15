"""The training tasks of gain.py. A task has a model, random batches, a held-out loss, and the settings of one machine."""

from __future__ import annotations

import abc
import gzip
import pathlib
import shutil
import subprocess
import sysconfig
from pydoc_data.topics import topics
from typing import Any

import torch
from torch import Tensor, nn
from torch.nn import functional

FASHION = pathlib.Path("/usr/share/datasets/fashion-mnist")


class Task(abc.ABC):
    """The learning rate rises for `warm_up` steps to `rate`, and falls linearly to zero."""

    steps: int
    sync_every: int
    batch: int
    rate: float
    warm_up: int
    peers = 4
    sites = 1
    """`train` has that many equal parts with different data."""
    train: Tensor
    held_out: Tensor

    @abc.abstractmethod
    def model(self) -> nn.Module: ...

    @abc.abstractmethod
    def loss(self, model: nn.Module, rows: Tensor) -> Tensor: ...

    def optimizer(self, parameters: list[nn.Parameter], rate: float) -> torch.optim.Optimizer:
        return torch.optim.AdamW(parameters, rate, (0.9, 0.95), weight_decay=0.01, fused=True)

    def draw(self, count: int, dice: torch.Generator) -> Tensor:
        return self.train[torch.randint(len(self.train), (count,), generator=dice)]


class Block(nn.Module):
    def __init__(self, width: int) -> None:
        super().__init__()
        self.project = nn.Sequential(nn.LayerNorm(width), nn.Linear(width, 3 * width))
        self.combine = nn.Linear(width, width)
        self.feed = nn.Sequential(nn.LayerNorm(width), nn.Linear(width, 4 * width), nn.ReLU(), nn.Linear(4 * width, width))

    def forward(self, x: Tensor) -> Tensor:
        query, key, value = self.project(x).unflatten(2, (3, 4, -1)).permute(2, 0, 3, 1, 4)
        attended = functional.scaled_dot_product_attention(query, key, value, is_causal=True)
        x = x + self.combine(attended.transpose(1, 2).flatten(2))
        return torch.add(x, self.feed(x))


class Transformer(nn.Module):
    def __init__(self, symbols: int, width: int, length: int, blocks: int = 2) -> None:
        super().__init__()
        self.symbols = nn.Embedding(symbols, width)
        self.places = nn.Parameter(0.02 * torch.randn(length, width))
        nn.init.normal_(self.symbols.weight, std=0.02)
        self.layers = nn.Sequential(*(Block(width) for _ in range(blocks)), nn.LayerNorm(width), nn.Linear(width, symbols))

    def forward(self, text: Tensor) -> Any:
        return self.layers(self.symbols(text) + self.places)


class Gpt(Task):
    """Two blocks of width 64 predict the characters of the King James Bible (Debian's bible-kjv, public domain)."""

    steps, sync_every, batch, rate, warm_up = 1000, 25, 4, 2e-3, 40
    LENGTH, PIECE = 48, 8192

    def __init__(self) -> None:
        text = self.text()
        self.alphabet, coded = torch.unique(torch.frombuffer(bytearray(text), dtype=torch.uint8), return_inverse=True)
        pieces = coded.unfold(0, self.PIECE, self.PIECE)
        is_held = torch.arange(len(pieces)) % 20 == 0
        self.train = pieces[~is_held].flatten().unfold(0, self.LENGTH + 1, 1)[:-1]
        self.held_out = pieces[is_held].flatten().unfold(0, self.LENGTH + 1, 8 * (self.LENGTH + 1))

    def text(self) -> bytes:
        if not shutil.which("bible"):
            raise SystemExit("the task lacks its text. Install the Debian packages bible-kjv and bible-kjv-text")
        return subprocess.run(["bible", "-f", "gen1:1-rev22:21"], capture_output=True, check=True).stdout

    def model(self) -> nn.Module:
        return Transformer(len(self.alphabet), 64, self.LENGTH)

    def loss(self, model: nn.Module, rows: Tensor) -> Tensor:
        return functional.cross_entropy(model(rows[:, :-1]).flatten(0, 1), rows[:, 1:].flatten())


class LargerGpt(Gpt):
    """Four blocks of width 256 have 3.2 million parameters, and a batch has 2048 characters."""

    steps, batch, rate, warm_up = 200, 32, 1e-3, 20
    LENGTH = 64

    def model(self) -> nn.Module:
        return Transformer(len(self.alphabet), 256, self.LENGTH, 4)


class Texts(Gpt):
    """Four sites have the Bible, Debian's fortunes, the help texts of Python, and the source of its library."""

    sites = 4

    def text(self) -> bytes:
        def joined(folder: str, pattern: str) -> bytes:
            return b"".join(file.read_bytes() for file in sorted(pathlib.Path(folder).glob(pattern)))

        files = joined("/usr/share/games/fortunes", "*.u8"), joined(sysconfig.get_path("stdlib"), "[a-f]*.py")
        texts = super().text(), "".join(topics.values()).encode(), *files
        if not all(texts):
            raise SystemExit("the task lacks a text. Install the Debian package fortunes")
        return b"".join(b" ".join(one.split())[: 40 * self.PIECE] for one in texts)


class Finetune(Task):
    """LoRA adapts SmolLM2-135M-Instruct to the poems of Debian's fortunes."""

    steps, sync_every, batch, rate, warm_up, peers = 60, 4, 2, 1e-3, 1, 3
    MODEL = "HuggingFaceTB/SmolLM2-135M-Instruct"

    def __init__(self) -> None:
        import transformers

        text = pathlib.Path("/usr/share/games/fortunes/songs-poems").read_text(encoding="utf-8")
        tokenizer = transformers.AutoTokenizer.from_pretrained(self.MODEL)
        rows = torch.tensor(tokenizer(text, verbose=False)["input_ids"]).unfold(0, 64, 64)
        is_held = torch.arange(len(rows)) % 32 == 0
        self.train, self.held_out = rows[~is_held], rows[is_held]

    def model(self) -> nn.Module:
        import peft
        import transformers

        base = transformers.AutoModelForCausalLM.from_pretrained(self.MODEL, dtype=torch.float32)
        adapted: nn.Module = peft.get_peft_model(base, peft.LoraConfig(task_type="CAUSAL_LM", target_modules="all-linear"))
        return adapted

    def loss(self, model: nn.Module, rows: Tensor) -> Tensor:
        loss: Tensor = model(input_ids=rows, labels=rows).loss
        return loss


def fashion(part: str) -> Tensor:
    """A row for each image of Fashion-MNIST (Zalando Research, MIT licence): 14 x 14 pixels from 0 to 1, then the label."""

    def read(kind: str, header: int) -> Tensor:
        content = gzip.decompress((FASHION / f"{part}-{kind}-ubyte.gz").read_bytes())
        return torch.frombuffer(bytearray(content[header:]), dtype=torch.uint8).float()

    pixels = functional.avg_pool2d(read("images-idx3", 16).view(-1, 1, 28, 28) / 255, 2)
    return torch.cat([pixels.flatten(1), read("labels-idx1", 8)[:, None]], 1)


class Images(Task):
    """Two convolutions with batch normalization classify Fashion-MNIST. Each peer has its own running statistics."""

    steps, sync_every, batch, rate, warm_up = 600, 20, 16, 3e-3, 20

    def __init__(self) -> None:
        self.train, self.held_out = fashion("train"), fashion("t10k")

    def model(self) -> nn.Module:
        layers: list[nn.Module] = [nn.Unflatten(1, (1, 14, 14))]
        for inputs, outputs, stride in ((1, 16, 1), (16, 32, 2)):
            layers += [nn.Conv2d(inputs, outputs, 3, stride, 1, bias=False), nn.BatchNorm2d(outputs), nn.ReLU()]
        return nn.Sequential(*layers, nn.Flatten(), nn.Linear(32 * 7 * 7, 10))

    def loss(self, model: nn.Module, rows: Tensor) -> Tensor:
        return functional.cross_entropy(model(rows[:, :-1]), rows[:, -1].long())


class SgdImages(Images):
    """SGD with momentum trains three convolutions on the same images."""

    rate = 0.1

    def model(self) -> nn.Module:
        layers: list[nn.Module] = [nn.Unflatten(1, (1, 14, 14))]
        for inputs, outputs in ((1, 16), (16, 48), (48, 128)):
            layers += [nn.Conv2d(inputs, outputs, 3, 2, 1, bias=False), nn.BatchNorm2d(outputs), nn.ReLU()]
        return nn.Sequential(*layers, nn.Flatten(), nn.Linear(128 * 2 * 2, 10))

    def optimizer(self, parameters: list[nn.Parameter], rate: float) -> torch.optim.Optimizer:
        return torch.optim.SGD(parameters, rate, 0.9, weight_decay=5e-4, fused=True)


class RareClass(Images):
    """A perceptron finds the shirts in Fashion-MNIST, which are a tenth of its images."""

    SHIRT = 6

    def model(self) -> nn.Module:
        return nn.Sequential(nn.Linear(196, 256), nn.GELU(), nn.Linear(256, 256), nn.LayerNorm(256), nn.Linear(256, 2))

    def loss(self, model: nn.Module, rows: Tensor) -> Tensor:
        return functional.cross_entropy(model(rows[:, :-1]), (rows[:, -1] == self.SHIRT).long())


class Autoencoder(Task):
    """A perceptron reproduces the images of Fashion-MNIST from 16 numbers."""

    steps, sync_every, batch, rate, warm_up = 600, 15, 8, 3e-3, 20

    def __init__(self) -> None:
        self.train, self.held_out = fashion("train")[:, :-1], fashion("t10k")[:, :-1]

    def model(self) -> nn.Module:
        return nn.Sequential(nn.Linear(196, 96), nn.GELU(), nn.Linear(96, 16), nn.Linear(16, 96), nn.GELU(), nn.Linear(96, 196))

    def loss(self, model: nn.Module, rows: Tensor) -> Tensor:
        return 196 * functional.mse_loss(model(rows), rows)


class WideAutoencoder(Autoencoder):
    """It has as many parameters as the GPT, and steps that are cheap enough for 64 peers on two cores."""

    def model(self) -> nn.Module:
        return nn.Sequential(
            nn.Linear(196, 256), nn.GELU(), nn.Linear(256, 16), nn.Linear(16, 256), nn.GELU(), nn.Linear(256, 196)
        )


TASKS: dict[str, type[Task]] = {
    "gpt": Gpt,
    "larger-gpt": LargerGpt,
    "texts": Texts,
    "finetune": Finetune,
    "images": Images,
    "sgd-images": SgdImages,
    "rare-class": RareClass,
    "autoencoder": Autoencoder,
    "wide-autoencoder": WideAutoencoder,
}
