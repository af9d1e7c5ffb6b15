"""Notices that two machines train on the same batches, if their programs read data that the run cannot divide."""

from __future__ import annotations

import zlib
from collections.abc import Iterator, Mapping
from typing import Any

import torch

from ...._pccl import StepReport
from ..._base._launcher import refusal
from ..._model._encoding import bytes_of
from ..._model._program_state import ProgramState, Scope
from ..._trainer._calls import RunCalls

_STEPS = 3
_MOST_ELEMENTS = 4096


def _tensors_in(value: Any) -> Iterator[torch.Tensor]:
    if type(value) is torch.Tensor and value.layout is torch.strided and not value.is_meta and not value.is_nested:
        yield value
    elif isinstance(value, Mapping | list | tuple):
        for one in value.values() if isinstance(value, Mapping) else value:
            yield from _tensors_in(one)


def _checksum(tensor: torch.Tensor) -> int:
    spread = tensor.detach().flatten()[:: 1 + tensor.numel() // _MOST_ELEMENTS]
    return zlib.crc32(bytes(bytes_of(spread.clone(memory_format=torch.contiguous_format)).tolist()))


class SameBatches:
    """Hashes the model's first input in each of the program's first steps."""

    def __init__(self, calls: RunCalls, program: ProgramState) -> None:
        self._calls = calls
        self._inputs: list[int] = []
        self._steps = 0
        self._hooks: list[Any] = []
        digests = {"own": 0, "member": 0}
        self._digests = digests
        """The hashes of all those inputs. One is 0 until it is complete, and if the inputs do not change from step to step."""
        program.add("first batches", Scope.RUN, lambda: digests["own"], lambda digest: digests.update(member=digest))

    def watch(self, model: torch.nn.Module) -> None:
        # A framework can call the model's layers without the model itself.
        modules = [one for one in (model, *model.children()) if not isinstance(one, torch.jit.ScriptModule)]
        self._hooks += [one.register_forward_pre_hook(self._note_input, with_kwargs=True) for one in modules]

    def _note_input(self, module: torch.nn.Module, arguments: Any, named: Any) -> None:
        if not torch.compiler.is_compiling() and torch.is_grad_enabled() and len(self._inputs) == self._steps:
            self._inputs.append(hash(tuple(map(_checksum, _tensors_in((arguments, named))))))

    def note_step(self) -> None:
        """Raises if the first inputs equal those of the member that has admitted this peer.

        Machines that begin together have no inputs yet, so the C++ trainer compares theirs."""
        self._steps += 1
        if self._steps < _STEPS or not self._hooks:
            return
        self.close()
        if len(set(self._inputs)) < _STEPS:
            return
        self._digests["own"] = hash(tuple(self._inputs)) % 2**60 + 1
        self._calls.report(StepReport(first_batches=self._digests["own"]))
        if self._digests["own"] == self._digests["member"]:
            raise refusal(
                ValueError(
                    "this machine trains on the same batches as a member. Let the run divide the data: give it max_steps instead "
                    "of total_steps or share_epochs=False, and pass your stream as the loader or take your files from "
                    "peer.shards(files). Or give each machine its own data"
                )
            )

    def close(self) -> None:
        while self._hooks:
            self._hooks.pop().remove()
