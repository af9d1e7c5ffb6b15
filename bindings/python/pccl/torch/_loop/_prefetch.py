"""Loads the batches that the run assigns to this peer, with a copy of the program's DataLoader.

The copy's workers prefetch the batches that will probably be assigned next.
"""

from __future__ import annotations

import collections
import functools
import importlib
from collections.abc import Iterator
from typing import Any

import torch

from .._base._termination import begin_worker, is_under_runner
from .._base._torch_private import forget_workers, resume_prefetching
from ._data_order import base_loader


def on_device(loader: Any, batch: Any) -> Any:
    """Moves the batch to the device of a loader that Accelerate has prepared."""
    if not hasattr(loader, "base_dataloader") or getattr(loader, "device", None) is None:
        return batch
    return importlib.import_module("accelerate.utils").send_to_device(batch, loader.device)


class _Requests:
    """A sampler that yields the batch indices that `Prefetcher` queues.

    Unlike a generator, it can continue after it ran empty."""

    def __init__(self) -> None:
        self.wanted: collections.deque[Any] = collections.deque()
        """The batches, as indices, that the DataLoader has yet to ask for."""
        self.sent: collections.deque[Any] = collections.deque()
        """The batches, as indices, that the DataLoader has asked for and has not delivered yet."""
        self.refusals = 0
        """How often the DataLoader has asked for indices while none were queued."""

    def __iter__(self) -> _Requests:
        return self

    def __next__(self) -> Any:
        if not self.wanted:
            self.refusals += 1
            raise StopIteration
        self.sent.append(self.wanted.popleft())
        return self.sent[-1]


class Prefetcher:
    """Loads batches by their indices through a copy of the program's DataLoader, and prefetches the likely next ones."""

    def __init__(self, loader: Any) -> None:
        self._given = loader
        self._requests = _Requests()
        self._base = base_loader(loader)
        self._loader = object.__new__(type(self._base))
        self._batches: Iterator[Any] | None = None
        self.depth: int = self._base.num_workers * (self._base.prefetch_factor or 0)
        """The number of batches that the loader's workers prefetch."""

    def _begin(self) -> Iterator[Any]:
        """Returns a new iterator of the loader's copy.

        The copy first takes over the current attributes of the program's loader, but keeps its own persistent workers."""
        own = {"sampler" if self._base.batch_sampler is None else "batch_sampler": self._requests, "in_order": True}
        if vars(self._loader):
            vars(self._loader).update({name: value for name, value in vars(self._base).items() if name[0] != "_"} | own)
        else:
            vars(self._loader).update(vars(self._base) | own)
            forget_workers(self._loader)
        # The workers' seeds come from the process's random numbers, because they must differ between the peers.
        self._loader.generator = torch.Generator().manual_seed(int(torch.randint(2**62, (), device="cpu")))
        if is_under_runner():
            self._loader.worker_init_fn = functools.partial(begin_worker, self._base.worker_init_fn)
        self._requests.refusals = 0
        # The iterator draws its seed into a tensor on the default device, which must be the CPU to match the generator.
        with torch.device("cpu"):
            return iter(self._loader)  # type: ignore[no-any-return]

    def load(self, plan: list[Any]) -> Any:
        """Returns the batch with the indices `plan[0]`, and lets the workers prefetch the rest of `plan`.

        Prefetched batches that are no longer planned, because the peer has handed their samples back to the run, are dropped."""
        requests = self._requests
        matched = 0
        for sent in requests.sent:
            matched += matched < len(plan) and sent == plan[matched]
        requests.wanted = collections.deque(plan[matched:])
        while True:
            refusals = requests.refusals
            requests.refusals = 0
            if self._batches is not None and refusals and not resume_prefetching(self._batches, refusals):
                self._batches = self._batches if requests.sent else None
                requests.refusals = refusals
            if self._batches is None:
                self._batches = self._begin()
            if (batch := next(self._batches, requests)) is requests or not requests.sent:
                raise ValueError(
                    f"invalid argument: epochs cannot be shared, because a {type(self._base).__name__} does not give one batch "
                    "for each of its sampler. Use a DataLoader that does, or total_steps"
                )
            if requests.sent.popleft() == plan[0]:
                return on_device(self._given, batch)

    def end_epoch(self) -> None:
        self._batches = None
        self._requests.sent.clear()

    def close(self) -> None:
        self.end_epoch()
        vars(self._loader).clear()
