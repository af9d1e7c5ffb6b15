"""Small tasks whose inner steps take microseconds. JAX compiles a whole round of one peer; a model is one flat vector."""

from __future__ import annotations

import dataclasses
import functools
import gzip
import math
import pathlib
import subprocess
from collections.abc import Callable
from typing import Any

import jax
import jax.numpy as jnp
import numpy as np

Array = Any
HELD_OUT, DRAWS = 4000, 1 << 22
SYMBOLS, LENGTH = 32, 16


@functools.cache
def pictures() -> Array:
    """A row for each image of Fashion-MNIST (Zalando Research, MIT licence): 12 x 12 pixels, then the label."""

    def read(kind: str, header: int) -> Array:
        path = pathlib.Path(f"/usr/share/datasets/fashion-mnist/train-{kind}-ubyte.gz")
        return np.frombuffer(gzip.decompress(path.read_bytes())[header:], np.uint8).astype(np.float32)

    whole = read("images-idx3", 16).reshape(-1, 28, 28)
    pixels = np.sum([whole[:, i:26:2, j:26:2] for i in (2, 3) for j in (2, 3)], 0) / 1020
    return jnp.asarray(np.c_[pixels.reshape(-1, 144), read("labels-idx1", 8)])


@functools.cache
def text() -> Array:
    """Shuffled pieces of the King James Bible (Debian's bible-kjv, public domain). Rare characters share a symbol."""
    raw = np.frombuffer(subprocess.run(["bible", "-f", "gen1:1-rev22:21"], capture_output=True, check=True).stdout.lower(), "u1")
    coded = np.minimum(np.argsort(np.argsort(-np.bincount(raw), kind="stable")), SYMBOLS - 1)[raw]
    rows = coded[: len(coded) // (LENGTH + 1) * (LENGTH + 1)].reshape(-1, LENGTH + 1)
    return jnp.asarray(np.random.default_rng(0).permutation(rows))


@functools.cache
def measurements() -> Array:
    """64 correlated features, then 16 noisy linear functions of them."""
    dice = np.random.default_rng(0)
    x = dice.standard_normal((200_000, 64)) / np.arange(1, 65) ** 0.75 @ np.linalg.qr(dice.standard_normal((64, 64)))[0]
    return jnp.asarray(np.c_[x, x @ dice.standard_normal((64, 16)) + 0.5 * dice.standard_normal((len(x), 16))])


@functools.cache
def ratings() -> Array:
    """One of 400 users, one of 200 items with a long tail, and a noisy rating of rank 4."""
    dice, chances = np.random.default_rng(0), 1 / np.arange(5, 205)
    users, items = dice.integers(400, size=200_000), dice.choice(200, 200_000, p=chances / chances.sum())
    exact = (dice.standard_normal((400, 4))[users] * dice.standard_normal((200, 4))[items]).sum(1) / 2
    return jnp.asarray(np.c_[users, items, exact + 0.3 * dice.standard_normal(len(exact))])


def cross_entropy(logits: Array, labels: Array) -> Array:
    return -(jax.nn.log_softmax(logits) * jax.nn.one_hot(labels.astype(int), logits.shape[-1])).sum(-1).mean()


def layers(p: list[Array], x: Array) -> Array:
    for i in range(0, len(p), 2):
        x = (jax.nn.relu(x) if i else x) @ p[i] + p[i + 1]
    return x


def convolutions(p: list[Array], rows: Array) -> Array:
    """Two strided convolutions with batch normalization."""
    x = rows[:, :-1].reshape(-1, 2, 2, 3, 2, 2, 3).transpose(0, 1, 4, 2, 5, 3, 6)
    for weight, scale, bias in (p[:3], p[3:6]):
        x = jax.nn.relu(jax.nn.standardize(x.reshape(-1, len(weight)) @ weight, 0) * (1 + scale) + bias)
    return cross_entropy(layers(p[6:], x.reshape(len(rows), -1)), rows[:, -1])


def transformer(p: list[Array], rows: Array) -> Array:
    x = (jax.nn.one_hot(rows[:, :-1], SYMBOLS) @ p[0] + p[1]).reshape(-1, 32)
    query, key, value = (jax.nn.standardize(x) @ p[2]).reshape(-1, LENGTH, 3, 2, 16).transpose(2, 0, 3, 1, 4)
    weights = jax.nn.softmax(query @ key.swapaxes(2, 3) / 4 - 1e4 * (1 - np.tri(LENGTH)))
    x += (weights @ value).swapaxes(1, 2).reshape(-1, 32) @ p[3]
    x += layers(p[4:8], jax.nn.standardize(x))
    return cross_entropy(layers(p[8:], jax.nn.standardize(x)), rows[:, 1:].ravel())


def letters(p: list[Array], rows: Array) -> Array:
    """A perceptron predicts a character from the embeddings of the four before it."""
    pieces = rows[:, :15].reshape(-1, 5)
    return cross_entropy(layers(p[1:], (jax.nn.one_hot(pieces[:, :4], SYMBOLS) @ p[0]).reshape(-1, 48)), pieces[:, 4])


def recurrent(p: list[Array], rows: Array) -> Array:
    """Reads a picture in four strips."""
    state = jnp.zeros((len(rows), 32))
    for strip in jnp.split(rows[:, :-1], 4, 1):
        state = jnp.tanh(layers(p[:2], jnp.hstack([strip, state])))
    return cross_entropy(layers(p[2:], state), rows[:, -1])


def inpainting(p: list[Array], rows: Array) -> Array:
    """A gated residual block guesses the lower half of a picture."""
    x = layers(p[:2], rows[:, :72])
    gate, value = jnp.split(jax.nn.standardize(x) @ p[2], 2, 1)
    return 10 * jnp.abs(layers(p[3:], x + jax.nn.silu(gate) * value) - rows[:, 72:-1]).mean()


def recommender(p: list[Array], rows: Array) -> Array:
    return jnp.square((p[0][rows[:, 0].astype(int)] * p[1][rows[:, 1].astype(int)]).sum(1) - rows[:, 2]).mean()


def experts(p: list[Array], rows: Array) -> Array:
    """A router sends each picture to one of eight linear experts."""
    x = jax.nn.relu(layers(p[:2], rows[:, :-1]))
    gates = jax.nn.softmax(x @ p[2])
    chosen = gates * jax.nn.one_hot(gates.argmax(1), 8)
    return cross_entropy((chosen[:, :, None] * (x @ p[3]).reshape(-1, 8, 10)).sum(1), rows[:, -1])


def dense(*widths: int) -> list[tuple[int, ...]]:
    return [shape for i in range(1, len(widths)) for shape in (widths[i - 1 : i + 1], widths[i : i + 1])]


@dataclasses.dataclass
class Task:
    rows: Callable[[], Array]
    shapes: list[tuple[int, ...]]
    loss: Callable[[list[Array], Array], Array]
    batches: tuple[int, int] = (8, 64)
    most_steps: int = 8000  # summed over the peers

    def tensors(self, flat: Array) -> list[Array]:
        parts = jnp.split(flat, np.cumsum([math.prod(shape) for shape in self.shapes[:-1]]))
        return [part.reshape(shape) for part, shape in zip(parts, self.shapes, strict=True)]

    def initial(self, seed: int) -> Array:
        dice = np.random.default_rng(seed)
        parts = [dice.uniform(-1, 1, math.prod(shape)) * (len(shape) - 1) / shape[0] ** 0.5 for shape in self.shapes]
        return np.concatenate(parts, dtype=np.float32)


TASKS = {
    "perceptron": Task(pictures, dense(144, 32, 10), lambda p, r: cross_entropy(layers(p, r[:, :-1]), r[:, -1])),
    "convolutions": Task(pictures, [(9, 8), (8,), (8,), (32, 16), (16,), (16,), *dense(64, 10)], convolutions, (8, 32), 5000),
    "autoencoder": Task(
        pictures, dense(144, 32, 144), lambda p, r: 10 * jnp.square(layers(p, r[:, :-1] - 0.3) - r[:, :-1]).mean()
    ),
    "regression": Task(measurements, dense(64, 16), lambda p, r: jnp.square(layers(p, r[:, :64]) - r[:, 64:]).mean()),
    "transformer": Task(
        text,
        [(SYMBOLS, 32), (LENGTH, 32), (32, 96), (32, 32), *dense(32, 64, 32), *dense(32, SYMBOLS)],
        transformer,
        (2, 8),
        4000,
    ),
    "letters": Task(text, [(SYMBOLS, 12), *dense(48, 64, SYMBOLS)], letters, (4, 32)),
    "recurrent": Task(pictures, [*dense(68, 32), *dense(32, 10)], recurrent, (8, 32)),
    "inpainting": Task(pictures, [*dense(72, 24), (24, 48), *dense(24, 72)], inpainting, (8, 32)),
    "recommender": Task(ratings, [(400, 8), (200, 8)], recommender, (32, 64)),
    "experts": Task(pictures, [*dense(144, 24), (24, 8), (24, 80)], experts, (8, 32)),
}


def adamw(w: Array, g: Array, mean: Array, square: Array, step: Array, decay: float) -> tuple[Array, Array, Array]:
    mean, square = decay * mean + (1 - decay) * g, 0.99 * square + 0.01 * g * g
    return mean / (1 - decay**step) / (jnp.sqrt(square / (1 - 0.99**step)) + 1e-8) + 0.01 * w, mean, square


def sparse_adam(w: Array, g: Array, mean: Array, square: Array, step: Array, decay: float) -> tuple[Array, ...]:
    """Changes only the elements that have a gradient."""
    dense = adamw(0 * w, g, mean, square, step, decay)
    return tuple(jnp.where(g != 0, new, old) for new, old in zip(dense, (0, mean, square), strict=True))


def sgd(_w: Array, g: Array, mean: Array, square: Array, _step: Array, decay: float) -> tuple[Array, Array, Array]:
    mean = decay * mean + (1 - decay) / (1 - 0.9) * g
    return mean, mean, square


def muon(w: Array, g: Array, mean: Array, square: Array, step: Array, decay: float) -> tuple[Array, Array, Array]:
    """Jordan et al. 2024, scaled to the size of AdamW's steps."""
    if w.ndim == 1:
        return adamw(w, g, mean, square, step, decay)
    mean = decay * mean + g
    is_tall = w.shape[0] > w.shape[1]
    x = (mean.T if is_tall else mean) / (jnp.linalg.norm(mean) + 1e-7)
    for _ in range(5):
        gram = x @ x.T
        x = 3.4445 * x + (2.0315 * gram @ gram - 4.775 * gram) @ x
    return 0.2 * max(w.shape) ** 0.5 * (x.T if is_tall else x) + 0.01 * w, mean, square


# Each with the decay of its momentum.
OPTIMIZERS: dict[str, tuple[Any, float]] = {
    "AdamW": (adamw, 0.9),
    "SGD": (sgd, 0.9),
    "Muon": (muon, 0.9),
    "SparseAdam": (sparse_adam, 0.9),
    "AdamW 0.99": (adamw, 0.99),
}


@functools.cache
def draws() -> Array:
    return jnp.asarray(np.random.default_rng(0).integers(0, 1 << 30, DRAWS))


@functools.cache
def inner_steps(name: str, optimizer: str, batch: int) -> Callable[..., tuple[Array, Array]]:
    """Returns a function from a model and the optimizer's state to those after some steps."""
    task, (rule, decay) = TASKS[name], OPTIMIZERS[optimizer]

    def train(rows: Array, drawn: Array, flat: Array, state: Array, rates: Array, numbers: Array, exponent: Array) -> Any:
        made, count, stream, batches = numbers

        def step(i: Array, carried: Any) -> Any:
            def add(j: Array, total: Any) -> Any:
                first = ((stream + j) * 260_003 + (made + i) * batch) % (DRAWS - batch)
                chosen = HELD_OUT + jax.lax.dynamic_slice(drawn, (first,), (batch,)) % (len(rows) - HELD_OUT)
                return jax.tree.map(jnp.add, total, jax.grad(task.loss)(carried[0], rows[chosen]))

            total = jax.lax.fori_loop(0, batches, add, jax.tree.map(jnp.zeros_like, carried[0]))
            clip = 1 / jnp.maximum(batches, jnp.sqrt(sum(jnp.vdot(g, g) for g in total)) / 5)
            new = [rule(w, g * clip, m, s, made + i + 1.0, decay**exponent) for g, w, m, s in zip(total, *carried, strict=True)]
            moves, means, squares = map(list, zip(*new, strict=True))
            return [[w - rates[i] * move for w, move in zip(carried[0], moves, strict=True)], means, squares]

        ended = jax.lax.fori_loop(0, count, step, [task.tensors(each) for each in (flat, *state)])
        flat, mean, square = (jnp.concatenate([tensor.ravel() for tensor in each]) for each in ended)
        return flat, (mean, square)

    return functools.partial(jax.jit(train), task.rows(), draws())


@functools.cache
def held_out_loss(name: str) -> Callable[[Array], Array]:
    task = TASKS[name]
    rows = task.rows()[: HELD_OUT // 4 if task.loss is transformer else HELD_OUT]
    return functools.partial(jax.jit(lambda rows, flat: task.loss(task.tensors(flat), rows)), rows)
