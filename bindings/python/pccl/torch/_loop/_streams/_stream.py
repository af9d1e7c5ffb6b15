"""Chooses how the machines of a run divide a stream, compares their streams, and reads each pass in the chosen way."""

from __future__ import annotations

import dataclasses
import itertools
import zlib
from collections.abc import Iterator
from typing import Any

import torch
from torch.utils.data import DataLoader

from ...._errors import PCCLError
from ...._pccl import StepReport
from ...._serving import _tell
from ...._tensors import _type_of
from ..._base._launcher import refusal
from ..._trainer._calls import LoopCalls
from ..._trainer._readers import Readers
from .. import _random
from .._data_order import base_loader
from .._samples import Samples, differing_field, summary_of
from . import _datasets, _webdataset
from ._lent_parts import LentParts
from ._parts import LIST_FIELD, Parts, Shards, StoredShards, count_parts
from ._passes import Passes, sets_epochs
from ._skipping import Skipping

_MEASURED_BATCHES = 64
_PROBE_BITS = 32
_PROCESSES = "the number of processes, for a stream without shards,"
_WORKERS = "num_workers, for a stream that is divided by position,"


@dataclasses.dataclass(frozen=True)
class Layout:
    """How a run divides its stream. The first machine decides, and newcomers and checkpoints follow."""

    parts: int = 0
    """The number of parts, or 0 for the division by position."""
    start: int = 0
    """The batches that were read before this layout. The first epoch is divided by position then, and lasts beyond those."""
    stored: str = ""
    """How a checkpoint of 2.8.0 has divided the first epoch: "shards" or "position". It is empty without such a checkpoint."""


