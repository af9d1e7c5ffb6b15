"""Gives one process access to a model that is sharded over several processes, which the code calls *holders*.

Within `Holders.together`, the first process can read and write any region of the tensors of all."""

from __future__ import annotations

import contextlib
import pickle
import threading
from collections.abc import Callable, Iterator
from typing import Any

import torch
import torch.distributed as dist

from ...._errors import PCCLError
from ..._base._boxes import Box
from ..._base._torch_private import offset_of_shard
from .._model import Mirror, Model, _overlaps
from ._island import Island, IslandError
from ._ownership import ownership_of

_HEAD_BYTES = 4096
_ALIGNMENT = 16
MODEL = "model"

Region = tuple[str, Box, torch.Tensor]
"""A region to copy: the tensor's name, the region within the full tensor, and a host tensor with the region's shape."""
_Wanted = list[tuple[str, Box, torch.dtype]]


def box_of(mirror: Mirror) -> Box:
    if not hasattr(mirror.tensor, "to_local"):
        return Box.whole(mirror.shape)
    return Box(tuple(offset_of_shard(mirror.tensor)), tuple(mirror.local.shape))


def _message(wanted: _Wanted) -> tuple[torch.Tensor, list[torch.Tensor]]:
    """Allocates one byte buffer for a message with these regions. Returns the buffer, and a view of each region in it."""
    sizes = [-(-box.size * dtype.itemsize // _ALIGNMENT) * _ALIGNMENT for _, box, dtype in wanted]
    raw = torch.empty(sum(sizes), dtype=torch.uint8, device="cpu")
    rooms = zip(torch.split(raw, sizes), wanted, strict=True)
    return raw, [room.view(dtype)[: box.size].view(box.shape) for room, (_, box, dtype) in rooms]


@contextlib.contextmanager
def _losses() -> Iterator[None]:
    """Turns the error of a failed torch.distributed call into an IslandError that reports a lost process."""
    try:
        yield
    except RuntimeError as error:
        raise IslandError(f"this island has failed: a process was lost ({error}). Start its processes again") from error


class Holders:
    """The processes that together hold one copy of the model. The first can copy any region from and to the others."""

    def __init__(self, model: Model, island: Island | None) -> None:
        """Exchanges which regions of the tensors each process holds. All processes that share the copy of the model must call
        it."""
        self._island: Any = island
        self.rank, self.count = (island.part, island.parts) if island else (0, 1)
        self.mirrors = {mirror.name: mirror for mirror in (*model._all.values(), *model.outside)}
        self.own = ownership_of(model).own if island else frozenset()
        """The names of the tensors that each process has for itself."""
        own = {name: box_of(mirror) for name, mirror in self.mirrors.items()}
        form = island and island._stage, tuple((name, one.shape) for name, one in self.mirrors.items())
        told = self._of_all((self.rank, dist.get_rank() if island else 0, own, form))
        _, self._ranks, self.boxes, forms = map(list, zip(*sorted(told), strict=True))
        self.in_stage = forms.count(form)
        """The number of processes that hold regions of the same tensors as this one, which is the size of its pipeline stage."""
        self.stores: dict[str, dict[str, torch.Tensor]] = {}
        """Further sets of tensors that `copy` can access, such as the outer momentum, by name. They are sharded like the model. A
        process that lacks a set ignores writes to it."""
        self.written: set[tuple[str, int, int]] = set()
        """The ranges of this process's model tensors that cover all writes of `copy`, as (name, first element, count)."""
        self.is_busy = False
        self._lock = threading.Lock()

    def together(self, name: str, work: Callable[[], Any], serve: Callable[[Any], object] = lambda _: None) -> Any:
        """Runs `work` in the first process while the others serve its requests. All processes must call it with the same `name`,
        and all get the result or the error.

        In the other processes, `serve` is called with each object that the first passes to `tell`."""
        self.is_busy = True
        try:
            return self._together(name, work, serve)
        finally:
            self.is_busy = False

    def _together(self, name: str, work: Callable[[], Any], serve: Callable[[Any], object]) -> Any:
        if self.rank != 0:
            while (order := self._broadcast(None))[0] != "end":
                self._serve(*order[1:]) if order[0] == "copy" else serve(order[1])
            _, called, result, failure = order
            if called != name:
                raise IslandError(f"the processes of this island do not agree: one calls {name}, and the first {called}")
            if failure:
                raise failure
            return result
        try:
            result = work()
        except BaseException as error:
            failure = error if isinstance(error, PCCLError) else IslandError(f"this island's first process has failed: {error!r}")
            with contextlib.suppress(IslandError):
                self._broadcast(("end", name, None, failure), 5.0)
            raise
        self._broadcast(("end", name, result, None))
        return result

    def check_equal(self, own: Any) -> None:
        """Raises unless all processes pass the same `own`, which describes the state that each has loaded."""
        if any(other != own for other in self._of_all(own)):
            raise IslandError(
                "the parts of this island's model do not belong together: its processes have loaded different steps. "
                "Give all processes the parts of one checkpoint"
            )

    def _of_all(self, own: Any) -> list[Any]:
        things = [own] * self.count
        if self.count > 1:
            with _losses():
                dist.all_gather_object(things, own, group=self._island._leaders)
        return things

    def tell(self, thing: Any) -> None:
        """Sends an object from the first process to the `serve` function of the others, within `together`."""
        self._broadcast(("tell", thing))

    def meet(self, action: str) -> None:
        """Waits for all processes, and raises an error that names `action` if one does not come.

        It precedes calls that a process can usually make alone, but that need all processes if the run has other shards than this
        machine."""
        if self.count == 1:
            return
        work = dist.all_reduce(torch.zeros(1, device="cpu"), group=self._island._readers, async_op=True)
        try:
            self._island._settle(work, min(60.0, self._island.timeout))
        except IslandError as error:
            raise IslandError(
                f"this process cannot {action} alone, because the run divides the model in another way than its island. "
                f"Make the call in all processes ({error})"
            ) from None

    def _broadcast(self, order: Any, limit: float | None = None) -> Any:
        def share(content: bytes, size: int) -> bytes:
            room = bytearray(content.ljust(size, b"\0"))
            tensor = torch.frombuffer(room, dtype=torch.uint8)
            self._island._settle(dist.broadcast(tensor, self._ranks[0], group=self._island._leaders, async_op=True), limit)
            return bytes(room)

        if self.count == 1:
            return order
        own = pickle.dumps(order)
        own = (len(own) + 8).to_bytes(8, "little") + own
        got = share(own[:_HEAD_BYTES], _HEAD_BYTES)
        if (rest := int.from_bytes(got[:8], "little") - _HEAD_BYTES) > 0:
            got += share(own[_HEAD_BYTES:], rest)
        return pickle.loads(got[8:])

    def copy(self, regions: list[Region], writes: bool, store: str = MODEL) -> None:
        """Copies regions from the processes that hold them to host tensors, or in the other direction if `writes` is set.

        Any thread of the first process can call it. If several processes hold the same region, it reads from one, and writes to
        all."""
        shares: list[list[Region]] = [[] for _ in self.boxes]
        for name, box, host in regions:
            seen = set()
            for share, boxes in zip(shares, self.boxes, strict=True):
                if (common := box.overlap(boxes[name])).size and (writes or common not in seen):
                    seen.add(common)
                    share.append((name, common, common.of(host, box)))
        wanted = [[(name, box, host.dtype) for name, box, host in share] for share in shares]
        with self._lock, torch.inference_mode():
            if any(wanted[1:]):
                self._broadcast(("copy", wanted, writes, store))
            for rank in (rank for rank in range(1, self.count) if shares[rank]):
                raw, rooms = _message(wanted[rank])
                if not writes:
                    self._transfer(dist.recv, raw, rank)
                for room, (_, _, host) in zip(rooms, shares[rank], strict=True):
                    room.copy_(host) if writes else host.copy_(room)
                if writes:
                    self._transfer(dist.send, raw, rank)
            self._copy_here(shares[0], writes, store)

    def _serve(self, wanted: list[_Wanted], writes: bool, store: str) -> None:
        if not (own := wanted[self.rank]):
            return
        raw, rooms = _message(own)
        if writes:
            self._transfer(dist.recv, raw, 0)
        with torch.inference_mode():
            self._copy_here([(name, box, room) for (name, box, _), room in zip(own, rooms, strict=True)], writes, store)
        if not writes:
            self._transfer(dist.send, raw, 0)

    def _transfer(self, call: Callable[..., Any], raw: torch.Tensor, rank: int) -> None:
        with _losses():
            call(raw, self._ranks[rank], group=self._island._leaders)

    def _copy_here(self, regions: list[Region], writes: bool, store: str) -> None:
        for name, box, host in regions if store == MODEL or store in self.stores else ():
            mirror = self.mirrors[name]
            held = self.boxes[self.rank][name]
            if writes and store == MODEL:
                if _overlaps(mirror.values):
                    mirror.update()
                row = held.size // held.shape[0] if held.shape else 0
                self.written.add((name, (box.offset[0] - held.offset[0]) * row, box.shape[0] * row) if row else (name, 0, 1))
            own = box.of(mirror.values if store == MODEL else self.stores[store][name], held)
            own.copy_(host) if writes else host.copy_(own)
