"""A peer's place in its data, and its random numbers.

A peer that varies its data reads its loaders through a `DataOrder`. Another peer's loaders get one only to reach a place that the
program cannot reach itself. That order is the program's own.
"""

from __future__ import annotations

import functools
import itertools
from collections.abc import Callable, Iterable, Iterator
from typing import Any, TypeVar

import torch

from ..._serving import _tell
from .._state._program_state import ProgramState, Scope
from .._training._record import WeightUnit
from . import _random
from ._data_order import DataOrder, batch_samples, is_plain, length_of, restores_place, set_epoch, warn_of_same_data

_Result = TypeVar("_Result")


class DataPlace:
    def __init__(self, loaders: list[Any], varies: bool) -> None:
        self.loaders = loaders
        self.varies = varies
        self.is_redrawn = False
        """To resume, a framework draws the epoch's earlier batches again, and restores the random numbers only then."""
        self.orders: list[DataOrder] = []
        self.saved: dict[str, Any] = {}
        """The parts of a checkpoint, until its epoch begins."""
        self.stream = 0
        """The peer's, from the join on."""
        self._stream = 0
        self.per_step = 1
        self._batches: int | None = None
        self.position = (0, 0)
        self._epoch_random: dict[str, Any] | None = None
        self._was_loaded = False
        self.set_random: Callable[[], None] = lambda: None
        """With `vary_data=False`, shared epochs call this before their first batch. Until then the numbers are the program's."""
        self._unchecked: list[DataOrder] = []
        self._batch_samples: float | None = None
        self._given = 0
        """Batches since the last step."""
        self._counts = {"read": 0, "skipped": 0, "cut": 0}
        """Batches of this peer's steps, of those that it has skipped, and by which a framework has cut its epochs."""

    def add_parts(self, program: ProgramState) -> None:
        program.add("position", Scope.PEER, lambda: self.position, lambda place: setattr(self, "position", tuple(place)))
        program.add("batches", Scope.PEER, lambda: tuple(self._counts.items()), self._counts.update)
        program.add("orders", Scope.PEER, lambda: [one.state_dict() for one in self.orders])
        program.add("random", Scope.PEER, _random.state)
        program.add("epoch_random", Scope.PEER, lambda: self._epoch_random)

    def load(self, parts: dict[str, Any]) -> None:
        self.saved = {name: parts[name] for name in ("orders", "random", "epoch_random") if name in parts}

    def begin(self, stream: int, steps: int | None, resumes: bool) -> None:
        """The peer has joined. `resumes`: with the stream of its checkpoint."""
        self._stream = stream if self.varies else 0
        self._batches = steps and steps * self.per_step
        self.stream = stream
        self._was_loaded = bool(self.saved)
        if not resumes:
            self.saved = {}
            if self._stream or (self._was_loaded and not self.loaders):
                self.set_random = functools.partial(_random.vary, stream)
        elif "random" in self.saved and not self.is_redrawn:
            self.set_random = functools.partial(_random.restore, self.saved["random"])
        if self.varies:
            set_now = self.set_random
            self.set_random = lambda: None
            set_now()
        self.arrange(self.loaders)
        self._unchecked = self.orders

    def arrange(self, loaders: list[Any], step: int = 0, needs_orders: bool = False) -> None:
        """Also for a program that has made its loaders again."""
        self.close()
        self.loaders = loaders
        states = self.saved.get("orders", [])
        if self.varies or needs_orders or self.orders or states:
            self.orders = [DataOrder(loader, self._stream, self._batches, self.per_step, step) for loader in loaders]
        for order, state in zip(self.orders, states, strict=False):
            order.load_state_dict(state)
        self._batch_samples = None
        self.cut_epoch(0)

    def cut_epoch(self, unread: int) -> None:
        """A framework ends its epoch with the run's, and leaves these batches for the next."""
        self._counts["cut"] += unread
        if unread:
            self.need_orders()
        for order in self.orders:
            order.stay_behind(self._counts["cut"])

    def step_weight(self) -> tuple[float, WeightUnit]:
        if self._batch_samples is None:
            self._batch_samples = sum(map(batch_samples, self.loaders))
        batches = self._given or self.per_step
        return (batches * self._batch_samples, WeightUnit.SAMPLES) if self._batch_samples else (batches, WeightUnit.BATCHES)

    def note_step(self, skipped: int) -> None:
        batches = self._given or self.per_step
        self._given = 0
        self._counts["read"] += batches
        self._counts["skipped"] += skipped * batches

    def report_unread(self) -> None:
        """At the run's end. Other peers have not read the data of one that keeps its own order."""
        length = 0 if self.varies or len(self.loaders) != 1 else length_of(self.loaders[0]) or 0
        unread = length - self._counts["read"]
        if length and min(unread, self._counts["skipped"]) > length / 50:
            _tell(
                f"this peer has not read {100 * unread / length:.0f} % of its data, because it was slower and has skipped steps. "
                "To read each sample once, give all peers the whole data set, and use epochs= or share_epochs=True"
            )

    def need_orders(self) -> None:
        if not self.orders:
            self.arrange(self.loaders, needs_orders=True)

    def follow_run(self, step: int) -> None:
        """Without a place of its own, a newcomer would repeat the batches of its machine's earlier steps."""
        if not self.varies and len(self.loaders) == 1 and (length := length_of(self.loaders[0])):
            self.position = divmod(step * self.per_step, length)

    def run_ahead(self, batches: int) -> None:
        if batches > 0:
            self.need_orders()
            for order in self.orders:
                order.run_ahead(batches)

    def note_epoch(self, epoch: int) -> None:
        for order in self.orders:
            order.note_epoch(epoch)

    def check_use(self) -> None:
        """At a step. The first one shows whether the program reads its loaders in this peer's order."""
        orders = self._unchecked
        self._unchecked = []
        if orders and all(order.is_bypassed() for order in orders):
            warn_of_same_data("the first step has not begun an iteration of the loader, so an earlier iterator may be in use")

    def close(self) -> None:
        for order in self.orders:
            order.close()

    def batches(self, is_done: Callable[[], bool]) -> Iterator[Any]:
        if len(self.loaders) != 1:
            raise TypeError(f"batches needs one loader, and {len(self.loaders)} were given. Pass loader=")
        [loader] = self.loaders
        while not is_done():
            epoch, first = self.position
            if hasattr(loader, "set_epoch"):
                loader.set_epoch(epoch)
            for count, batch in enumerate(self._epoch_of(loader, epoch, first), first + 1):
                if batch is None and first and count == first + 1:  # Accelerate 1.1 yields this if nothing of the epoch is left
                    break
                self.position = epoch, count
                self._given += 1
                yield batch
                if is_done():
                    return
            if self.position[1] == 0:
                raise ValueError("invalid argument: loader has no batches. Pass one with at least one batch")
            self.position = epoch + 1, 0

    def _epoch_of(self, loader: Iterable[Any], epoch: int, first: int) -> Iterator[Any]:
        if first and not self.saved and is_plain(loader):  # the members would wait for a newcomer that reads what it skips
            self.need_orders()
        if not self.orders:
            set_epoch(loader, epoch)
        if self.orders or (restores_place(loader) and self._was_loaded):
            return self.begin_epoch(epoch, first, lambda: iter(loader))
        # The loader stays untouched, so the batches of the epoch so far are drawn again, and read.
        saved = self.saved
        self.saved = {}
        owners = loader, getattr(loader, "sampler", None), getattr(getattr(loader, "batch_sampler", None), "sampler", None)
        generators = [one for owner in owners if isinstance(one := getattr(owner, "generator", None), torch.Generator)]
        if first and saved.get("epoch_random"):
            _random.restore(saved["epoch_random"])
            for generator, state in zip(generators, saved["epoch_random"]["generators"], strict=False):
                generator.set_state(state.cpu())
        elif saved:
            _random.restore(saved["random"])
        self._epoch_random = _random.state() | {"generators": [generator.get_state() for generator in generators]}
        batches: Iterator[Any] = iter(loader)
        for _ in itertools.islice(batches, first):
            pass
        if first and saved:
            _random.restore(saved["random"])
        return batches

    def begin_epoch(self, epoch: int, batch: int, begin: Callable[[], _Result]) -> _Result:
        if batch and not all(map(restores_place, self.loaders)):
            self.need_orders()
        saved = self.saved
        self.saved = {}
        for loader, order in zip(self.loaders, self.orders, strict=False):
            order.move_to(epoch, 0 if saved and restores_place(loader) else batch)
        if not saved:
            return begin()

        def restore() -> None:
            _random.restore(saved["random"])
            for order in self.orders:
                order.restore_generators()

        restore()
        if not batch:
            return begin()
        # An iterator draws a number that the saved epoch had drawn already. Accelerate makes it only for the first batch.
        for order in self.orders:
            order.when_begun(restore)
        made = begin()
        restore()
        return made
