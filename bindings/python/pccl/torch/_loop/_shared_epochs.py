"""Provides a peer's batches and step count in a run that shares its epochs. The C++ trainer assigns the samples
(src/train/epochs).

The *position* counts the samples that the whole run has trained on, across epochs. The *step* is the number of optimizer steps
after which this program alone would have done as much. `EpochOrder.places` is the number of samples in an epoch. If the program
has its own batch sampler, positions count whole batches instead of samples.
"""

from __future__ import annotations

import collections
import itertools
import math
from collections.abc import Callable, Iterator, Sequence
from typing import Any

from ..._pccl import Epochs, Setup, StepReport
from .._base._launcher import of_sharing, refusal
from .._model._schedules._schedule import has_length
from .._trainer._calls import LoopCalls
from .._trainer._readers import Readers
from .._trainer._status import TrainerStatus
from ._accumulation import Accumulation
from ._data_check import difference
from ._data_order import base_loader, is_stream, length_of
from ._epoch_bounds import EpochBounds, PassBounds
from ._epoch_order import EpochOrder
from ._options import ENDLESS, UNKNOWN_LENGTH, Options
from ._prefetch import Prefetcher, on_device
from ._streams._stream import Stream
from ._wrapped_loader import WrappedLoader


def wrong_count(what: str, alone: float, counted: float, remedy: str) -> ValueError:
    """Returns the error for a peer that has `counted` another number of `what` than its program would have `alone`."""
    cause = f"this peer counts {counted:.0f} {what}, and its program alone would have {alone:.0f}"
    return refusal(ValueError(f"the schedule would be wrong: {cause}. {remedy}"))


