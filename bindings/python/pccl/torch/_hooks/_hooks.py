"""Hooks that average gradients over a run while PyTorch keeps its own process groups."""

from __future__ import annotations

import zlib
from collections.abc import Callable
from typing import Any

import torch
import torch.distributed as dist
from torch.distributed import GradBucket  # type: ignore[attr-defined,unused-ignore]

from ..._arguments import flag, instance, integer, optional_instance, parse_enum
from ..._communicator import Communicator
from ..._descriptors import QuantizationOptions
from ..._enums import LossPolicy, ReduceAlgorithm, ReduceOp
from ._ddp_average import BucketAverage
from ._reach import check_reach, hooks
from ._reduction import Reduction
from ._same_model import SameModel

from .._base._torch_private import is_fsdp, name_in_fsdp
from .._base._introspection import reduced_by_fsdp
_LAST_TAG = 2**63 - 3


def _average(communicator: Communicator, quantization: QuantizationOptions | None, error_feedback: bool, algorithm: ReduceAlgorithm | str) -> Reduction:
    return Reduction(
        instance(communicator, Communicator, "communicator"), op=ReduceOp.AVG, on_peer_loss=LossPolicy.REPAIR,
        quantization_options=optional_instance(quantization, QuantizationOptions, "quantization"),
        error_feedback=flag(error_feedback, "error_feedback"), algorithm=parse_enum(ReduceAlgorithm, algorithm, "algorithm"),
    )


def _same_model(communicator: Communicator, tag: int) -> SameModel:
    """Its tag is as far from the end of the programs' tags as the hook's is from the beginning."""
    return SameModel(Reduction(communicator, op=ReduceOp.MAX), abs(_LAST_TAG - tag))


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
    step, the survivors complete the average. Call `sync_training` between steps to admit peers and give them the run's state. If the peers'
    parameters differ in a peer's first two steps, the backward pass raises RuntimeError.

    `quantization`, `error_feedback` and `algorithm` apply between peers only. Each 25 MiB of gradients use one tag, from `first_tag` on.
    """
    tags = integer(first_tag, "first_tag")
    buckets = BucketAverage(_average(communicator, quantization, error_feedback, algorithm), _same_model(communicator, tags), group, tags)

    def hook(_: Any, bucket: GradBucket) -> torch.futures.Future[torch.Tensor]:
        return buckets.add(bucket)

    # DistributedDataParallel compares them with the types themselves.
    hook.__annotations__ = {"bucket": GradBucket, "return": torch.futures.Future[torch.Tensor]}
    hooks.add(hook)
    return hook


def fsdp_all_reduce_hook(
    communicator: Communicator, *, quantization: QuantizationOptions | None = None, tag: int = 0
) -> Callable[[torch.Tensor], None]:
    """A hook for `FSDPModule.set_all_reduce_hook`: averages the reduced gradients of each shard over the peers of `communicator`.

    That method applies to one module and not to its sharded children, so prefer `set_fsdp_hook`. The processes that share a model are an
    island: give the communicator of rank r `peer_group=r`. The rules of `ddp_hook` apply.
    """
    average = _average(communicator, quantization, False, ReduceAlgorithm.AUTO)
    number = integer(tag, "tag")
    same_model = _same_model(communicator, number)

    def hook(reduce_output: torch.Tensor) -> None:
        reduced = reduced_by_fsdp()
        identity = zlib.crc32(repr([(name_in_fsdp(one), one.sharded_size) for one in reduced]).encode())
        check = reduced and same_model.begin([one.sharded_param for one in reduced], identity)
        try:
            average.finish(average.launch(reduce_output, number), reduce_output, number)
        finally:
            if check:
                check()

    hooks.add(hook)
    return hook


def set_fsdp_hook(model: torch.nn.Module, communicator: Communicator, *, quantization: QuantizationOptions | None = None, tag: int = 0) -> None:
    """Gives `fsdp_all_reduce_hook` to every module of `model` to which `fully_shard` was applied.

        pccl.torch.set_fsdp_hook(model, pccl.torch.Island().communicator)

    Raises ValueError if the model has no such module, or a trained parameter that FSDP2 does not shard.
    """
    modules: list[Any] = [module for module in instance(model, torch.nn.Module, "model").modules() if is_fsdp(module)]
    if not modules:
        raise ValueError("invalid argument: model has no module of FSDP2. Call fully_shard first")
    hook = fsdp_all_reduce_hook(communicator, quantization=quantization, tag=tag)
    for module in modules:
        module.set_all_reduce_hook(hook)
    check_reach(model)
