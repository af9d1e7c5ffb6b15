"""A peer's batches and its step in a run that shares its epochs. The library deals the places (src/train/epochs).

The library's *position* counts the places of the run. The *step* is the one at which this program alone would have done as much.
"""

from __future__ import annotations

import collections
import contextlib
import itertools
import math
import warnings
from collections.abc import Callable, Iterator, Sequence
from typing import Any

from ..._errors import PCCLError
from ..._pccl import Epochs, Setup, StepReport
from .._state._schedule import has_length
from .._training._role import Role
from .._training._status import TrainerStatus
from ._accumulation import Accumulation
from ._data_check import difference
from ._epoch_order import EpochOrder
from ._options import Options
from ._prefetch import Prefetcher
from ._wrapped_loader import WrappedLoader


def warn_of_count(role: Role, what: str, alone: float, counted: float, remedy: str) -> None:
    warnings.warn(f"this peer counts {counted:.0f} {what}, and its program alone would have {alone:.0f}. {remedy}", stacklevel=2)
    if (communicator := role.context.communicator) is not None:
        with contextlib.suppress(PCCLError):  # the next step notices a lost master
            communicator.publish(f"warning: {what}", counted)
            communicator.publish(f"warning: {what} alone", round(alone))


class SharedEpochs:
    def __init__(self, role: Role, options: Options, accumulation: Accumulation) -> None:
        assert options.epochs is not None
        self._role = role
        self._wrapper = WrappedLoader(options.loaders[0])
        self._epochs = options.epochs
        self.accumulation = accumulation
        loader = self._wrapper.inner
        self.loader = loader
        order = EpochOrder(loader, *role.readers.place(), role.readers.gather)
        self._order = order
        self._prefetcher = Prefetcher(loader)
        self.length = max(1, round(options.epochs * order.places))
        shared = Epochs(
            samples=order.places,
            total=self.length,
            batch=order.per_take,
            seed=order.own_seed,
            length=order.length,
            order=order.fingerprint,
            shuffle=order.shuffle,
        )
        role.set_up(Setup(epochs=shared))
        self.position = 0
        self.epoch = 0
        self.seed = 0
        """`epoch` is the program's, which is behind the position until the program has ended it."""
        self._reached_epoch = 0
        """The run's, when the program began its own."""
        self._taken: collections.deque[Any] = collections.deque()
        self._upcoming: list[Any] = []
        self._ranges: tuple[list[tuple[int, int]], ...] = [], []
        """The places of these two."""
        self._has_loaded = False
        self.before_first_batch: Callable[[], None] = lambda: None
        self.per_step = 1
        self._has_short_step = False
        self._is_step_known = False
        self._sizes: collections.Counter[int] = collections.Counter()
        self.batches_of_step = 0
        self._samples = 0
        """Those that the program has got since its last step."""
        self.places_read = 0
        """By this peer, since its start."""
        self._peak_rates: tuple[int, list[float]] = -1, []
        """The last epoch with a step, and the highest learning rates in it."""
        self.stops: list[int] = []
        """A skip ends at the last multiple of these that it crosses, unless it ends the epoch. Peers evaluate and save there."""
        self.is_length_estimated = False
        """The program cannot know its length in advance, so the longest estimate of any member counts."""
        self.named_epoch: int | None = None
        """The number that a loop over the epochs has given the program for its present body."""
        self.is_overtaken = False
        """The run trains in another epoch than that body, so the body gets no further batch."""

    # --------------------------------------------------------------------------------------------------------------- the step

    @property
    def epoch_steps(self) -> int:
        return max(1, (math.ceil if self._has_short_step else math.floor)(self._order.batches / self.per_step))

    @property
    def total_steps(self) -> int:
        return math.ceil(round(self._epochs * self.epoch_steps, 6))

    @property
    def run_epoch(self) -> int:
        return self.epoch_at(self.position)

    def epoch_at(self, position: int) -> int:
        return math.ceil(self._epochs) if position >= self.length else position // self._order.places

    @property
    def has_epoch_ended(self) -> bool:
        return self.run_epoch > self.epoch or self.position >= self.length or self.is_overtaken

    @property
    def has_missed_epoch(self) -> bool:
        return self.is_overtaken or self.named_epoch not in (None, self.epoch)

    @property
    def has_gone_back(self) -> bool:
        return self.run_epoch < min(self.epoch, self._reached_epoch)

    @property
    def is_elsewhere(self) -> bool:
        """The run has neither this epoch's batches nor the model of its end."""
        return self.has_gone_back or min(self.position, self.length) > (self.epoch + 1) * self._order.places

    @property
    def is_between_epochs(self) -> bool:
        return self.position > 0 and self.position % self._order.places == 0

    def epochs_in(self, places: int) -> float:
        return places / self._order.places

    @property
    def epoch_batches(self) -> int:
        return self._order.batches

    @property
    def is_over(self) -> bool:
        return self.epoch >= self._epochs or self.epoch * self._order.places >= self.length

    @property
    def has_open_step(self) -> bool:
        return self.batches_of_step > 0

    @property
    def can_step_late(self) -> bool:
        """Whether the program accumulates or reads ahead, so that a step can follow the end of its batches."""
        return max(self.per_step, *self._sizes, 0) > 1 or self.has_open_step

    @property
    def has_stepped(self) -> bool:
        return bool(self._sizes)

    def step_after(self, before: int) -> int:
        """Only the end of the epoch gives its last step. So a schedule does not end while batches are left."""
        first = self.epoch * self.epoch_steps
        end = min((self.epoch + 1) * self.epoch_steps, self.total_steps)
        if self.has_epoch_ended:
            return end
        within = max(0, self.position - self.epoch * self._order.places) // (self._order.per_batch * self.per_step)
        step = min(first + within, end - 1)
        return max((step - step % every for every in self.stops if step - step % every > before), default=step)

    def state_accumulation(self, batches: int, schedulers: Sequence[Any] = ()) -> None:
        """The short last step of an epoch counts, unless the length of a schedule leaves it out."""
        self.per_step = batches
        self._has_short_step = True
        self._is_step_known = True
        with_short = self.total_steps
        self._has_short_step = False
        self._has_short_step = not any(
            has_length(one, self.total_steps) and not has_length(one, with_short) for one in schedulers
        )

    @property
    def total_batches(self) -> int:
        return math.ceil(round(self._epochs * self._order.batches, 6))

    def note_step(self) -> float:
        """Learns the most frequent number of batches in a step. Returns the samples of this one."""
        batches = self.batches_of_step
        samples = self._samples
        self.batches_of_step = 0
        self._samples = 0
        if not batches and not self.has_stepped and not self.has_epoch_ended:
            raise RuntimeError("this participant cannot step: it has given the program no batch. Iterate over peer.batches()")
        self.accumulation.note_step()
        self._sizes[batches] += bool(batches and self._upcoming)
        if self._sizes[batches] > self._sizes[self.per_step] and not self._is_step_known:
            self.per_step = batches
        self._has_short_step |= 0 < batches < self.per_step and not self._upcoming and not self._is_step_known
        return samples * self._order.ranks / self._role.readers.place()[1]

    def note_rates(self, groups: list[dict[str, Any]], step: int) -> None:
        """At the step after `step`. Only a jump of the rate excuses far longer steps at the beginning of an epoch.

        A peer that has just started has seen no jump. A rate on a device is read once in an epoch, because reading waits for it.
        At an epoch's last step, a scheduler has set the next epoch's rate already.
        """
        epoch, peaks = self._peak_rates
        given = [group.get("lr", 0) for group in groups]
        if epoch != self.epoch:
            self._peak_rates = self.epoch, (rates := [float(one or 0) for one in given])
            has_jumped = any(now > 2 * then for now, then in itertools.zip_longest(rates, peaks, fillvalue=0.0))
            self._role.report(StepReport(has_steady_rate=bool(rates) and not (peaks and has_jumped)))
        elif (step + 1) % self.epoch_steps and all(getattr(one, "is_cpu", True) for one in given):
            peaks[:] = [max(float(now or 0), then) for now, then in itertools.zip_longest(given, peaks, fillvalue=0.0)]

    def compare_processes(self, data: dict[str, Any]) -> None:
        """Processes that read all of their data sets get a part of the indices each, so those data sets must be equal."""
        if self._order.per_take > self._order.per_batch and any(difference(data, one) for one in self._role.readers.gather(data)):
            warnings.warn(
                f"each of this machine's {self._order.ranks} processes reads only a part of its data set, and their data sets "
                "differ, so an epoch misses samples. Give each process the whole data set, and a DistributedSampler",
                stacklevel=6,
            )

    def describe(self) -> dict[str, Any]:
        """For newcomers and checkpoints."""
        sizes = {"batches": self._order.batches, "per_step": self.per_step, "has_short_step": self._has_short_step}
        return sizes | {"epoch": self.epoch, "epoch_steps": self.epoch_steps, "position": self.position}

    def assume(self, other: dict[str, Any]) -> None:
        """Until its first step, this program is taken to accumulate as many samples as another one."""
        if not self._is_step_known and other["per_step"] > 1:
            self.per_step = max(1, round(other["per_step"] * self._order.batches / other["batches"]))
            self._has_short_step = other["has_short_step"]

    def fits_schedule(self, other: dict[str, Any]) -> bool:
        """Whether the progress of another program's schedulers means the same for this one's."""
        return other["epoch_steps"] == self.epoch_steps or all(count <= other["epoch"] + 1 for count in other["counts"])

    def start_at(self, step: int) -> int:
        """Returns the position of a program that has made these steps alone."""
        self.epoch, within = divmod(step, self.epoch_steps)
        self.position = self.epoch * self._order.places + within * self.per_step * self._order.per_batch
        return self.position

    def lengthen(self, length: int) -> None:
        """Gives a run with an estimated length at least this many places."""
        if self.is_length_estimated and length > self.length:
            self.length = length
            self._epochs = length / self._order.places
            self._role.set_up(Setup(run_steps=length))

    def length_for(self, steps: int) -> int:
        """The places of a run in which this program alone would make these steps."""
        return round(steps / self.epoch_steps * self._order.places)

    def end_at(self, position: int) -> None:
        """The run is finished there."""
        self.position = position
        self.length = position
        self._epochs = position / self._order.places
        self.is_length_estimated = False

    # ------------------------------------------------------------------------------------------------------------ the batches

    def begin_epoch(self, epoch: int) -> None:
        if not self.has_gone_back:  # or these batches are of the earlier epoch already
            self._taken.clear()
        self.epoch = epoch
        self._reached_epoch = self.run_epoch
        self.is_overtaken = False
        self._prefetcher.end_epoch()
        self._wrapper.begin_epoch()
        if hasattr(dataset := self.loader.dataset, "set_epoch"):
            dataset.set_epoch(epoch)

    def take(self) -> bool:
        """Whether the program has a next batch. It does not wait for one."""
        while not self._taken and not self.has_epoch_ended and self._receive(*self._role.take_samples(*self._request())):
            pass
        return bool(self._taken) and not self.is_overtaken

    def wait(self) -> TrainerStatus:
        """If `take` has no batch before the end of the epoch."""
        taken = self._role.take_samples(*self._request(), waits=True)
        self.seed = (status := self._role.status).seed  # the peer can have joined another run
        self._receive(*taken)
        return status

    def _request(self) -> tuple[int, int, int]:
        return self.epoch, self._order.per_take, (self._prefetcher.depth + 1) * self._order.per_take

    def _receive(
        self,
        taken: list[tuple[int, int]],
        upcoming: list[tuple[int, int]],
        position: int,
        shuffle: int,
        batches: int,
        length: int,
    ) -> bool:
        self.lengthen(length)
        self._order.use_shuffle(shuffle)
        self.position = position
        if taken:
            self._ranges = (taken, upcoming)
            self.accumulation.planned = batches or self.per_step
            self._taken += self._order.indices(self.seed, taken)
            self._upcoming = self._order.indices(self.seed, upcoming)
        return bool(taken)

    @property
    def has_more(self) -> bool:
        """After `load`: whether another batch will probably follow without a wait."""
        return bool(self._taken or self._upcoming)

    def load(self) -> Any:
        """After `take`."""
        if not self._has_loaded:
            self._draw_again()
        batch = self._read([*self._taken, *self._upcoming])
        indices = self._taken.popleft()
        self.batches_of_step += 1
        self.accumulation.note_batch(is_last=not self.has_more)
        self._samples += len(indices) if isinstance(indices, list | tuple) else 1
        self.places_read += self._order.ranks * (len(indices) if self._order.is_of_samples else 1)
        return self._wrapper.wrap(batch)

    def _read(self, plan: list[Any]) -> Any:
        before = self.before_first_batch
        self.before_first_batch = lambda: None
        before()
        return self._prefetcher.load(plan)

    def _draw_again(self) -> None:
        """Before the first batch. The program can have changed its sampler since the join."""
        if abs((order := self._order).batches * order.per_batch - order.places) > 2 * order.per_batch + order.places / 10:
            remedy = "The length of the loader does not fit its sampler, so the schedule is wrong. Give both the same length"
            warn_of_count(self._role, "samples in an epoch", order.batches * order.per_batch, order.places, remedy)
        self._order.forget()
        taken, self._upcoming = (self._order.indices(self.seed, one) for one in self._ranges)
        self._taken = collections.deque(taken or self._taken)
        self._has_loaded = True

    def spare_batches(self) -> Iterator[Any]:
        """Those of one step of this epoch. The run does not count them."""
        order = self._order
        plan = order.indices(self.seed, [(self.epoch * order.places, min(order.places, order.per_take * (self.per_step + 1)))])
        plan = plan[: self.per_step]
        for number, one in enumerate(plan, 1):
            self.accumulation.note_batch(number == len(plan), self.per_step)
            yield self._wrapper.wrap(self._read([one]))

    def close(self) -> None:
        self._prefetcher.close()
        self.accumulation.close()
