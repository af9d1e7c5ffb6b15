"""Makes one collective through each interface, for every_call.py."""

from __future__ import annotations

import ctypes
import functools
import struct
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import torch
import torch.distributed as dist
from c_interface import CInterface, ReduceDescriptor

import pccl

Call = Callable[[], Any]

COLLECTIVES = (
    "all_reduce",
    "broadcast",
    "reduce",
    "all_gather",
    "all_gather_list",
    "reduce_scatter",
    "gather",
    "scatter",
    "all_to_all",
)
HAVE_TWO_FORMS = ("all_reduce", "reduce", "all_gather", "reduce_scatter")
"""These collectives work both in place and with a separate result."""
C_TYPES = {torch.float32: 10, torch.bfloat16: 9}


@dataclass
class Buffers:
    """The tensors of one case. `whole` has the size of the case, and a part has one rank's share of it."""

    collective: str
    whole: torch.Tensor
    spare: torch.Tensor
    ranks: int
    in_place: bool

    def part(self, first: int, count: int) -> torch.Tensor:
        return (self.whole if self.in_place else self.spare)[first : first + count]

    @property
    def result(self) -> torch.Tensor:
        return self.whole if self.in_place else self.spare

    @property
    def share(self) -> int:
        return len(self.whole) // self.ranks


def through_torch(buffers: Buffers, group: Any) -> Call:
    """PyTorch's all-reduce and reduce have no separate result."""
    whole = buffers.whole
    rank = dist.get_rank()
    part = buffers.part(rank * buffers.share, buffers.share)
    parts = list(torch.split(whole, buffers.share))
    roots_parts = parts if rank == 0 else None
    calls: dict[str, Call] = {
        "all_reduce": lambda: dist.all_reduce(whole, group=group),
        "broadcast": lambda: dist.broadcast(whole, 0, group=group),
        "reduce": lambda: dist.reduce(whole, 0, group=group),
        "all_gather": lambda: dist.all_gather_into_tensor(whole, part, group=group),
        "all_gather_list": lambda: dist.all_gather(parts, part, group=group),
        "reduce_scatter": lambda: dist.reduce_scatter_tensor(part, whole, group=group),
        "gather": lambda: dist.gather(part, roots_parts, 0, group=group),
        "scatter": lambda: dist.scatter(part, roots_parts, 0, group=group),
        "all_to_all": lambda: dist.all_to_all_single(buffers.spare, whole, group=group),
    }
    return calls[buffers.collective]


def through_python(buffers: Buffers, comm: pccl.Communicator) -> Call | None:
    whole = buffers.whole
    result = buffers.result
    root = comm.members()[0]
    is_root = root == comm.peer_id()
    shard = comm.shard(len(whole))
    own = buffers.part(shard.first, shard.elements) if shard.elements else None
    part = buffers.part(0, buffers.share)
    calls: dict[str, Call] = {
        "all_reduce": lambda: comm.all_reduce(whole, result, op=pccl.ReduceOp.SUM),
        "broadcast": lambda: comm.broadcast(whole, root),
        "reduce": lambda: comm.reduce(whole, result if is_root else None, root, op=pccl.ReduceOp.SUM),
        "all_gather": lambda: comm.all_gather(own, whole, shard),
        "reduce_scatter": lambda: comm.reduce_scatter(whole, own, shard, op=pccl.ReduceOp.SUM),
        "gather": lambda: comm.gather(part, whole if is_root else None, root),
        "scatter": lambda: comm.scatter(whole if is_root else None, part, root),
        "all_to_all": lambda: comm.all_to_all(whole, buffers.spare),
    }
    return calls.get(buffers.collective)


def through_c(buffers: Buffers, c: CInterface) -> Call | None:
    def address(tensor: torch.Tensor) -> ctypes.c_void_p:
        return ctypes.c_void_p(tensor.data_ptr())

    def described(count: int) -> Any:
        return ctypes.byref(ReduceDescriptor(count=count, formats=(C_TYPES[buffers.whole.dtype], 0, 0, 0)))

    count = len(buffers.whole)
    shard = ctypes.create_string_buffer(32)
    c.call("pcclGetShard", c.comm, ctypes.c_size_t(count), shard)
    ranks = ctypes.c_size_t(buffers.ranks)
    parts = ctypes.create_string_buffer(32 * buffers.ranks)
    c.call("pcclGetParts", c.comm, ctypes.c_size_t(buffers.share), parts, ranks, None)
    whole = address(buffers.whole)
    own = address(buffers.part(*struct.unpack_from("QQ", shard)))
    part = address(buffers.part(0, buffers.share))
    root = c.members[0]
    arguments: tuple[Any, ...] | None = {
        "all_reduce": ("pcclAllReduceWithOptions", whole, address(buffers.result), described(count)),
        "broadcast": ("pcclBroadcast", whole, whole, described(count), root),
        "reduce": ("pcclReduce", whole, address(buffers.result), described(count), root),
        "all_gather": ("pcclAllGather", own, whole, described(count), shard),
        "reduce_scatter": ("pcclReduceScatter", whole, own, described(count), shard),
        "gather": ("pcclGather", part, whole, parts, ranks, described(buffers.share), root),
        "scatter": ("pcclScatter", whole, part, parts, ranks, described(buffers.share), root),
        "all_to_all": ("pcclAllToAll", whole, address(buffers.spare), parts, parts, ranks, described(1)),
    }.get(buffers.collective)
    return functools.partial(c.call, *arguments, None, c.comm, None) if arguments else None
