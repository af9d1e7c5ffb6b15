"""The drawn runs, their peers, and the losses of one machine and of data-parallel training."""

from __future__ import annotations

import dataclasses
import functools
import math
import random
from typing import Any

import numpy as np

from .models import OPTIMIZERS, TASKS, Array, held_out_loss, inner_steps

USUAL_RUNS, SEARCHED_RUNS, LONGEST_ROUND = 162, 108, 200
# The further runs take four kinds in turn: rare rows, experts, a long inner momentum, and a batch of 16 times the size.
RUNS, SEARCHED_KINDS = USUAL_RUNS + 40, range(USUAL_RUNS, USUAL_RUNS + 24)
# The tasks that the runs below each number take in turn.
SERIES = {
    72: [*TASKS][:6],
    SEARCHED_RUNS: [*TASKS][:6] + 3 * ["recurrent"],
    USUAL_RUNS: [*TASKS][:8] + ["inpainting"],
    RUNS: ["perceptron", "regression", "recurrent"],
}


@dataclasses.dataclass(frozen=True)
class Run:
    number: int
    task: str
    optimizer: str
    schedule: str
    batch: int
    speeds: tuple[float, ...]  # by peer: the share of a round's steps that it makes, which is also its weight
    rounds: int
    sync_every: int
    overlap: int
    knows_length: bool

    @property
    def steps(self) -> int:
        return self.rounds * self.sync_every

    @property
    def is_kept_out(self) -> bool:
        """These runs had no part in the choice of the rule."""
        return self.number >= SEARCHED_RUNS and self.number not in SEARCHED_KINDS

    @property
    def inner_memory(self) -> int:
        """As pccl.torch finds it."""
        return {"SparseAdam": 10**9, "AdamW 0.99": 100}.get(self.optimizer, 10)

    def __str__(self) -> str:
        peers = f"{len(self.speeds)} {'unequal ' * (min(self.speeds) < 1)}peers"
        rest = f", overlap {self.overlap}" * (self.overlap > 0) + ", known length" * self.knows_length
        inner = f"{self.task}, {self.optimizer}, {self.schedule} rate, batch {self.batch}"
        return f"{inner}, {peers}, {self.rounds} × {self.sync_every} steps{rest}"


def draw(number: int) -> Run:
    dice = random.Random(number)
    names = next(names for end, names in SERIES.items() if number < end)
    name = names[number % len(names)]
    optimizer, peers = dice.choices([*OPTIMIZERS][:3], (2, 1, 1))[0], dice.choice((2, 2, 3, 4, 4, 6, 8, 16))
    rounds = every = 0
    while not (60 if number < USUAL_RUNS else 400) <= rounds * every <= TASKS[name].most_steps / peers:
        rounds, every = round(3 * 100 ** dice.random()), round(2 * 100 ** dice.random())
    schedule = dice.choices(("falling", "constant", "restarting"), (2, 1, 1))[0]
    kind = dice.choices(("equal", "unequal", "overlapped"), (3, 1, 1))[0]
    speeds = (1.0, *(dice.uniform(0.3, 1) if kind == "unequal" else 1.0 for _ in range(peers - 1)))
    overlap = dice.randrange(1, every) if kind == "overlapped" else 0
    run = Run(
        number, name, optimizer, schedule, dice.choice(TASKS[name].batches), speeds, rounds, every, overlap, dice.random() < 0.5
    )
    kinds: list[dict[str, Any]] = [
        {"task": "recommender", "optimizer": "SparseAdam" if number % 12 else "AdamW", "batch": 64},
        {"task": "experts"},
        {"optimizer": "AdamW 0.99"},
        {"batch": 16 * run.batch},
    ]
    return run if number < USUAL_RUNS else dataclasses.replace(run, **kinds[number % 4])


class Peer:
    """An inner optimizer and its data. With several `batches` it is data-parallel training."""

    def __init__(self, run: Run, rate: float, seed: int, rank: int, batches: int = 1) -> None:
        self.speed = run.speeds[rank]
        self._train, self._data = inner_steps(run.task, run.optimizer, run.batch), (16 * seed + rank, batches)
        self._state, self._made = (0 * TASKS[run.task].initial(0),) * 2, 0
        done = np.arange(run.steps) / run.steps
        shapes: dict[str, Array] = {"falling": 1 - done, "constant": 1, "restarting": 0.5 + np.cos(np.pi * (3 * done % 1)) / 2}
        self._rates = rate * shapes[run.schedule] * np.minimum(1, 25 * (done + 1 / run.steps))

    def rate_jumps(self, first: int, end: int) -> bool:
        rates = self._rates[max(0, first - 1) : end]
        return bool((rates[1:] > 2 * rates[:-1]).any())

    def fall_at(self, step: int) -> float:
        """The highest rate so far over the present one, in halves."""
        return math.floor(float(2 * self._rates[: step + 1].max() / max(self._rates[: step + 1][-1], 1e-30))) / 2

    def train(self, model: Array, first: int, count: int, own: int = 0, factor: float = 1, exponent: float = 1) -> Array:
        """Returns the model after this peer's share of `count` steps of the run, which `own` can give."""
        own = own or math.ceil(self.speed * count)
        rates = np.zeros(LONGEST_ROUND, np.float32)
        rates[:own] = factor * self._rates[first + np.arange(own) * count // own]
        numbers = np.array([self._made, own, *self._data], np.int32)
        model, self._state = self._train(model, self._state, rates, numbers, np.float32(exponent))
        self._made += own
        return np.asarray(model)


def loss_of(run: Run, model: Array) -> float:
    return float(np.nan_to_num(held_out_loss(run.task)(model), nan=np.inf))


def alone(run: Run, rate: float, seed: int, batches: int = 1) -> float:
    peer, model = Peer(run, rate, seed, 0, batches), TASKS[run.task].initial(seed)
    for first in range(0, run.steps, LONGEST_ROUND):
        model = peer.train(model, first, min(LONGEST_ROUND, run.steps - first))
    return loss_of(run, model)


def data_parallel(run: Run, rate: float, seed: int) -> float:
    return alone(run, rate, seed, max(2, round(sum(run.speeds))))


def best_rate(run: Run) -> float:
    """The power of two with which one machine learns best, on a seed of its own."""
    loss = functools.cache(lambda power: alone(run, 2.0**power, 99))
    power = -5 if run.optimizer == "SGD" else -7
    while (best := min((power, power - 1, power + 1), key=loss)) != power:
        power = best
    return 2.0**power
