"""Copies the program's loader, so that PCCL can give it another data set without changing the original."""

from __future__ import annotations

import functools
from typing import Any

import torch
from torch.utils.data import DataLoader, default_collate

from ..._base._termination import begin_worker, is_under_runner
from ..._base._torch_private import forget_workers


def copy_of(loader: Any, **attributes: Any) -> Any:
    """Returns a loader of the same class with workers of its own."""
    made = object.__new__(type(loader))
    vars(made).update(vars(loader) | attributes)
    forget_workers(made)
    if is_under_runner():
        made.worker_init_fn = functools.partial(begin_worker, loader.worker_init_fn)
    return made


def can_reuse_memory(loader: Any) -> bool:
    """Returns whether the next batch can overwrite the last one, because the program's own code makes them in this process."""
    is_plain = type(loader) is DataLoader and (loader.num_workers > 0 or loader.collate_fn is default_collate)
    return not is_plain


def detached(batch: Any) -> Any:
    """Returns the batch with copies of its tensors and arrays. PCCL reads ahead, which the loop alone need not do."""
    if type(batch) is dict:
        return {name: detached(value) for name, value in batch.items()}
    if type(batch) in (list, tuple):
        return type(batch)(map(detached, batch))
    if isinstance(batch, torch.Tensor) and not (batch.is_cpu and batch.is_pinned()):
        return batch.clone()
    return batch.copy() if type(batch).__name__ == "ndarray" else batch