class Stream:
    """The batches of a stream by the places that the run assigns. All processes of a machine must make the same calls.

    Each process keeps its own stream, as it does without PCCL, because the program can have divided the data already. The
    processes divide one stream only if they have the same shards, or if Accelerate reads only that of the first process."""

    def __init__(self, loader: Any, calls: LoopCalls, readers: Readers, is_common: bool, batches: int | None) -> None:
        """`is_common` says that all machines have the same stream. `batches` is the length of an epoch, if that is known."""
        self._given = loader
        base = base_loader(loader)
        self._base = base
        self._calls = calls
        self._readers = readers
        self._batches = batches
        rank, ranks = readers.place()
        splits_batches = ranks > 1 and getattr(loader, "split_batches", False)
        is_dispatched = isinstance(loader, _type_of("accelerate.data_loader", "DataLoaderDispatcher"))
        self._is_shared = is_dispatched and not splits_batches
        source = _datasets.source_of(base.dataset, ranks) or _webdataset.source_of(base.dataset)
        self._source = source
        self.is_common = is_common and not (source and source.is_drawn and source.repeats is None)
        self.ends_epochs = self.is_common and batches is None
        """Whether the run ends an epoch where a pass ends."""
        self._is_compared = not (source and source.is_drawn)
        # Processes with equal seeds can divide one shuffled stream, and those with different seeds can draw different samples.
        first = readers.gather(_random.mark())[0]
        variants = [rank if is_other and not is_dispatched else 0 for is_other in _random.has_other_seeds(first)]
        self._passes = Passes(loader, loader if splits_batches else base, source, variants if self.is_common else None)
        self._workers: int = base.num_workers * (1 if is_dispatched else ranks)
        shards = Shards.of(source) if self.is_common and type(base) is DataLoader and not splits_batches else None
        self._shards = shards if all(readers.gather(shards is not None)) else None
        self._of_shards: Samples = {}
        self._of_first_batch: Samples = {}
        # Without a batch size, the data set makes the batches, and would make a short one at the end of each part.
        self.layout = Layout(self._count_parts(is_dispatched) if batches is None and base.batch_size else 0)
        order = zlib.crc32(ascii(source.names).encode()) if source and source.is_shuffled else 0
        self.own_seed: int = readers.gather((torch.initial_seed() + order) % 2**62)[0]
        self.runs_on = False
        """Whether each epoch continues where the last one has stopped, because a pass can be longer than its stated length."""
        self.may_be_early = True
        """Whether PCCL can have begun to read the pass before the program's loop has called `set_epoch`."""
        self._own_epoch: Any = None
        self.own_place = 0
        """The position of the next batch in a stream that is this machine's own. Checkpoints store it."""
        self._pass: tuple[int, int, int] | None = None
        """The epoch that is being read, its first place, and the run's seed."""
        self._reader: LentParts | Skipping | None = None
        self._returned: int | None = None
        """The last place beyond the end of the pass that has gone back to the run."""
        self._error: Exception | None = None
        self._has_told = False
        self._step_batches = 0
        self.describe()

    def _count_parts(self, is_dispatched: bool) -> int:
        if self._shards is None:
            return 0
        batch = (self._base.batch_size or 1) * (ranks := self._readers.place()[1])
        readers = max(1, self._base.num_workers) * (1 if is_dispatched else ranks)
        if not (count := self._readers.gather(count_parts(self._shards.source, batch, readers))[0]):
            return 0
        probes = self._readers.gather(self._shards.probe())
        self._of_shards = probes[0]
        return count if is_dispatched or all(one == probes[0] for one in probes) else 0

    # ---- Comparisons

    def _read_first_batch(self) -> Samples:
        # A position has one batch for each process, so machines with other numbers of them would disagree on its samples.
        facts: Samples = {_PROCESSES: [str(self._readers.place()[1])], _WORKERS: [str(self._base.num_workers)]}
        if (reading := self._passes.first_batch()) is None or not self._is_compared:
            self._is_compared = False
            return facts
        if not (batches := list(reading)):
            raise ValueError("invalid argument: loader has no batches. Pass one with at least one batch")
        of_all = self._readers.gather(summary_of(batches[0], is_batch=True))
        return facts | {name.replace("sample", "the first batch", 1): [one.get(name) for one in of_all] for name in of_all[0]}

    def describe(self) -> dict[str, Any]:
        """Returns the layout, and the facts that machines with that layout must share. The first call for a layout reads them."""
        layout = self.layout
        samples: Samples = {}
        if layout.parts and self._shards:
            self._of_shards = self._of_shards or self._readers.gather(self._shards.probe())[0]
            samples |= self._of_shards
        if layout.start or not (layout.parts or layout.stored == "shards" and self._batches):
            self._of_first_batch = self._of_first_batch or self._read_first_batch()
            samples |= self._of_first_batch
        return {"layout": dataclasses.asdict(layout), "samples": samples}

    def start_at(self, place: int) -> None:
        """Continues after the batches that the program has read without PCCL."""
        self.layout = dataclasses.replace(self.layout, start=place)
        self.own_place = place
        self.describe()

    def adopt(self, other: dict[str, Any], place: int = 0) -> str:
        """Takes the layout of `other`, a result of `describe` with `place` batches behind it. Returns how the streams differ."""
        if "layout" not in other:
            return self._adopt_stored(other, place)
        layout = Layout(**other["layout"])
        if (layout.parts and not self._shards) or (layout.stored == "shards" and not (self._source and self._source.names)):
            return "only one of the two streams has shards that the run can lend. Use the same data and loader everywhere"
        self.layout = layout
        return self._difference(other["samples"])

    def _adopt_stored(self, samples: Samples, place: int) -> str:
        """A checkpoint of 2.8.0 has only the samples, and its passes were no epochs."""
        if LIST_FIELD not in samples:
            self.layout = dataclasses.replace(self.layout, start=place, stored="position")
            return self._difference({} if self._source and self._source.is_seedless else samples)
        if not (self._source and self._source.names):
            return "its run has lent the shards of a data set that PCCL now divides by position. Finish that run with PCCL 2.8"
        self.layout = dataclasses.replace(self.layout, stored="shards")
        self.describe()
        shards = StoredShards(self._source, 0, has_workers=False)
        return "" if samples[LIST_FIELD] == [f"{shards.places} {shards.key}"] else f"{LIST_FIELD} is not the same"

    def _difference(self, other: Samples) -> str:
        own: Samples = self.describe()["samples"]
        if differing_field(own, other) in self._of_first_batch.keys() - {_PROCESSES, _WORKERS}:
            again = self._read_first_batch()
            if drawn := [name for name, column in self._of_first_batch.items() if column != again.get(name)]:
                _tell(
                    f"this stream draws {drawn[0]} with random numbers that have no seed, so the machines cannot compare it. If "
                    "they also decide its order, a pass repeats some samples and omits others. Give that generator a seed"
                )
                self._is_compared = False
                own = {name: column for name, column in own.items() if name not in drawn}
        if field := differing_field(own, other):
            return f"{field} is not the same. Use the same data and batch size, sort lists of files, and seed the shuffling"
        return ""

    # ---- Passes

    def state_step(self, batches: int) -> None:
        """Tells the run how many batches make a step, because the short last step of a pass counts as a whole one."""
        if self.ends_epochs and batches != self._step_batches:
            self._step_batches = batches
            self._calls.report(StepReport(pass_step_batches=batches))

    def follow(self, epoch: int, begin: int, seed: int) -> None:
        """Makes the following calls refer to this epoch, whose first place is `begin`."""
        continues = not self.is_common or self.runs_on or (self.layout.stored == "shards" and self._batches)
        if continues and self._pass and self._pass[2] == seed or self._pass == (epoch, begin, seed):
            return
        before = self._pass
        self._pass = (0, 0, seed) if continues else (epoch, begin, seed)
        self._returned = None
        layout = self.layout
        if layout.stored == "shards" and (continues or epoch == 0):
            assert self._source is not None
            self._lend(StoredShards(self._source, seed, self._base.num_workers > 0))
        elif layout.parts and self._shards and not (layout.start and epoch == 0):
            self._lend(Parts(self._shards, layout.parts, seed, epoch, is_reordered=epoch > 0 and sets_epochs(self._given)))
        else:
            if self.is_common and self._passes.has_memory:
                self._complete_passes(before)
            self._skip(self._pass[0], seed)

    def _lend(self, parts: Parts) -> None:
        assert self._source is not None
        if not isinstance(self._reader, LentParts):
            self._reader = LentParts(self._base, self._source, self._workers, self._calls, self._readers)
        self._reader.begin_pass(parts)

    def _skip(self, epoch: int, seed: int) -> None:
        if isinstance(self._reader, LentParts):
            self._reader.close()
        self._own_epoch = getattr(self._base.dataset, "epoch", None)
        self._reader = Skipping(lambda: self._read(epoch, seed), self._readers, self._is_shared, self._base.drop_last)

    def _read(self, epoch: int, seed: int) -> Iterator[Any]:
        """Yields the batches of an epoch. Further passes fill it if its length is given, or if it began before this layout."""
        is_first = epoch == 0 and self._batches is None
        start = self.layout.start * (self._readers.place()[1] if self._is_shared else 1) * is_first
        count = 0
        for number in itertools.count(epoch):
            before = count
            for batch in self._passes.begin(number, None if self.layout.stored and is_first else seed):
                count += 1
                yield batch
            if count == before or (self.ends_epochs and count > start):
                return

    def _complete_passes(self, before: tuple[int, int, int] | None) -> None:
        """Reads all earlier passes to their ends, so that the program's objects are in the state of those at other machines."""
        assert self._pass is not None
        epoch, begin, seed = self._pass
        has_read = before is not None and isinstance(self._reader, Skipping)
        for earlier in range(before[0] if before and has_read else 0, epoch):
            if not (has_read and before and earlier == before[0]):
                self._skip(earlier, seed)
            assert isinstance(self._reader, Skipping)
            self._reader.has(begin if self._batches is None else self._batches - 1)

    def _has(self, place: int) -> bool:
        assert isinstance(self._reader, Skipping) and self._pass is not None
        reader = self._reader
        begin = self._pass[1]
        has = reader.has(place - begin)
        if reader.skipped >= _MEASURED_BATCHES and not self._has_told:
            self._has_told = True
            _tell(
                "this stream is divided by position, so each machine also reads the batches of the others. That costs "
                f"{1e3 * reader.skipped_s / reader.skipped:.2g} ms for each batch. A stream of datasets or webdataset with "
                "enough shards avoids it, unless it uses take, skip, with_indices or a mixture"
            )
        extent = reader.extent
        if extent.has_ended and not extent.positions:
            raise ValueError(f"invalid argument: loader has no batches in epoch {self._pass[0]}. Let its data set begin again")
        # The program can call `set_epoch` until its first batch.
        is_compared = self._is_compared and not self.may_be_early
        probe = ((begin + extent.probed) % 2**29 + 1 << _PROBE_BITS | extent.digest) * is_compared
        has_ended = extent.has_ended and self.ends_epochs
        self._calls.report(StepReport(pass_extent=begin + extent.positions, has_pass_ended=has_ended, pass_probe=probe))
        return has

    def _defer(self, error: Exception) -> bool:
        """An error of reading ahead belongs to the next batch. Only one process would get it, so an island cannot go on."""
        if self._readers.place()[1] > 1:
            raise error
        self._error = error
        return True

    def is_ready(self) -> bool:
        """Returns False if the run must first lend this machine a part."""
        try:
            return bool(self._error) or not isinstance(self._reader, LentParts) or self._reader.is_ready()
        except PCCLError:
            raise
        except Exception as error:
            return self._defer(error)

    def has(self, place: int) -> bool:
        """Returns False if the pass ends before that place."""
        try:
            return bool(self._error) or not (self.is_common and isinstance(self._reader, Skipping)) or self._has(place)
        except PCCLError:
            raise
        except Exception as error:
            return self._defer(error)

    def accepts(self, place: int) -> bool:
        """Returns whether the program can load a place that it has taken. If not, the place has gone back to the run.

        The run assigns it again only if another machine's stream is longer, and the two need not be equal."""
        if self.has(place) or self._returned == place:
            return True
        self._returned = place
        return False

    def check_end(self, begin: int, end: int) -> None:
        """Raises if the run has ended the pass with these places, although this machine's stream has more batches."""
        if not (self._pass and self._is_compared and not self.may_be_early and isinstance(self._reader, Skipping)):
            return
        if self._pass[1] == begin and self._reader.has(batches := end - begin):
            cause = f"a member's stream has ended after {batches} batches, and this machine's has more"
            raise refusal(ValueError(f"the run has missed a part of the data: {cause}. Give all machines the same files"))

    def wait(self, returns_samples: bool) -> None:
        assert isinstance(self._reader, LentParts)
        self._reader.wait(returns_samples)

    def _begin_again(self) -> None:
        """Reads the pass again if the program's loop can have called `set_epoch` since PCCL began to read it."""
        self.may_be_early = False
        dataset = self._base.dataset
        if self._pass and isinstance(self._reader, Skipping) and hasattr(dataset, "set_epoch") and self._given is self._base:
            if any(self._readers.gather(self._own_epoch is None or self._own_epoch != dataset.epoch)):
                self._skip(self._pass[0], self._pass[2])

    def load(self, place: int) -> Any:
        if error := self._error:
            self._error = None
            raise error
        assert self._reader is not None and self._pass is not None
        if self.may_be_early:
            self._begin_again()
        if isinstance(self._reader, LentParts):
            return self._reader.load() if self._reader.is_ready() else self.spare()
        position = place - self._pass[1] if self.is_common else self.own_place
        if not self._reader.has(position):
            position %= max(1, self._reader.extent.positions)
        batch = self._reader.load(position)
        self.own_place += 1
        return batch

    def spare(self) -> Any:
        """Returns a batch that does not count."""
        return next(self._passes.first_batch() or self._passes.begin(0, 0))

    def close(self) -> None:
        if isinstance(self._reader, LentParts):
            self._reader.close()
        self._reader = None
        self._pass = None
        self._passes.close()
