"""Tracks how far a peer has read its data, and the state of its random number generators.

With `vary_data=True`, a peer reads its loaders through a `DataOrder`, which gives it an order of its own. Otherwise the loaders
get a `DataOrder` only to skip to a position that the program cannot reach itself, and they keep the program's order.
"""

from __future__ import annotations

import functools
import itertools
from collections.abc import Callable, Iterable, Iterator
from typing import Any

import torch

from ..._serving import _tell
from .._model._program_state import ProgramState, Scope
from .._trainer._record import WeightUnit
from . import _random
from ._data_order import DataOrder, batch_samples, is_plain, length_of, restores_place, set_epoch, warn_of_same_data


class DataPlace:
    """A peer's read position in its data loaders, and its random state. It saves and restores both for checkpoints."""

    def __init__(self, loaders: list[Any], varies: bool) -> None:
        self.loaders = loaders
        self.varies = varies
        """Whether this peer gets a data order and random numbers of its own (`vary_data=True`)."""
        self.is_redrawn = False
        """Whether the framework resumes by drawing the epoch's earlier batches again, and restores the random state only then."""
        self.orders: list[DataOrder] = []
        self.saved: dict[str, Any] = {}
        """The data order and the random states from a loaded checkpoint. They are kept until the resumed epoch begins."""
        self.stream = 0
        """The number that the run gives this peer at the join. It selects the peer's data order and random numbers."""
        self.per_step = 1
        """The number of batches in one optimizer step."""
        self.position = (0, 0)
        """The current epoch, and the number of batches that were read in it."""
        self._epoch_random: dict[str, Any] | None = None
        """The states of the random generators at the start of the epoch, from which its order can be drawn again."""
        self._was_loaded = False
        self.set_random: Callable[[], None] = lambda: None
        """A deferred call that seeds or restores the random generators. With `vary_data=False`, shared epochs make this call
        before their first batch. Until then, the generators stay as the program has set them."""
        self._unchecked: list[DataOrder] = []
        self._batch_samples: float | None = None
        self._given = 0
        """The number of batches that the program has received since its last optimizer step."""
        self._counts = {"read": 0, "skipped": 0, "cut": 0}
        """Three totals of batches: those "read" in this peer's steps, those of the steps that it has "skipped", and those that a
        framework has "cut" from the ends of its epochs."""

    def add_parts(self, program: ProgramState) -> None:
        program.add("position", Scope.PEER, lambda: self.position, lambda place: setattr(self, "position", tuple(place)))
        program.add("batches", Scope.PEER, lambda: tuple(self._counts.items()), self._counts.update)
        program.add("orders", Scope.PEER, lambda: [one.state_dict() for one in self.orders])
        program.add("random", Scope.PEER, _random.state)
        program.add("epoch_random", Scope.PEER, lambda: self._epoch_random)

    def load(self, parts: dict[str, Any]) -> None:
        self.saved = {name: parts[name] for name in ("orders", "random", "epoch_random") if name in parts}

    def begin(self, stream: int, resumes: bool) -> None:
        """Sets up the data order and the random generators after the peer has joined.

        `stream` is the number that selects both. `resumes` is true if it is the number from the peer's checkpoint, so that both
        continue from there."""
        self.stream = stream
        self._was_loaded = bool(self.saved)
        if not resumes:
            self.saved = {}
            if (self.varies and stream) or (self._was_loaded and not self.loaders):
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
        """Applies this peer's data order to `loaders`.

        It is called at the join, and whenever the program recreates its loaders."""
        self.close()
        self.loaders = loaders
        states = self.saved.get("orders", [])
        if self.varies or needs_orders or self.orders or states:
            self.orders = [DataOrder(loader, self.stream if self.varies else 0, self.per_step, step) for loader in loaders]
        for order, state in zip(self.orders, states, strict=False):
            order.load_state_dict(state)
        self._batch_samples = None
        self.cut_epoch(0)

    def cut_epoch(self, unread: int) -> None:
        """Records that a framework has ended its epoch early, together with the run.

        The next epoch begins with the `unread` batches."""
        self._counts["cut"] += unread
        if unread:
            self.need_orders()
        for order in self.orders:
            order.stay_behind(self._counts["cut"])

    def step_weight(self) -> tuple[float, WeightUnit]:
        """Returns the amount of data in the current step: in samples if the loaders show their batch size, or else in batches."""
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
        """Logs, at the end of the run, that this peer has left a noticeable part of its data unread because it skipped steps.

        This matters only with `vary_data=False`, where no other peer has read that data."""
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
        """Moves a newcomer with `vary_data=False` to the data position of the run's `step`.

        Otherwise it would repeat the batches that its machine has trained on in earlier steps."""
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
        """Warns if the program bypasses this peer's data order. It is called at each step, and checks only at the first."""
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
                # Accelerate 1.1 yields None if a resumed epoch has no batches left.
                if batch is None and first and count == first + 1:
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
        """Returns an iterator over the batches of `epoch` that follow its `first` batches."""
        # A `DataOrder` skips batches without loading them. Otherwise the members would wait while a newcomer loads them.
        if first and not self.saved and is_plain(loader):
            self.need_orders()
        if not self.orders:
            set_epoch(loader, epoch)
        if self.orders or (restores_place(loader) and self._was_loaded):
            return self.begin_epoch(epoch, first, lambda: iter(loader))
        # This loader has no `DataOrder`. To reach the position, the epoch's earlier batches are loaded again and discarded.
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

    def begin_epoch[T](self, epoch: int, batch: int, begin: Callable[[], T]) -> T:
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
        # Creating an iterator draws a random number that the saved epoch had drawn already, so the generators are restored again
        # afterwards. Accelerate creates the iterator only when the first batch is requested.
        for order in self.orders:
            order.when_begun(restore)
        made = begin()
        restore()
        return made
