"""Hooks that average gradients over a run while PyTorch keeps its own process groups."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any

import torch
import torch.distributed as dist
from torch._C._distributed_c10d import GradBucket

from .._arguments import flag, instance, integer, optional_instance, parse_enum
from .._communicator import Communicator
from .._descriptors import QuantizationOptions
from .._enums import LossPolicy, ReduceAlgorithm, ReduceOp, Result
from .._errors import PCCLError
from .._operations import AsyncReduceHandle

_ATTEMPTS = 10
"""Attempts of one average while peers are being lost."""


class _Average:
    """Replaces tensors by their averages over all peers of the group. A peer that is alone keeps its values."""

    def __init__(self, communicator: Communicator, quantization: QuantizationOptions | None, error_feedback: bool, algorithm: ReduceAlgorithm | str) -> None:
        self._communicator = instance(communicator, Communicator, "communicator")
        self._quantization = optional_instance(quantization, QuantizationOptions, "quantization")
        self._error_feedback = flag(error_feedback, "error_feedback")
        self._algorithm = parse_enum(ReduceAlgorithm, algorithm, "algorithm")

    def launch(self, tensor: torch.Tensor, tag: int) -> AsyncReduceHandle | None:
        """None: this peer is alone."""
        try:
            return self._communicator.all_reduce_async(
                tensor, tensor, op=ReduceOp.AVG, tag=tag, quantization_options=self._quantization, error_feedback=self._error_feedback,
                algorithm=self._algorithm, on_peer_loss=LossPolicy.REPAIR,
            )
        except PCCLError as error:
            if error.result == Result.TOO_FEW_PEERS:
                return None
            raise

    def finish(self, handle: AsyncReduceHandle | None, tensor: torch.Tensor, tag: int) -> None:
        """Waits for the average that `launch` has started, and repeats it after a loss."""
        for attempt in range(1, _ATTEMPTS + 1):
            if handle is None:
                return
            result = Result(handle.wait()[1])
            if result in (Result.SUCCESS, Result.TOO_FEW_PEERS):
                return
            if result != Result.RANK_CONNECTION_LOST or attempt == _ATTEMPTS:
                raise PCCLError(result, "pcclAllReduce", handle.message)
            handle = self.launch(tensor, tag)


def ddp_hook(
    communicator: Communicator,
    *,
    group: dist.ProcessGroup | None = None,
    quantization: QuantizationOptions | None = None,
    error_feedback: bool = False,
    algorithm: ReduceAlgorithm | str = ReduceAlgorithm.AUTO,
    first_tag: int = 0,
) -> Callable[[Any, GradBucket], torch.futures.Future[torch.Tensor]]:
    """A hook for `DistributedDataParallel.register_comm_hook`: averages gradients in `group`, then over the peers of `communicator`.

        model = DistributedDataParallel(model)
        model.register_comm_hook(None, pccl.torch.ddp_hook(communicator))

    `group` is the process group of the model; None: the default group. The processes of a group hold one copy of the model together, an island:
    give the communicator of rank r `peer_group=r`. Peers can join and leave between steps, while the model stays wrapped. If one is lost during a
    step, the survivors complete the average. Call `communicator.update_topology()` between steps to admit peers.

    `quantization`, `error_feedback` and `algorithm` apply between peers only. Bucket i uses the tag `first_tag` + i.
    """
    average = _Average(communicator, quantization, error_feedback, algorithm)
    tags = integer(first_tag, "first_tag")
    worker = ThreadPoolExecutor(max_workers=1, thread_name_prefix="pccl-ddp")  # all peers repeat failed averages in one order

    def hook(_: Any, bucket: GradBucket) -> torch.futures.Future[torch.Tensor]:
        tensor, tag = bucket.buffer(), tags + bucket.index()
        future: torch.futures.Future[torch.Tensor] = torch.futures.Future()
        launched: Future[AsyncReduceHandle | None] = Future()

        def launch(inner: Any) -> None:  # while earlier buckets travel, so that the path does not idle between them
            try:
                if inner is not None:
                    inner.value()  # raises if the reduction inside the group has failed
                launched.set_result(average.launch(tensor, tag))
            except Exception as error:
                launched.set_exception(error)

        def finish() -> None:
            try:
                average.finish(launched.result(), tensor, tag)
                future.set_result(tensor)
            except Exception as error:
                future.set_exception(error)  # type: ignore[arg-type]

        size = dist.get_world_size(group)
        if size == 1:
            launch(None)
        else:
            work: Any = dist.all_reduce(tensor.div_(size), group=group, async_op=True)
            work.get_future().add_done_callback(launch)
        worker.submit(finish)
        return future

    # DistributedDataParallel compares them with the types themselves.
    hook.__annotations__ = {"bucket": GradBucket, "return": torch.futures.Future[torch.Tensor]}
    return hook


def fsdp_all_reduce_hook(
    communicator: Communicator, *, quantization: QuantizationOptions | None = None, tag: int = 0
) -> Callable[[torch.Tensor], None]:
    """A hook for `FSDPModule.set_all_reduce_hook`: averages the reduced gradients of each shard over the peers of `communicator`.

        for module in model.modules():
            if isinstance(module, FSDPModule):
                module.set_all_reduce_hook(pccl.torch.fsdp_all_reduce_hook(communicator))

    The processes that share a model are an island: give the communicator of rank r `peer_group=r`. Use one hook for all modules. The rules of
    `ddp_hook` apply.
    """
    average = _Average(communicator, quantization, False, ReduceAlgorithm.AUTO)
    number = integer(tag, "tag")

    def hook(reduce_output: torch.Tensor) -> None:
        average.finish(average.launch(reduce_output, number), reduce_output, number)

    return hook
