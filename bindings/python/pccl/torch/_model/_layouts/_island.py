"""Islands: processes of torch.distributed that hold one copy of a model together, as FSDP does, and are in the run as one.

Process r of every island is in peer group r, which averages r's parts of the tensors. The master admits an island when all its processes
are there, and removes the whole island when one of them is lost. Decisions between two outer steps are the same in all processes of an island.
"""

from __future__ import annotations

import contextlib
import itertools
import os
import secrets
import time
from collections.abc import Iterator
from types import TracebackType
from typing import TYPE_CHECKING, Any, Optional, Self

import torch
import torch.distributed as dist

from ...._arguments import OfThisProcess, number, shown
from ...._closing import keywords_of
from ...._communicator import Communicator
from ...._enums import Attribute, Compression, LocalLinks
from ...._errors import PCCLError, Reason
from ..._base._groups import OTHER_PROCESSES, host_group, waiting_for
from .._model import _await_devices
from .._differences import checksums, ranges_of

if TYPE_CHECKING:
    from torch.distributed.device_mesh import DeviceMesh

_LOOK_AROUND = 0.5  # seconds between two looks whether this process is still in the run
_FAILED = 0
_REASON_WAIT_S = 5.0


class IslandError(RuntimeError):
    """An island has ended: one of its processes was lost, has failed, or did not join. The whole island has left the run. End its
    processes and start the island again; it then receives the run's state."""

    _reason: int = Reason.NONE  # that of the process that has failed


