"""Admits newcomers to a run that averages gradients, and gives them its parameters, optimizer state and step."""

from __future__ import annotations

import copy
import io
import pickle
import re
import weakref
from typing import Any

import torch

from .._arguments import instance, integer
from .._communicator import Communicator
from .._descriptors import SharedState, TensorInfo
from .._enums import ReduceOp, Result, SharedStateSyncStrategy
from .._errors import PCCLError
from . import _entry
from ._reduction import ATTEMPTS, Reduction
from ._same_model import local
from ._trainer import _is_connected

_TAG = 2**63 - 2
_LAST_STEP, _RANK_BITS = 2**36, 24
_synced: weakref.WeakKeyDictionary[Communicator, tuple[Any, int]] = weakref.WeakKeyDictionary()
"""The id under which a communicator has had the run's state, and the revision of that."""


def sync_training(
    communicator: Communicator, model: torch.nn.Module, optimizer: torch.optim.Optimizer, step: int, *, scheduler: Any = None
) -> int:
    """Makes this peer's training the run's, and returns the run's step. For programs with `ddp_hook` or `fsdp_all_reduce_hook`.

    Every peer calls it before its first step, and then before the same steps as the others. It connects the communicator and
    admits peers that wait. A newcomer receives the parameters, the buffers, and the states of the optimizer and the scheduler.
    Peers that begin a run together take those of the peer with the highest `step`. Without a newcomer, it costs two round trips.
    A newcomer that cannot take the state of the optimizer or the scheduler closes its communicator, and the members continue.

    Raises:
        PCCLError: INVALID_USAGE if this peer's model differs in names, shapes or types from the run's. Also at a newcomer,
            if the run's optimizer or scheduler keeps objects other than tensors, numbers, strings and containers of them.
    """
    instance(communicator, Communicator, "communicator")
    step = integer(step, "step", 0, _LAST_STEP)
    if not _is_connected(communicator):
        if _entry.processes() > 1 and communicator._arguments["island"] is None:
            raise ValueError(
                "invalid argument: the run must admit the processes of torch.distributed together, and communicator belongs to "
                "no island. Pass pccl.torch.Island(master).communicator"
            )
        communicator.connect()
    while True:
        step = _share_if_needed(communicator, model, optimizer, scheduler, step)
        if not communicator.are_peers_pending():
            return step
        communicator.update_topology()


def _share_if_needed(communicator: Communicator, model: Any, optimizer: Any, scheduler: Any, step: int) -> int:
    greatest, own = Reduction(communicator, op=ReduceOp.MAX), communicator.peer_id()
    known_as, revision = _synced.get(communicator, (None, 0))
    is_new = known_as != own
    # All groups must choose the same island.
    island = communicator._arguments["island"]
    rank = -(island[0] if island else int.from_bytes(own.bytes[8:], "big")) % 2**_RANK_BITS
    claim = ((not is_new) * 2 * _LAST_STEP + step) << _RANK_BITS | rank
    for attempt in range(1, ATTEMPTS + 1):
        words = torch.tensor([is_new, claim], dtype=torch.int64, device="cpu")
        greatest.finish(greatest.launch(words, _TAG), words, _TAG)
        anyone_is_new, best = words.tolist()
        if not anyone_is_new or len(communicator.members()) == 1:
            break
        try:
            holds = claim == best or not is_new
            description = _from_one_peer(greatest, _describe(optimizer, scheduler, step) if claim == best else b"")
            if description is None:
                continue
            if not holds:
                _adopt_or_leave(communicator, description, optimizer, scheduler)
            revision = _share_tensors(communicator, _tensors_of(model, optimizer), holds, revision + 1 if holds else 0)
            step = (best >> _RANK_BITS) % (2 * _LAST_STEP)
            break
        except PCCLError as error:
            if error.result != Result.RANK_CONNECTION_LOST or attempt == ATTEMPTS:
                raise
    _synced[communicator] = own, revision
    return step


def _from_one_peer(greatest: Reduction, own: bytes) -> bytes | None:
    """The bytes of the one peer that passes some. None if it was lost."""
    size = torch.tensor([len(own)], dtype=torch.int64, device="cpu")
    greatest.finish(greatest.launch(size, _TAG), size, _TAG)
    data = bytearray(own + b"\1") if own else bytearray(int(size) + 1)
    view = torch.frombuffer(data, dtype=torch.uint8)
    greatest.finish(greatest.launch(view, _TAG), view, _TAG)
    return bytes(data[:-1]) if data[-1] else None


def _is_large(value: Any) -> bool:
    return isinstance(value, torch.Tensor) and value.ndim > 0


