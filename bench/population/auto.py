"""A copy of the library's rule (docs/internals/auto-diloco.md). test_rare_updates.py compares the two."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from .runs import Run


def within_one(value: float) -> float:
    return min(1.0, max(0.0, value))


class Auto:
    def __init__(self, run: Run, peers: float) -> None:
        self.run, self.peers, self.trust, self.size = run, peers, 0.0, 0.0
        self.strength = min(1, peers - 1, ((peers - 1) / 3) ** 0.25)
        self.youth = min(680, 0.7 * run.steps) if run.knows_length else 680

    def factors(self, step: int, size: float, length: float, cosine: float) -> tuple[float, float]:
        """Returns u and c. `length` is the norm of the average."""
        run, every, youth, inner = self.run, self.run.sync_every, self.youth, self.run.inner_memory
        growth, self.size = min(1.1, size / self.size) if self.size else 1.0, size
        memory = max(280 * youth / 680 * min(1, step / youth) ** 3, min(9 * every, (step - youth) / 4))
        noise = within_one(((size / length) ** 2 - 1) / (self.peers - 1))
        cosine -= 1.1 * noise * max(0, 1 - every / (2.5 * inner)) * math.sqrt(inner / (inner + memory))
        self.trust = within_one(self.trust + min(0.25, every / (0.6 * youth), 0.02 * min(every, 50) * cosine))
        speed = within_one(self.trust * (1 + cosine)) * self.strength
        if run.knows_length:
            speed *= within_one(5 * (1 - step / run.steps))
        lasting = max(0.1, memory / (memory + every))
        stable = min(lasting, 0.9, 11 * (1 - lasting), 2.1 * every / (every + 3.5 * inner + 2.8 * run.overlap))
        return min(1, lasting * growth), speed * stable * min(1, growth)
