"""Peers in threads whose inner steps depend only on their parameters, their number and the step, so that runs can be compared."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pccl.torch as methods
import torch
from pccl import Communicator, DataType, QuantizationAlgorithm, QuantizationOptions
from world import all_at_once, until

Case = tuple[Any, dict[str, Any]]

ROUNDED = {"quantization": QuantizationOptions(DataType.UINT8, QuantizationAlgorithm.MIN_MAX), "error_feedback": True}
STREAMING = {"fragments": 3, "overlap_steps": 3}
AVERAGING: dict[str, Case] = {
    "DiLoCo": (methods.DiLoCo, {}),
    "weighted": (methods.DiLoCo, {"weighted": True}),
    "sharded": (methods.DiLoCo, {"sharded": True}),
    "Async": (methods.AsyncDiLoCo, {}),
    "Async-pending": (methods.AsyncDiLoCo, {"newcomers": "share_pending"}),
    "Async-resync": (methods.AsyncDiLoCo, {"newcomers": "resync"}),
    "Async-rounded": (methods.AsyncDiLoCo, ROUNDED),
    "Eager": (methods.EagerDiLoCo, {}),
    "CO2": (methods.CO2, {}),
    "CO2-sharded": (methods.CO2, {"sharded": True}),
    "Streaming": (methods.StreamingDiLoCo, STREAMING),
    "Sparse": (methods.SparseLoCo, {}),
}
GOSSIPING: dict[str, Case] = {
    "Gossip": (methods.Gossip, {"merge": "synchronous"}),
    "Gossip-auto": (methods.Gossip, {"merge": "synchronous", "outer_optimizer": "auto"}),
    "PushSum": (methods.PushSum, {"merge": "synchronous"}),
}

torch.sin(torch.ones(1000))  # two threads that make the first call at once can get different last bits


class Peer:
    """A model and its trainer, with rounds of 6 steps."""

    def __init__(self, master: str, case: Case, number: int = 0, **settings: Any) -> None:
        self.number = number
        self.model = torch.nn.ParameterList([torch.linspace(-1, 1, size) for size in (200, 7, 33)])
        self.model.register_buffer("seen", torch.zeros(1))
        self.settings = {"sync_every": 6, **case[1], **settings}
        way = {} if case[0] is methods.Local else {"communicator": Communicator(master), **self.settings}
        self.trainer: methods.Trainer = case[0](self.model, **way)

    def train_to(self, step: int) -> None:
        while (done := self.trainer.status.inner_steps) < step:
            with torch.no_grad():
                for parameter in self.model:
                    parameter.add_(0.05 * torch.sin(3 * parameter + done + 5 * self.number))
                self.model.get_buffer("seen").add_(self.number + 1)
            if self.settings.get("weighted"):
                self.trainer.add_weight(1 + self.number + done % 4)
            self.trainer.step(timeout=30)

    def flat(self) -> torch.Tensor:
        return torch.cat([parameter.detach() for parameter in self.model])

    def bits(self) -> bytes:
        return self.flat().numpy().tobytes()


def run[Result](master: str, case: Case, live: Callable[[Peer], Result], count: int = 2, **settings: Any) -> list[Result]:
    """The results of `live` for peers that found a run together. They have not joined when it is called.

    They join in the order of their numbers, because that order decides how sums are rounded."""

    def in_order(peer: Peer) -> Result:
        if peer.number > 0 and case[0] is not methods.Local:
            until(lambda: "world size" in repr(peers[peers.index(peer) - 1].trainer.communicator))
        return live(peer)

    peers = [Peer(master, case, number, **{"min_peers": count, **settings}) for number in range(count)]
    try:
        results: list[Result] = all_at_once(*[lambda peer=peer: in_order(peer) for peer in peers])
        return results
    finally:
        for peer in peers:
            if peer.trainer.communicator is not None:
                peer.trainer.communicator.close()
