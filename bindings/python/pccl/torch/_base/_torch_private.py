"""Wraps the private names of PyTorch that this package uses. A new release of PyTorch can change each of them.

Only the backend of torch.distributed (_backend/) uses others, because it derives from PyTorch's internal classes."""

from __future__ import annotations

import datetime
from collections.abc import Callable
from typing import Any

import torch
import torch.distributed as dist


def children_of(module: torch.nn.Module) -> dict[str, Any]:
    return module._modules


def parameters_of(module: torch.nn.Module) -> dict[str, Any]:
    """Returns the dictionary of the module's direct parameters. It is not a copy, so it shows later changes."""
    return module._parameters


def buffers_of(module: torch.nn.Module) -> dict[str, Any]:
    """Returns the dictionary of the module's direct buffers. It is not a copy, so writing to it changes the module."""
    return module._buffers


def is_persistent(module: torch.nn.Module, buffer: str) -> bool:
    return buffer not in module._non_persistent_buffers_set


def own_state_of(module: torch.nn.Module) -> dict[str, Any]:
    """Returns the module's entries of `state_dict` without those of its children. The result is empty unless the module's class
    customizes what it saves."""
    kind = type(module)
    state = dict[str, Any]()
    if any(getattr(kind, name) is not getattr(torch.nn.Module, name) for name in ("_save_to_state_dict", "get_extra_state")):
        module._save_to_state_dict(state, "", False)
    return state


def has_overlap(tensor: torch.Tensor) -> bool:
    return torch._debug_has_internal_overlap(tensor) == 1


def version_of(tensor: torch.Tensor) -> int:
    """Returns a counter that grows with each in-place change of the tensor."""
    return tensor._version


def multiply_each(tensors: list[torch.Tensor], factor: float | torch.Tensor) -> None:
    """Multiplies dense tensors in place, with few kernel launches. They must have the same device and type."""
    torch._foreach_mul_(tensors, factor)


def norm_of_each(tensors: list[torch.Tensor], order: float) -> list[torch.Tensor]:
    """Returns the norm of each tensor. The tensors must be dense, and have the same device and type."""
    return list(torch._foreach_norm(tensors, order))


def call_in_forked_workers(function: Callable[[], None]) -> None:
    """Makes each forked DataLoader worker call `function` right after it has set PyTorch's signal handlers."""
    module: Any = torch.utils.data._utils.signal_handling
    set_handlers = module._set_worker_signal_handlers

    def both() -> None:
        set_handlers()
        function()

    module._set_worker_signal_handlers = both


def has_step_hooks(optimizer: Any) -> bool:
    """Returns whether step hooks can be registered on the optimizer. They cannot on a wrapper that derives from Optimizer without
    calling its constructor."""
    return hasattr(optimizer, "_optimizer_step_post_hooks")


def call_first_after_step(optimizer: Any, hook: Any) -> Any:
    """Registers a hook that runs after each optimizer step, before the program's own hooks. Returns its handle."""
    handle = optimizer.register_step_post_hook(hook)
    optimizer._optimizer_step_post_hooks.move_to_end(handle.id, last=False)
    return handle


def forget_workers(loader: Any) -> None:
    """Drops a DataLoader's persistent workers, which have an old copy of the data set. The next iteration starts new ones."""
    loader._iterator = None


def set_iterator_factory(loader: Any, make: Callable[[], Any] | None) -> None:
    """Makes a DataLoader call `make` when it needs a new iterator with new workers. Passing None restores its own method."""
    if make is None:
        vars(loader).pop("_get_iterator", None)
    else:
        loader._get_iterator = make


def new_iterator(loader: Any) -> Any:
    """Starts the loader's workers, which get their copies of the data set before this returns."""
    return loader._get_iterator()


def resume_prefetching(iterator: Any, batches: int) -> bool:
    """Makes a DataLoader's iterator prefetch `batches` more batches, which its sampler could not provide earlier. Returns False
    if the iterator does not prefetch."""
    if not hasattr(iterator, "_try_put_index"):
        return False
    for _ in range(batches):
        iterator._try_put_index()
    return True