class SharedEpochs:
    """Loads the samples that the run assigns to this peer, and converts the run's progress into this program's epoch and step."""

    def __init__(self, calls: LoopCalls, readers: Readers, options: Options, accumulation: Accumulation) -> None:
        assert options.epochs is not None
        self._calls = calls
        self._readers = readers
        [given] = options.loaders
        self.stream: Stream | None = None
        """The source of the batches if the loader has a stream. The run then counts batches, as those of a range."""
        self._given = given
        if is_stream(given):
            batches = options.epoch_batches or length_of(given)
            assert batches is not None
            self.stream = Stream(given, calls, readers, options.vary_data, None if batches == ENDLESS else batches)
            if options.most_passes and not self.stream.ends_epochs and options.epochs >= UNKNOWN_LENGTH / ENDLESS:
                raise of_sharing(ValueError("invalid argument: this stream has no common end of a pass. Give the run max_steps"))
            # Each worker has a short batch, which the loader's length does not count. A framework stops at that length.
            self.stream.runs_on = not options.epoch_batches and given is base_loader(given) and given.num_workers > 1
            given = range(batches)
        self.has_passes = bool(self.stream and self.stream.ends_epochs)
        """Whether each epoch is a pass over a stream, so that nobody knows its length before it has ended."""
        self._wrapper = WrappedLoader(given)
        self._has_max_steps = options.max_steps is not None
        self._counts_steps = not options.has_loader and not options.stated_batches
        """Whether each step counts as one batch, even if the program does not iterate over `batches`."""
        self._epochs = options.epochs
        self.accumulation = accumulation
        loader = self._wrapper.inner
        self.loader = loader
        # An item of a range stands for one batch of every process, which draws that batch itself.
        place = (0, 1) if isinstance(given, range) else readers.place()
        order = EpochOrder(loader, *place, readers.gather, options.epoch_batches)
        self._order = order
        self.bounds = PassBounds(options.most_passes) if self.has_passes else EpochBounds(order.places)
        self._prefetcher = Prefetcher(loader)
        self.length = max(1, round(options.epochs * order.places))
        """The length of the run: the number of samples in all its epochs together."""
        shared = Epochs(
            samples=order.places,
            total=self.length,
            batch=order.per_take,
            seed=self.stream.own_seed if self.stream else order.own_seed,
            length=order.length,
            order=order.fingerprint,
            shuffle=order.shuffle,
        )
        calls.set_up(Setup(epochs=shared))
        self.position = 0
        """The number of samples that the whole run has trained on, across all epochs."""
        self.epoch = 0
        """The epoch that the program is in. It lags behind the run's position until the program has ended that epoch."""
        self.seed = 0
        """The run's seed, from which all peers draw the same order of the samples."""
        self._reached_epoch = 0
        """The epoch that the run was in when the program began its current epoch."""
        self._taken: collections.deque[Any] = collections.deque()
        """The batches, as data set indices, that the run has assigned to this peer and that the program has yet to receive."""
        self._upcoming: list[Any] = []
        """The batches, as data set indices, that the run will probably assign next. The loader's workers prefetch them."""
        self._ranges: tuple[list[tuple[int, int]], ...] = [], []
        """The (start, count) ranges in the run's sample order from which `_taken` and `_upcoming` were computed."""
        self._has_loaded = False
        self.before_first_batch: Callable[[], None] = lambda: None
        self.per_step = 1
        """The number of batches per optimizer step on a single machine, as the program has declared it or as it was observed."""
        self._has_short_step = False
        """Whether the leftover batches at the end of an epoch make one more, shorter optimizer step."""
        self._is_step_known = False
        """Whether the program has declared `per_step`, so that it need not be inferred from the program's steps."""
        self._sizes: collections.Counter[int] = collections.Counter()
        """Counts how often each number of batches per optimizer step has occurred."""
        self.batches_of_step = 0
        """The number of batches that the program has received since its last optimizer step."""
        self._samples = 0
        """The number of samples that this process has received since the program's last optimizer step."""
        self.places_read = 0
        """The number of samples that this peer has read since it started, in the unit of the run's position."""
        self._peak_rates: tuple[int, list[float]] = -1, []
        """The last epoch in which the program made a step, and each parameter group's highest learning rate in that epoch."""
        self.stops: list[int] = []
        """The step intervals at which the program evaluates or saves. When the step count jumps ahead, it stops at the last
        multiple of an interval that it crosses, unless the jump ends the epoch."""
        self.is_length_estimated = False
        """Whether the program cannot know the run's length in advance. The longest estimate of any member is then used."""
        self.named_epoch: int | None = None
        """The epoch number that the iterator `epochs` has yielded for the current loop body, or None outside such a body."""
        self.is_overtaken = False
        """Whether the run has moved to another epoch than that of the program's current loop body, which then gets no more
        batches."""

    # --------------------------------------------------------------------------------------------------------------- the step

    @property
    def epoch_steps(self) -> int:
        return max(1, (math.ceil if self._has_short_step else math.floor)(self._order.batches / self.per_step))

    @property
    def total_steps(self) -> int:
        if self._order.places == ENDLESS:
            return math.ceil(self.length / self.per_step)
        return math.ceil(round(self._epochs * self.epoch_steps, 6))

    @property
    def run_epoch(self) -> int:
        return self.epoch_at(self.position)

    def epoch_at(self, position: int) -> int:
        if position < self.length:
            return self.bounds.epoch_at(position)
        if not self.has_passes:
            return math.ceil(self._epochs)
        last = self.bounds.epoch_at(position)
        return last + (self.bounds.begin_of(last) < self.length)

    def first_step_of(self, epoch: int) -> int:
        """Returns the number of steps before that epoch."""
        return -(-self.bounds.begin_of(epoch) // self.per_step) if self.has_passes else epoch * self.epoch_steps

    def move_to(self, position: int, epoch: float) -> None:
        """Takes the run's position, and the field `epoch` of the status that has it."""
        self.position = position
        self.bounds.note(position, epoch)

    @property
    def has_all_passes(self) -> bool:
        """Returns whether the run has made all its passes. Its length is only a limit then, which it need not have reached."""
        return self.bounds.epoch_at(self.position) >= self.bounds.most_epochs

    @property
    def has_whole_epoch(self) -> bool:
        """Returns whether the run has trained on all of the program's epoch, which the run's end can otherwise cut short."""
        return self.position >= self.bounds.begin_of(self.epoch + 1)

    @property
    def has_epoch_ended(self) -> bool:
        return self.run_epoch > self.epoch or self.position >= self.length or self.is_overtaken or self.has_all_passes

    @property
    def has_missed_epoch(self) -> bool:
        return self.is_overtaken or self.named_epoch not in (None, self.epoch)

    @property
    def has_gone_back(self) -> bool:
        """Returns whether the run has gone back to an earlier epoch since the program began its own, as after a roll-back."""
        return self.run_epoch < min(self.epoch, self._reached_epoch)

    @property
    def is_elsewhere(self) -> bool:
        """Returns whether the run is in another epoch than the program.

        It then has neither batches of the program's epoch nor the model from that epoch's end."""
        position = min(self.position, self.length)
        return (
            self.has_gone_back
            or position > self.bounds.begin_of(self.epoch + 1)
            or self.bounds.epoch_at(position) > self.epoch + 1
        )

    @property
    def is_between_epochs(self) -> bool:
        return self.position > 0 and self.position == self.bounds.begin_of(self.bounds.epoch_at(self.position))

    def epochs_in(self, places: int) -> float:
        return places / self._order.places

    @property
    def epoch_batches(self) -> int:
        return self._order.batches

    @property
    def is_over(self) -> bool:
        if self.has_passes:
            return self.epoch >= self.bounds.most_epochs or self.position >= self.length and self.epoch >= self.run_epoch
        return self.epoch >= self._epochs or self.bounds.begin_of(self.epoch) >= self.length

    @property
    def is_last_epoch(self) -> bool:
        """A pass of unknown length can be the last one, unless the program counts the passes."""
        if self.has_passes and self.bounds.most_epochs != math.inf:
            return self.epoch + 1 >= self.bounds.most_epochs
        return self.bounds.begin_of(self.epoch + 1) >= self.length

    @property
    def has_open_step(self) -> bool:
        """Returns whether the program has received batches that no optimizer step has used yet."""
        return self.batches_of_step > 0

    @property
    def can_step_late(self) -> bool:
        """Returns whether an optimizer step can follow the end of an epoch's batches, because the program accumulates or reads
        ahead."""
        return max(self.per_step, *self._sizes, 0) > 1 or self.has_open_step

    @property
    def has_stepped(self) -> bool:
        return bool(self._sizes)

    def step_after(self, before: int) -> int:
        """Returns the program's step count that corresponds to the run's position.

        `before` is the previous count. An epoch's last step is reached only when the epoch has ended, so that a schedule does not
        end while batches are left."""
        first = min(self.first_step_of(self.epoch), self.total_steps)
        end = min(self.first_step_of(self.epoch + 1), self.total_steps)
        if self.has_epoch_ended:
            return min(end, -(-self.position // self.per_step)) if self.has_passes else end
        within = max(0, self.position - self.bounds.begin_of(self.epoch)) // (self._order.per_batch * self.per_step)
        step = min(first + within, end - 1)
        return max((step - step % every for every in self.stops if step - step % every > before), default=step)

    def state_accumulation(self, batches: int, schedulers: Sequence[Any] = ()) -> None:
        """Records that the program accumulates `batches` batches per optimizer step.

        The shorter last step of an epoch is counted, unless the length of one of the `schedulers` shows that the program leaves
        it out."""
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
        """Records an optimizer step, and returns its number of samples as a weight for this process.

        If the program has not declared its accumulation, the most frequent number of batches per step is taken for it."""
        if self._counts_steps and not self.batches_of_step and self.take():
            self.load()
        batches = self.batches_of_step
        samples = self._samples
        self.batches_of_step = 0
        self._samples = 0
        if not batches and not self.has_stepped and not self.has_epoch_ended:
            raise RuntimeError("this participant cannot step: it has given the program no batch. Iterate over peer.batches()")
        self.accumulation.note_step()
        self._sizes[batches] += bool(batches and self._upcoming)
        if self._has_max_steps and not self._is_step_known:
            if batches > 1 and self._sizes[batches] > 3 + self._sizes[1]:
                raise wrong_count("batches in a step", batches, 1, "With max_steps, pass accumulation= too")
        elif self._sizes[batches] > self._sizes[self.per_step] and not self._is_step_known:
            self.per_step = batches
        self._has_short_step |= 0 < batches < self.per_step and not self._upcoming and not self._is_step_known
        return samples * self._order.ranks / self._readers.place()[1]

    def note_rates(self, groups: list[dict[str, Any]], step: int) -> None:
        """Tells the C++ trainer, once per epoch, whether the learning rate has stayed steady. Call it in the step after `step`.

        Only a jump of the rate justifies far larger updates at the beginning of an epoch. A peer that has just started has seen
        no jump. A rate on a GPU is read only once per epoch, because reading it waits for the GPU. An epoch's last step is
        ignored, because a scheduler has set the next epoch's rate by then."""
        epoch, peaks = self._peak_rates
        given = [group.get("lr", 0) for group in groups]
        if epoch != self.epoch:
            self._peak_rates = self.epoch, (rates := [float(one or 0) for one in given])
            has_jumped = any(now > 2 * then for now, then in itertools.zip_longest(rates, peaks, fillvalue=0.0))
            self._calls.report(StepReport(has_steady_rate=bool(rates) and not (peaks and has_jumped)))
        elif (step + 1) % self.epoch_steps and all(getattr(one, "is_cpu", True) for one in given):
            peaks[:] = [max(float(now or 0), then) for now, then in itertools.zip_longest(given, peaks, fillvalue=0.0)]

    def compare_processes(self, data: dict[str, Any]) -> None:
        """Raises if this machine's processes have different data sets although PCCL divides the indices among them.

        PCCL does so if each process's loader would read its whole data set, so those data sets must be equal."""
        if self._order.per_take > self._order.per_batch and any(difference(data, one) for one in self._readers.gather(data)):
            raise refusal(
                ValueError(
                    f"an epoch would miss samples: each of this machine's {self._order.ranks} processes reads only a part of its "
                    "data set, and their data sets differ. Give each process the whole data set, and a DistributedSampler"
                )
            )

    def describe(self) -> dict[str, Any]:
        """Returns this program's progress and the size of its epochs and steps, for newcomers and checkpoints."""
        sizes: dict[str, Any] = {
            "batches": self._order.batches,
            "per_step": self.per_step,
            "has_short_step": self._has_short_step,
        }
        sizes |= {"begins": self.bounds.known(self.epoch)} if self.has_passes else {}
        return sizes | {"epoch": self.epoch, "epoch_steps": self.epoch_steps, "position": self.position}

    def assume(self, other: dict[str, Any]) -> None:
        """Estimates this program's accumulation from `other`, a result of `describe` from a member or a checkpoint.

        Until its first step, a program that has declared none is assumed to accumulate as many samples per step as that one."""
        if not self._is_step_known and other["per_step"] > 1:
            self.per_step = max(1, round(other["per_step"] * self._order.batches / other["batches"]))
            self._has_short_step = other["has_short_step"]

    def fits_schedule(self, other: dict[str, Any]) -> bool:
        """Returns whether the scheduler states of the program that `other` describes can be loaded into this one.

        They can if both have equally many steps per epoch, or if the schedulers step at most once per epoch."""
        return other["epoch_steps"] == self.epoch_steps or all(count <= other["epoch"] + 1 for count in other["counts"])

    def start_at(self, step: int) -> int:
        """Moves to the position that this program would have reached alone after `step` steps, and returns that position."""
        self.epoch, within = divmod(step, self.epoch_steps)
        self.position = self.epoch * self._order.places + within * self.per_step * self._order.per_batch
        if self.stream:
            self.stream.start_at(self.position)
        return self.position

    def lengthen(self, length: int) -> None:
        """Extends the run to `length` samples, if its length is only an estimate and is shorter than that."""
        if self.is_length_estimated and length > self.length:
            self.length = length
            self._epochs = length / self._order.places
            self._calls.set_up(Setup(run_steps=length))

    def length_for(self, steps: int) -> int:
        """Returns the length, in samples, of a run in which this program alone would make `steps` optimizer steps."""
        return round(steps / self.epoch_steps * self._order.places)

    def end_at(self, position: int) -> None:
        """Shortens the run so that it ends at `position`, because it was finished there."""
        self.position = position
        self.length = position
        self._epochs = position / self._order.places
        self.is_length_estimated = False

    # ------------------------------------------------------------------------------------------------------------ the batches

    def begin_epoch(self, epoch: int) -> None:
        # After a roll-back, the assigned batches are kept, because they belong to the earlier epoch already.
        if not self.has_gone_back:
            self._taken.clear()
        self.epoch = epoch
        self._reached_epoch = self.run_epoch
        self.is_overtaken = False
        self._prefetcher.end_epoch()
        self._wrapper.begin_epoch()
        if hasattr(dataset := self.loader.dataset, "set_epoch"):
            dataset.set_epoch(epoch)

    def _reading(self) -> Stream | None:
        """Returns the stream, at the program's epoch, unless that has ended."""
        if self.stream is None or self.has_epoch_ended:
            return None
        self.stream.state_step(self.per_step)
        self.stream.follow(self.epoch, self.bounds.begin_of(self.epoch), self.seed)
        return self.stream

    def end_batches(self) -> None:
        """Call it when the program has no further batch in its epoch."""
        end = self.bounds.begin_of(self.epoch + 1)
        if self.stream and self.has_passes and self.position == end and not self.has_gone_back:
            self.stream.check_end(self.bounds.begin_of(self.epoch), end)

    def _place_of(self, index: int) -> int:
        return index if self.has_passes else self.bounds.begin_of(self.epoch) + index

    def take(self) -> bool:
        """Asks the C++ trainer for samples if none are left, without waiting. Returns whether the program has a next batch."""
        if (stream := self._reading()) and not stream.is_ready():
            return False
        while not self._taken and not self.has_epoch_ended and self._receive(*self._calls.take_samples(*self._request())):
            pass
        return bool(self._taken) and not self.is_overtaken

    def wait(self) -> TrainerStatus:
        """Waits until the run assigns samples, the epoch ends, or the peer must end, and returns the status.

        Call it when `take` has no batch although the epoch has not ended."""
        if (stream := self._reading()) and not stream.is_ready():
            return self.wait_for_shard(stream.wait)
        taken = self._calls.take_samples(*self._request(), waits=True)
        # The seed is read again, because the peer can have joined another run while it waited.
        self.seed = (status := self._calls.status).seed
        self._receive(*taken)
        return status

    def wait_for_shard(self, wait: Callable[[bool], None]) -> TrainerStatus:
        """Calls `wait`, whose argument says that the assigned batches go back to the run meanwhile. Returns the status."""
        if returns_samples := not self.has_open_step:
            self._taken.clear()
        wait(returns_samples)
        self.seed = (status := self._calls.status).seed
        self.move_to(status.inner_steps, status.epoch)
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
        epoch: float,
    ) -> bool:
        self.lengthen(length)
        self._order.use_shuffle(shuffle)
        self.move_to(position, epoch)
        if taken:
            self._ranges = (taken, upcoming)
            self.accumulation.planned = batches or self.per_step
            self._taken += self._order.indices(self.seed, taken)
            self._upcoming = self._order.indices(self.seed, upcoming)
            if (stream := self._reading()) and not stream.accepts(self._place_of(self._taken[-1])):
                self._taken.pop()
                self._upcoming = []
        return bool(taken)

    @property
    def has_more(self) -> bool:
        """Returns whether the batch from the last `load` will probably be followed by another one without a wait."""
        following = [*self._taken, *self._upcoming][:1]
        if stream := self._reading():
            return stream.is_ready() and bool(following) and stream.has(self._place_of(following[0]))
        return bool(following)

    def load(self) -> Any:
        """Loads and returns the next batch that the run has assigned to this peer. `take` must have returned True."""
        if not self._has_loaded:
            self._draw_again()
        batch = self._read([*self._taken, *self._upcoming])
        indices = self._taken.popleft()
        # The run's last batch can also be the last one of a pass, which then ends as an epoch does.
        if self.has_passes and indices + 1 == self.length and (stream := self._reading()):
            stream.has(self.length)
        self.batches_of_step += 1
        self.accumulation.note_batch(is_last=not self.has_more)
        self._samples += len(indices) if isinstance(indices, list | tuple) else 1
        self.places_read += self._order.ranks * (len(indices) if self._order.is_of_samples else 1)
        return self._wrapper.wrap(batch)

    def _read(self, plan: list[Any], is_spare: bool = False) -> Any:
        before = self.before_first_batch
        self.before_first_batch = lambda: None
        before()
        if self.stream is None:
            return self._prefetcher.load(plan)
        self._reading()
        return on_device(self._given, self.stream.spare() if is_spare else self.stream.load(self._place_of(plan[0])))

    def _draw_again(self) -> None:
        """Recomputes the indices of the assigned batches before the first one is loaded.

        The program can have changed its sampler since the join."""
        if abs((order := self._order).batches * order.per_batch - order.places) > 2 * order.per_batch + order.places / 10:
            remedy = "Give the loader and its sampler the same length"
            raise wrong_count("samples in an epoch", order.batches * order.per_batch, order.places, remedy)
        self._order.forget()
        if not self.stream:
            taken, self._upcoming = (self._order.indices(self.seed, one) for one in self._ranges)
            self._taken = collections.deque(taken or self._taken)
        self._has_loaded = True

    def spare_batches(self) -> Iterator[Any]:
        """Yields the batches of one optimizer step, for an epoch that is repeated only to validate it.

        The run does not count them."""
        order = self._order
        plan = order.indices(self.seed, [(self.epoch * order.places, min(order.places, order.per_take * (self.per_step + 1)))])
        plan = plan[: self.per_step]
        for number, one in enumerate(plan, 1):
            self.accumulation.note_batch(number == len(plan), self.per_step)
            yield self._wrapper.wrap(self._read([one], is_spare=True))

    def close(self) -> None:
        self._prefetcher.close()
        if self.stream:
            self.stream.close()
        self.accumulation.close()
