"""The kinds of work whose growth counts.py measures. Two peers call each function with their rank and the same count.

All calls of a kind are open at one peer before the other one answers the first.
"""

from __future__ import annotations

import contextlib
import functools
import os
import time
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

import numpy as np
import torch
import torch.distributed as dist
from c_interface import CInterface, Memory

import pccl
import pccl.torch

ROW_BYTES = 64

# ---- C


@contextlib.contextmanager
def in_c(master: str, rank: int, folder: str) -> Iterator[CInterface]:
    with contextlib.closing(CInterface(master)) as comm:
        yield comm
        comm.barrier()


def rows_of(array: np.ndarray[Any, Any]) -> Iterator[Memory]:
    return ((array.ctypes.data + start, ROW_BYTES) for start in range(0, array.nbytes, ROW_BYTES))


def c_messages(comm: CInterface, rank: int, count: int, first_rank: int, tags: int) -> None:
    """Rank 0 receives, and rank 1 sends."""
    array = np.ones((count, ROW_BYTES), np.uint8)
    function = "pcclSendAsync" if rank else "pcclRecvAsync"
    if rank != first_rank:
        comm.barrier()
    handles = [comm.start_message(function, row, number % tags) for number, row in enumerate(rows_of(array))]
    if rank == first_rank:
        comm.barrier()
    (comm.await_posts if rank else comm.await_receives)(handles)


def c_posts(comm: CInterface, rank: int, count: int) -> None:
    array = np.ones((count, ROW_BYTES), np.uint8)
    handles = [comm.start_message("pcclPost", row) for row in rows_of(array)] if rank else []
    comm.barrier()
    comm.await_posts(handles)
    for row in () if rank else rows_of(array):
        comm.take_post(row)


def c_operations(comm: CInterface, rank: int, count: int) -> None:
    array = np.ones((count - 1, ROW_BYTES), np.uint8)
    if rank == 1:
        comm.barrier()
    handles = [comm.start_all_reduce(row, tag) for tag, row in enumerate(rows_of(array))]
    if rank == 0:
        comm.barrier()
    for handle in handles:
        comm.call("pcclAwaitAsyncReduce", handle, None)


# ---- Python


@contextlib.contextmanager
def in_python(master: str, rank: int, folder: str) -> Iterator[pccl.Communicator]:
    with pccl.Communicator(master) as comm:
        comm.connect()
        while comm.get_attribute(pccl.Attribute.GLOBAL_WORLD_SIZE) < 2:
            time.sleep(0.1)
            comm.update_topology()
        yield comm
        comm.barrier(2**40)


def tensors(comm: pccl.Communicator, rank: int, count: int) -> None:
    state = pccl.SharedState([pccl.TensorInfo(row, f"t{i}") for i, row in enumerate(np.full((count, 16), rank, np.float32))])
    comm.sync_shared_state(state)


def operations(comm: pccl.Communicator, rank: int, count: int) -> None:
    rows = np.ones((count - 1, 16), np.float32)
    if rank == 1:
        comm.barrier(count)
    handles = [comm.all_reduce_async(row, row, op="SUM", tag=tag) for tag, row in enumerate(rows)]
    if rank == 0:
        comm.barrier(count)
    assert all(handle.wait()[0] for handle in handles)


def tags(comm: pccl.Communicator, rank: int, count: int) -> None:
    for tag in range(count):
        comm.barrier(tag)


def messages(comm: pccl.Communicator, rank: int, count: int, is_post: bool) -> None:
    """Python has no asynchronous receive, so rank 0 takes the messages one after another."""
    [other] = set(comm.members()) - {comm.peer_id()}
    start = comm.post if is_post else comm.send_async
    handles = [start(other, bytes(ROW_BYTES)) for _ in range(count * rank)]
    comm.barrier()
    assert all(handle.wait() for handle in handles)
    assert all(comm.receive() if is_post else comm.recv(other) for _ in range(count * (1 - rank)))


# ---- The backend of torch.distributed


@contextlib.contextmanager
def in_backend(master: str, rank: int, folder: str) -> Iterator[None]:
    os.environ["PCCL_TORCH_MASTER"] = master
    dist.init_process_group("pccl", f"file://{folder}/store", rank=rank, world_size=2)
    yield
    dist.destroy_process_group()


def torch_messages(_: None, rank: int, count: int, first_rank: int, polls: bool = False) -> None:
    """Rank 0 receives, and rank 1 sends. With `polls`, each message has its own tag, and a thread of the backend finishes it."""
    if rank != first_rank:
        dist.barrier()
    start: Callable[..., Any] = dist.isend if rank else dist.irecv
    works = [start(row, 1 - rank, tag=number * polls) for number, row in enumerate(torch.ones(count, 16))]
    for work in works if polls else ():
        work.is_completed()
    if rank == first_rank:
        dist.barrier()
    for work in works:
        work.wait()


def torch_operations(_: None, rank: int, count: int) -> None:
    """The collectives of a group have one order, so a message tells rank 1 when to begin."""
    if rank == 1:
        dist.recv(torch.ones(1), 0)
    works: list[Any] = [dist.all_reduce(row, async_op=True) for row in torch.ones(count, 16)]
    if rank == 0:
        dist.send(torch.ones(1), 1)
    for work in works:
        work.wait()


class Count(NamedTuple):
    interface: Callable[[str, int, str], contextlib.AbstractContextManager[Any]]
    work: Callable[[Any, int, int], None]
    most: int


COUNTS = {
    "c-receives": Count(in_c, functools.partial(c_messages, first_rank=0, tags=1), 100_000),
    "c-sends": Count(in_c, functools.partial(c_messages, first_rank=1, tags=1), 100_000),
    "c-sends-with-own-tags": Count(in_c, functools.partial(c_messages, first_rank=1, tags=2**32), 100_000),
    "c-posts": Count(in_c, c_posts, 100_000),
    "c-operations": Count(in_c, c_operations, 65536),
    "python-sends": Count(in_python, functools.partial(messages, is_post=False), 100_000),
    "python-posts": Count(in_python, functools.partial(messages, is_post=True), 100_000),
    "python-operations": Count(in_python, operations, 65536),
    "python-tensors": Count(in_python, tensors, 65536),
    "python-tags": Count(in_python, tags, 262144),
    "backend-receives": Count(in_backend, functools.partial(torch_messages, first_rank=0), 100_000),
    "backend-polled-receives": Count(in_backend, functools.partial(torch_messages, first_rank=0, polls=True), 100_000),
    "backend-sends": Count(in_backend, functools.partial(torch_messages, first_rank=1), 100_000),
    "backend-operations": Count(in_backend, torch_operations, 60_000),
}