def tree_unflatten(leaves: list[Any], structure: Any) -> Any:
    return torch.utils._pytree.tree_unflatten(leaves, structure)


def is_flat_fsdp(module: torch.nn.Module) -> bool:
    return hasattr(module, "_flat_param")


def is_fsdp(module: torch.nn.Module) -> bool:
    """Returns whether `fully_shard` was applied to the module."""
    return any(kind.__name__ == "FSDPModule" for kind in type(module).__mro__)


def groups_of_fsdp(module: Any) -> list[Any]:
    """Returns the groups of parameters that FSDP2 gathers and reduces for one module, without those of its sharded children."""
    return list(module._get_fsdp_state()._fsdp_param_groups)


def await_gathers(module: Any) -> None:
    """Completes the all-gathers of an FSDP2 module that the program has begun early, so that `reshard` drops their results."""
    for group in groups_of_fsdp(module):
        group.wait_for_unshard()


def hooks_of_fsdp(module: Any) -> list[tuple[Any, list[torch.nn.Parameter]]]:
    """Returns each all-reduce hook of an FSDP2 module, or None, with the parameters whose gradients it gets."""
    return [(group._all_reduce_hook, [one.sharded_param for one in group.fsdp_params]) for group in groups_of_fsdp(module)]


def hooks_of_ddp(wrapper: Any) -> list[Any]:
    return [hook for hook, _ in wrapper._comm_hooks]


def shards_of(module: Any) -> dict[int, torch.nn.Parameter]:
    """Returns the shard of each parameter of an FSDP module that is unsharded now, by the `id` of the unsharded parameter. A
    forward pass can leave parameters unsharded."""
    try:
        whole = [one for group in groups_of_fsdp(module) if not group.is_sharded for one in group.fsdp_params]
        return {id(parameters_of(one._module_info.module)[one._module_info.param_name]): one.sharded_param for one in whole}
    except AttributeError as error:
        raise RuntimeError(
            f"the shards of the model cannot be found: FSDP of PyTorch {torch.__version__} has no '{error.name}'. "
            "Use a version that PCCL supports"
        ) from error


def ranks_of_fsdp(model: Any) -> list[int]:
    """Returns the ranks among which FSDP2 averages this process's gradients, or an empty list if they are not known."""
    groups = (group for module in model.modules() if is_fsdp(module) for group in groups_of_fsdp(module))
    # Experts can be sharded over a part of the ranks that read different batches.
    return max((group.mesh_info.mesh.mesh.flatten().tolist() for group in groups), key=len, default=[])


def name_in_fsdp(parameter: Any) -> Any:
    return parameter._param_fqn


def default_group() -> dist.ProcessGroup:
    return dist.distributed_c10d._get_default_group()


def group_tables() -> Any:
    """Returns PyTorch's registry of all process groups, which has `group_count`, `pg_map` and `pg_group_ranks`."""
    return dist.distributed_c10d._world


def require_reconfigure() -> None:
    """Raises RuntimeError if this PyTorch cannot change the members of a process group."""
    if not hasattr(dist, "_reconfigure"):
        raise RuntimeError(
            f"reconfigure failed: PyTorch {torch.__version__} has no torch.distributed._reconfigure. Upgrade PyTorch"
        )


def reconfigure_group(group: dist.ProcessGroup, uuid: int, handles: list[str], timeout: datetime.timedelta) -> None:
    """Gives a process group the members with these handles, and returns when all of them have come."""
    dist.distributed_c10d._reconfigure(uuid, handles, group, timeout).wait()


def cxx11_abi() -> int:
    return int(torch._C._GLIBCXX_USE_CXX11_ABI)


def offset_of_shard(tensor: Any) -> list[int]:
    """Returns the index at which this process's shard begins in each dimension of a DTensor."""
    from torch.distributed.checkpoint.planner_helpers import _create_chunk_list

    [chunk] = _create_chunk_list(tensor)
    return list(chunk.offsets)
