"""A copy of the library's rule for `scale_lr` (docs/internals/auto-diloco.md), for whole rounds and a fleet that stays."""

from __future__ import annotations

import dataclasses
import math

from .auto import within_one

FRAGMENTS = 4


@dataclasses.dataclass
class Sync:
    """The measures of one fragment's average."""

    fragment: int
    step: int
    peers: float
    size: float
    noise: float
    cosine: float
    reach: float


@dataclasses.dataclass
class Unscaled:
    """AutoDiLoCo in shared epochs. Times are steps of the fastest peer."""

    power: float
    steps: int
    round: int
    overlap: int
    inner_memory: float
    factor: float = 1.0
    trust: float = 0.0
    size: float = 0.0
    growth: float = 1.0

    def memory_at(self, step: int, youth: float) -> float:
        return max(280 * youth / 680 * min(1, step / youth) ** 3, min(9 * self.round, (step - youth) / 4))

    def evidence(self, sync: Sync, memory: float) -> float:
        inner = self.inner_memory
        return sync.cosine - 1.1 * sync.noise * within_one(1 - self.round / (2.5 * inner)) * math.sqrt(inner / (inner + memory))

    def outer_step(self, sync: Sync, memory: float, evidence: float, change: float, limits: tuple[float, float]) -> list[float]:
        """Returns u and c."""
        (most_speed, boldness), others = limits, sync.peers - 1
        if sync.fragment == 0:
            size = min(max(self.size, sync.size / 1.25), sync.size * 1.25) if self.size else sync.size
            self.growth, self.size = min(1.1, size / (self.size or size)), size
        lasting = max(0.1, memory / (memory + self.round))
        speed = within_one(within_one(self.trust + change) * (1 + evidence)) * min(1, others, (others / 3) ** 0.25)
        speed *= within_one(5 * (1 - sync.step / self.steps)) * min(1, self.growth)
        self.trust = within_one(self.trust + change / FRAGMENTS)
        stable = boldness * self.round / (self.round + 3.5 * self.inner_memory + 2.8 * self.overlap)
        return [min(1, lasting * self.growth), speed * min(lasting, 0.9, most_speed * (1 - lasting), stable)]

    def factors(self, sync: Sync) -> list[float]:
        youth, step = min(680, 0.7 * self.steps), sync.step
        memory = self.memory_at(step, youth)
        evidence = self.evidence(sync, memory) + 0.1 * (1 - self.trust) * within_one((step - 1000) / 500)
        change = min(0.25, self.round / (0.6 * youth), 0.02 * min(self.round, 50) * evidence)
        return self.outer_step(sync, memory, evidence, change, (11, 2.1))


@dataclasses.dataclass
class Scaled(Unscaled):
    allowed: float = 1.0
    sizes: dict[int, float] = dataclasses.field(default_factory=dict)

    def factors(self, sync: Sync) -> list[float]:
        step, others = sync.step, sync.peers - 1
        memory = min(max(step / 8, self.memory_at(step, 680)), max(280, 9 * self.round))
        memory = max(memory, min(step / 3, min(self.factor - 1, 3) * self.round))
        evidence, credit = self.evidence(sync, memory), 0.25 * min(1, (self.power / self.factor - 1) / 3) * (1 - self.trust)
        credit -= 6 * sync.reach / self.factor**2
        change = min(0.05 * min(others, 3) * self.factor, 0.5 * (evidence + credit)) if sync.cosine else 0
        self.follow(sync, evidence if sync.cosine else within_one(1 - 6 * sync.noise))
        limits = min(11, max(2 * others, step / 80)), 3 if self.inner_memory <= 7 else 1.5
        return self.outer_step(sync, memory, evidence, change, limits)

    def follow(self, sync: Sync, evidence: float) -> None:
        done = sync.step / self.steps
        bar = min(0.5, 0.1 * math.sqrt(self.round)) * max(0.3, 1.6 - 2.2 * done) * min(1, 0.3 + 5 * sync.noise) + 4 * sync.reach
        pace = min(0.5, max(1 / 64, 1.25 * math.sqrt(self.power) * self.round / self.steps))
        has_jumped = sync.size > (2 + 8 * pace) * self.sizes.get(sync.fragment, math.inf) and sync.step > 3 * self.round
        self.sizes[sync.fragment] = sync.size
        change = -0.5 if has_jumped else max(-0.5, min(pace, (0.15 + 2 * pace) * (evidence - bar)))
        self.allowed = max(1, min(self.power, self.allowed * (1 + change)))
        self.factor = min(self.allowed, 1 + (self.power - 1) * within_one(5 * (1 - done)))