def _plain(value: Any) -> Any:
    """A copy with Python's numbers in place of NumPy's, which `torch.load(weights_only=True)` refuses."""
    if type(value).__module__ == "numpy" and getattr(value, "ndim", None) == 0:
        return value.item()
    if type(value) in (list, tuple):
        return type(value)(map(_plain, value))
    if isinstance(value, dict):
        same_kind = copy.copy(value)  # MultiStepLR needs its Counter
        same_kind.clear()
        for key, one in value.items():
            same_kind[_plain(key)] = _plain(one)
        return same_kind
    return value


def _describe(optimizer: Any, scheduler: Any, step: int) -> bytes:
    """Everything but the large tensors, for which it has shapes and types. Or the reason why that cannot be written."""
    file = io.BytesIO()
    try:
        torch.save(_plain(_small_state(optimizer, scheduler, step)), file)
    except Exception as error:  # a member must not fail because of a newcomer
        torch.save({"failure": f"{type(error).__name__}: {error}"}, file := io.BytesIO())
    return file.getvalue()


def _small_state(optimizer: Any, scheduler: Any, step: int) -> dict[str, Any]:
    state = optimizer.state_dict()
    entries = state["state"].items()
    return {
        "step": step,
        "groups": state["param_groups"],
        "small": {number: {key: value for key, value in entry.items() if not _is_large(value)} for number, entry in entries},
        "large": [(n, key, tuple(one.shape), one.dtype) for n, entry in entries for key, one in entry.items() if _is_large(one)],
        "scheduler": scheduler and scheduler.state_dict(),
    }


def _parameters_of(optimizer: Any) -> list[torch.Tensor]:
    return [parameter for group in optimizer.param_groups for parameter in group["params"]]


def _read(description: bytes) -> dict[str, Any]:
    """Never runs code of the sender."""
    try:
        run: dict[str, Any] = torch.load(io.BytesIO(description), map_location="cpu", weights_only=True)
    except pickle.UnpicklingError as error:
        refused = re.search(r"GLOBAL ([\w.]+)", str(error))
        run = {"failure": f"it contains {refused[1] if refused else 'an object'}, which is not safe to load"}
    if "failure" in run:
        raise PCCLError(
            Result.INVALID_USAGE,
            "sync_training",
            f"the state of the run's optimizer and scheduler cannot be received: {run['failure']}. Keep only tensors, numbers, "
            "strings, lists and dictionaries in their state_dict()",
        )
    return run


def _adopt_or_leave(communicator: Communicator, description: bytes, optimizer: Any, scheduler: Any) -> None:
    try:
        _adopt(_read(description), optimizer, scheduler)
    except Exception:
        communicator.close()  # or the members would wait for this peer
        raise


def _adopt(run: dict[str, Any], optimizer: Any, scheduler: Any) -> None:
    parameters, state = _parameters_of(optimizer), run["small"]
    # load_state_dict() casts tensors to the type of their parameter, but the members can have float32 state for 16-bit ones.
    exact = [(number, key, one) for number, entry in state.items() for key, one in entry.items() if torch.is_tensor(one)]
    for number, key, shape, dtype in run["large"]:
        like = parameters[number]  # a sharded parameter has sharded state
        state[number][key] = torch.zeros_like(like, dtype=dtype) if like.shape == shape else torch.zeros(shape, dtype=dtype)
        exact.append((number, key, state[number][key]))
    optimizer.load_state_dict({"state": state, "param_groups": run["groups"]})
    for number, key, tensor in exact:
        entry = optimizer.state[parameters[number]]
        if torch.is_tensor(entry.get(key)) and entry[key].dtype != tensor.dtype:
            entry[key] = tensor.to(entry[key].device)
    if scheduler is not None and run["scheduler"] is not None:
        scheduler.load_state_dict(run["scheduler"])


def _tensors_of(model: Any, optimizer: Any) -> dict[str, torch.Tensor]:
    named = {name: tensor for name, tensor in [*model.named_parameters(), *model.named_buffers()]}
    for number, parameter in enumerate(_parameters_of(optimizer)):
        entry = optimizer.state.get(parameter, {})
        named.update({f"optimizer.{number}.{key}": entry[key] for key in sorted(entry) if _is_large(entry[key])})
    return {name: local(tensor) for name, tensor in named.items() if local(tensor).numel()}


def _share_tensors(communicator: Communicator, tensors: dict[str, torch.Tensor], holds: bool, revision: int) -> int:
    dense = {name: tensor.contiguous() for name, tensor in tensors.items()}
    state = SharedState([TensorInfo(tensor, name) for name, tensor in dense.items()])
    state.revision = revision
    strategy = SharedStateSyncStrategy.ENFORCE_POPULAR if holds else SharedStateSyncStrategy.RECEIVE_ONLY
    communicator.sync_shared_state(state, strategy)
    for name, tensor in tensors.items():
        if dense[name] is not tensor:
            tensor.copy_(dense[name])
    return state.revision