class Island(OfThisProcess):
    """The processes that hold one copy of a model together, joined to a run as one. Made by all of them at once, after
    `torch.distributed.init_process_group`:

        with pccl.torch.Island() as island:
            with pccl.torch.DiLoCo(fully_shard(model), island=island) as diloco:
                ...

    `master` is the run's. The island is all processes of torch.distributed: shards of one model, or as `mesh` says, which has one
    dimension (shards) or, for HSDP, two (replicas, and shards within each). Only the first replica is a member of the run; it passes
    its results to the others. With AutoDiLoCo and DiLoCo, the islands of a run can have different shards. `timeout`: seconds within which
    all processes of the island must call `join`; otherwise `join` raises IslandError. Other options are those of `pccl.Communicator`.
    """

    def __init__(
        self,
        master: str | None = None,
        *,
        mesh: DeviceMesh | None = None,
        timeout: float = 300.0,
        lanes: int | None = None,
        listen_address: str | None = None,
        listen_port_first: int = 0,
        listen_port_last: int = 0,
        advertise_address: str | None = None,
        connect_timeout: float | None = None,
        congestion_control: str | None = None,
        master_limit: float | None = None,
        compression: Compression | str = Compression.AUTO,
        local_links: LocalLinks | str = LocalLinks.AUTO,
        insecure: bool = False,
        token_file: str | os.PathLike[str] | None = None,
        certificate_file: str | os.PathLike[str] | None = None,
        key_file: str | os.PathLike[str] | None = None,
        authority_file: str | os.PathLike[str] | None = None,
        pinned_bytes: int = 0,
        name: str | None = None,
        site: str | None = None,
        progress: bool = False,
        io_threads: int = 0,
        fixed_order: bool = False,
    ) -> None:
        self._arguments = keywords_of(locals())
        if not dist.is_initialized():
            raise RuntimeError("the island cannot be made: torch.distributed, whose processes it consists of, is not initialized. Call init_process_group first")
        if mesh is not None and not (hasattr(mesh, "ndim") and hasattr(mesh, "mesh")):
            raise TypeError(f"invalid argument: mesh is {shown(mesh)}. Pass a torch.distributed.device_mesh.DeviceMesh, or None")
        if mesh is not None and mesh.ndim > 2:
            raise ValueError(f"invalid argument: mesh has {mesh.ndim} dimensions. Pass one with one dimension (shards) or two (replicas, shards)")
        ranks = torch.arange(dist.get_world_size(), device="cpu") if mesh is None else mesh.mesh.cpu()
        grid = ranks.reshape(1, -1) if ranks.ndim == 1 else ranks
        if sorted(grid.flatten().tolist()) != list(range(dist.get_world_size())):
            raise ValueError("invalid argument: mesh does not contain each process of torch.distributed exactly once. Pass a mesh of all processes")
        here = (grid == dist.get_rank()).nonzero()
        self.replica, self.part = (int(place) for place in here[0])
        self.replicas, self.parts = (int(size) for size in grid.shape)
        self._grid: list[list[int]] = grid.tolist()  # the ranks of each replica
        self.timeout = number(timeout, "timeout")
        self.error: BaseException | None = None
        """The reason why this process could not agree with the others; None if it always could."""
        self._joined = self._closed = self._ends_waits = self._out_of_step = self._all_fail = False
        self._all = host_group(grid.flatten().tolist())
        self._leaders = host_group(grid[0].tolist())
        self._readers = host_group(grid[0].tolist()) if self.parts > 1 else None
        self._stage: Any = None  # of a pipeline
        self._doubts_replicas = False  # they can be something else, such as stages
        # All processes make all groups, in the same order.
        self._replicas = [host_group(grid[:, part].tolist()) for part in range(self.parts if self.replicas > 1 else 0)]
        self._leader = int(grid[0, self.part])
        self._gpus = self._group_for_gpus(mesh)
        self.communicator: Optional[Communicator] = None
        chosen = torch.tensor([secrets.randbits(62) + 1], device="cpu")
        self._settle(dist.broadcast(chosen, int(grid[0, 0]), group=self._all, async_op=True), self.timeout)
        if self.replica == 0:
            options = {key: value for key, value in self._arguments.items() if key not in ("master", "mesh", "timeout")}
            self.communicator = Communicator(master, self.part, island=(int(chosen), self.parts), **options)

    def _group_for_gpus(self, mesh: DeviceMesh | None) -> Any:
        """The program's own group of this part's replicas, if it accepts tensors on a GPU. A second one would take GPU memory."""
        if self.replicas == 1:
            return None
        group = dist.group.WORLD if self.parts == 1 else None
        if group is None and mesh is not None and hasattr(mesh, "get_group"):
            group = mesh.get_group(0)
        return group if group is not None and "cuda:" in dist.get_backend_config(group) else None

    # ---------------------------------------------------------------------------------------------------------------- together

    def gather(self) -> None:
        """Waits until all processes of the island are here. Raises IslandError after `timeout`."""
        try:
            self._meet()
        except IslandError as error:
            if not isinstance(error.__cause__, TimeoutError):
                raise
            raise IslandError(
                f"this island cannot join the run: within {self.timeout:g} s, not all of its {self.parts * self.replicas} processes called join. "
                "Start the missing ones, or raise `timeout`"
            ) from None

    def _meet(self) -> None:
        self._settle(dist.all_reduce(torch.zeros(1, device="cpu"), group=self._all, async_op=True), self.timeout)

    def agree(self, question: int, value: int) -> int:
        """Returns the smallest value of all processes; 0 means that one has failed. Returns -1 if they cannot agree: `error` has the reason."""
        try:
            if self._out_of_step:
                raise IslandError("this island cannot be used again: a trainer with `quorum` was closed without finish(). Make a new island")
            asked = torch.tensor([value, question, -question], dtype=torch.int64, device="cpu")
            self._settle(dist.all_reduce(asked, op=dist.ReduceOp.MIN, group=self._leaders, async_op=True))
            least, lowest, highest = asked.tolist()
            if least != _FAILED and lowest != -highest:
                raise IslandError("the processes of this island do not agree: one made another call, or is at another step, than the others. Make the same calls in all")
            self._all_fail = least == _FAILED
            return int(least)
        except BaseException as error:  # the library has to know, and the caller of its caller gets it
            self.error = error
            return -1

    def _common_reason(self, own: int) -> int:
        """The highest reason code of all parts, if they have just agreed to fail. All of them must then call it."""
        if self._all_fail:
            self._joined = False  # the wait must outlast the island's membership
            reason = torch.tensor([int(own)], device="cpu")
            with contextlib.suppress(IslandError):
                self._settle(dist.all_reduce(reason, op=dist.ReduceOp.MAX, group=self._leaders, async_op=True), _REASON_WAIT_S)
                return int(reason)
        return own

    def share(self, tensor: torch.Tensor) -> None:
        """Broadcasts the first replica's tensor to the other replicas. A tensor on a GPU travels through host memory."""
        on_host = tensor.cpu()
        self._settle(dist.broadcast(on_host, self._leader, group=self._replicas[self.part], async_op=True))
        if on_host is not tensor and self.replica != 0:
            tensor.copy_(on_host)

    def _share_all(self, tensors: list[torch.Tensor], may_queue: bool = False) -> None:
        """As `share`, for contiguous tensors. A tensor that all replicas have on a GPU travels from GPU to GPU.

        With `may_queue`, NCCL's result is valid on the current stream only, and the host does not wait for it."""
        direct = [self._gpus is not None and tensor.is_cuda for tensor in tensors]
        if self._gpus is not None and tensors:  # a process whose GPU the library cannot use has copies in host memory
            direct = self._least_of_replicas(torch.tensor(direct, dtype=torch.int64, device="cpu")).bool().tolist()
        on_gpus = list(itertools.compress(tensors, direct))
        queues = may_queue and bool(on_gpus) and "cuda:nccl" in dist.get_backend_config(self._gpus)
        works: list[Any] = [dist.broadcast(tensor, self._leader, group=self._gpus, async_op=True) for tensor in on_gpus]
        for work in works:
            work.wait() if queues else self._settle(work)
        if not queues:
            _await_devices(on_gpus)  # the library reads them on streams of its own
        for tensor, is_direct in zip(tensors, direct, strict=True):
            if not is_direct:
                self.share(tensor)

    def _differing(self, tensors: list[torch.Tensor]) -> list[torch.Tensor]:
        """Views of the ranges of `tensors` that are not equal in all replicas. All replicas call it, and get the same ranges."""
        sums = [checksums(tensor) for tensor in tensors]
        own = torch.cat([one.cpu() for one in sums])
        bounds = self._least_of_replicas(torch.stack([own, ~own]))
        differs = iter((bounds[0] != ~bounds[1]).tolist())
        marks = [list(itertools.islice(differs, len(one))) for one in sums]
        return [part for tensor, marked in zip(tensors, marks, strict=True) for part in ranges_of(tensor, marked)]

    def _least_of_replicas(self, values: torch.Tensor) -> torch.Tensor:
        self._settle(dist.all_reduce(values, op=dist.ReduceOp.MIN, group=self._replicas[self.part], async_op=True))
        return values

    def share_object(self, thing: Any) -> Any:
        """Broadcasts the first replica's object, which pickle must be able to copy."""
        things = [thing]
        try:
            dist.broadcast_object_list(things, self._leader, group=self._replicas[self.part])
        except RuntimeError as error:
            raise IslandError(f"this island has failed: a process was lost ({error}). End its processes and start them again") from error
        return things[0]

    def _settle(self, work: Any, limit: float | None = None) -> None:
        """Waits for `work`. Raises IslandError after `limit` seconds, or if this process was removed from the run. Ctrl-C interrupts it."""
        start = time.monotonic()
        pause, look = 5e-5, start + _LOOK_AROUND
        with contextlib.ExitStack() as reported:
            while not work.is_completed():
                time.sleep(pause)
                pause = min(1.5 * pause, 0.005)
                now = time.monotonic()
                if limit is not None and now - start > limit:
                    raise IslandError(f"this island has failed: another process did not answer within {limit:g} s. End its processes and start them again") from TimeoutError()
                if now > look:
                    if look == start + _LOOK_AROUND:
                        reported.enter_context(waiting_for(OTHER_PROCESSES, self.communicator))
                    look = now + _LOOK_AROUND
                    self._look_around()
        try:
            work.wait()
        except RuntimeError as error:
            raise IslandError(f"this island has failed: a process was lost ({error}). End its processes and start them again") from error

    @contextlib.contextmanager
    def ending_waits(self) -> Iterator[None]:
        """For closing a trainer with `quorum`, whose thread can be waiting in `agree` for a process that has closed its own."""
        error, self._ends_waits = self.error, True
        try:
            yield
        finally:
            self.error, self._ends_waits = error, False

    def _look_around(self) -> None:
        if self._ends_waits:
            self._out_of_step = True
            raise IslandError("the trainer of this process is being closed")
        if not self._joined:
            return
        assert self.communicator is not None
        try:
            self.communicator.get_attribute(Attribute.GLOBAL_WORLD_SIZE)
        except PCCLError as error:
            raise IslandError("this island is out of the run: the master removed it because a process was lost or hung. End its processes and start them again") from error

    def connect(self, timeout: float | None, *, by_trainer: bool = False) -> None:
        """Joins the run together with all other processes of the island. `by_trainer`: the trainer's join, which follows, connects."""
        assert self.communicator is not None
        if not self._joined and not by_trainer:  # an earlier trainer with leave=False has connected it
            self.communicator.connect(timeout=timeout)
        self._joined = True

    def _open_for_trainer(self) -> None:
        if self._closed:
            raise IslandError("this island cannot be used: it is closed. Make a new island in all of its processes")
        if self.communicator is not None and self.communicator._closed_by_trainer:
            # With another number, the master cannot take a process of the new island for one of the island that has left.
            chosen, parts = self.communicator._arguments["island"]
            self.communicator._arguments["island"] = (chosen + 1, parts)
            self.communicator._open_for_trainer()

    # ------------------------------------------------------------------------------------------------------------------- its end

    def meet_at_end(self) -> None:
        """Waits for the other processes before this one leaves: they may be in their last average."""
        if not self._closed:
            self._await_others()

    def _await_others(self) -> None:
        with contextlib.suppress(IslandError):
            self._meet()

    def leave(self) -> None:
        """Leaves the run. The processes may still work together, until `close`."""
        self._joined = False
        if self.communicator is not None:
            with self.ending_waits():
                self.communicator._close_until_next_trainer()

    def close(self) -> None:
        """Leaves the run, and all other processes of the island with it. Closing again does nothing."""
        self._closed = True
        self.leave()
        if self.communicator is not None:
            self.communicator.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None) -> None:
        if kind is None:
            self.meet_at_end()
        self.close()

    def __repr__(self) -> str:
        where = f"part {self.part} of {self.parts}" + (f", replica {self.replica} of {self.replicas}" if self.replicas > 1 else "")
        return f"Island({where}, {'closed' if self._closed else 'in the run' if self._joined else 'not in the run'})"
