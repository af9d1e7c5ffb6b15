"""One call while it is launched: checks and prepares tensors, and starts the library's operations. See ../_backend/call.h."""

from __future__ import annotations

import itertools
import math
from collections.abc import Sequence
from typing import Any

import torch
from torch import Tensor

from ... import _pccl
from ..._descriptors import reduce_spec
from ..._enums import ReduceOp, Result
from ..._errors import PCCLError
from ..._tensors import Staged, view
from .._process_group._quantization import LEAST_ELEMENTS
from .group import Deadline
from .order import overlap, span
from .work import Work

_NUMBERS = {
    torch.uint8, torch.int8, torch.uint16, torch.int16, torch.uint32, torch.int32, torch.uint64, torch.int64, torch.float16, torch.bfloat16,
    torch.float32, torch.float64,
}
_OPERATORS = {
    "SUM": ReduceOp.SUM, "PREMUL_SUM": ReduceOp.SUM, "AVG": ReduceOp.AVG, "PRODUCT": ReduceOp.PROD, "MIN": ReduceOp.MIN, "MAX": ReduceOp.MAX,
    "BAND": ReduceOp.BIT_AND, "BOR": ReduceOp.BIT_OR, "BXOR": ReduceOp.BIT_XOR,
}
_LOOK_MS = 200
"""The interval at which the thread of a message checks whether the group has ended."""


def require(condition: object, text: str) -> None:
    if not condition:
        raise RuntimeError(f"pccl: {text}")


def flat(tensor: Tensor) -> Tensor:
    """The elements in their logical order, in one dimension with stride 1."""
    return tensor.detach().resolve_conj().resolve_neg().contiguous().as_strided((tensor.numel(),), (1,))


def _copy(to: Tensor, source: Tensor) -> None:
    """Writes as the library does, without a change of the version that autograd checks."""
    to.data.copy_(source)


def _apart(source: Tensor, to: Tensor, in_place: int | None = None) -> Tensor:
    """`source`, or a copy if it overlaps `to`. `in_place`: the distance in bytes from `to` that the library allows."""
    read, written = span(source), span(to)
    return source.clone() if overlap(read, written) and read[0] - written[0] != in_place else source


def _await_stream(tensor: Tensor) -> None:
    """The library does not order a receive after the kernels that use its tensor."""
    if tensor.is_cuda:
        torch.cuda.current_stream(tensor.device).synchronize()


def _view(tensor: Tensor, work: Work | None) -> _pccl.View:
    """`work` writes the tensor. A copy in host memory goes back to it before the other copies of that work."""
    made = view(tensor, "the tensor", writable=work is not None)
    if work and isinstance(made, Staged):
        work.after.insert(0, made.settle)
    return made


def _movable(tensor: Tensor, work: Work | None = None) -> _pccl.View:
    return _view(tensor if tensor.dtype in _NUMBERS else tensor.view(torch.uint8), work)


def _combinable(tensor: Tensor, work: Work | None = None) -> _pccl.View:
    return _view(torch.view_as_real(tensor) if tensor.is_complex() else tensor, work)


def _operand(tensor: Tensor, op: Any) -> tuple[Tensor, ReduceOp]:
    """This rank's input of a reduction, and the library's operator."""
    name = op.op.name
    require(name in _OPERATORS, "unknown ReduceOp. Use SUM, AVG, PRODUCT, MIN, MAX, BAND, BOR or BXOR")
    how = _OPERATORS[name]
    if tensor.dtype == torch.bool:
        require(name not in ("AVG", "PREMUL_SUM"), "booleans have no average. Convert the tensor to a number type")
    elif tensor.is_complex():
        require(how in (ReduceOp.SUM, ReduceOp.AVG), "complex numbers support only SUM and AVG")
    else:
        require(tensor.dtype in _NUMBERS, f"cannot combine {tensor.dtype}. Convert the tensor to float32 or another number type")
        require(how < ReduceOp.BIT_AND or not tensor.is_floating_point(), f"BAND, BOR and BXOR combine integers, not {tensor.dtype}")
    return (tensor * float(op.factor)).to(tensor.dtype) if name == "PREMUL_SUM" else tensor, how


def _check_types(*tensors: Tensor) -> None:
    types = {tensor.dtype for tensor in tensors}
    require(len(types) == 1, f"the tensors have the types {types}. Give all the same type")


class Call:
    """The parameters `to` and `source` are flat tensors. In a group of one, `group` is None."""

    def __init__(self, work: Work, rank: int, size: int) -> None:
        self.work, self.group, self.rank, self.size = work, work.group, rank, size
        self._staged = False
        """All results pass through copies."""

    def output(self, tensor: Tensor) -> Tensor:
        """The flat tensor, or a copy that is copied back afterwards."""
        to = flat(tensor).clone() if self._staged else flat(tensor)
        if to.data_ptr() != tensor.data_ptr():
            self.work.after.append(lambda: tensor.copy_(to.view(tensor.shape)))
        return to

    def apart(self, tensor: Tensor) -> Tensor:
        """Returns flat room for the elements of `tensor`, which is written only if the call succeeds."""
        to = tensor.new_empty(tensor.numel())
        self.work.after.append(lambda: _copy(tensor, to.view(tensor.shape)))
        return to

    def separate(self, outputs: Sequence[Tensor], inputs: Sequence[Tensor]) -> None:
        """For the pairs of a coalesced call, which run at the same time: no pair may write memory that another one uses."""
        if len(outputs) > 1:
            pairs = [(span(output), span(tensor)) for output, tensor in zip(outputs, inputs)]
            self._staged = any(overlap(one[0], other[0]) or overlap(one[0], other[1]) for one, other in itertools.permutations(pairs, 2))

    def outputs(self, tensors: Sequence[Tensor]) -> Tensor:
        """A flat tensor whose parts are copied afterwards to these tensors, one for each rank."""
        counts = self.counts(tensors)
        to = tensors[0].new_empty(sum(counts))
        self.work.after.append(lambda: [tensor.copy_(part.view(tensor.shape)) for tensor, part in zip(tensors, to.split_with_sizes(counts))])
        return to

    def counts(self, tensors: Sequence[Tensor]) -> list[int]:
        require(len(tensors) == self.size, f"pass one tensor for each of the {self.size} ranks, not {len(tensors)}")
        _check_types(*tensors)
        return [tensor.numel() for tensor in tensors]

    def counts_of_rows(self, tensor: Tensor, splits: list[int]) -> list[int]:
        rows = len(tensor) if tensor.dim() else 1
        require(splits or rows % self.size == 0, f"{self.size} ranks cannot share {rows} rows equally. Pass split sizes")
        splits = splits or [rows // self.size] * self.size
        require(len(splits) == self.size and min(splits) >= 0 and sum(splits) == rows, f"the sizes {splits} do not split {rows} rows among {self.size} ranks")
        return [split * math.prod(tensor.shape[1:]) for split in splits]

    def _spec(self, like: _pccl.View, op: ReduceOp = ReduceOp.SUM, source: Tensor | None = None) -> _pccl.ReduceSpec:
        """`source`: the input of a call to which the group's quantization applies."""
        assert self.group
        rounds = source is not None and source.is_floating_point() and op in (ReduceOp.SUM, ReduceOp.AVG) and len(source) >= LEAST_ELEMENTS
        spec = reduce_spec(op, next(self.group.tags), None, self.group.quantization if rounds else None, stream=like.stream or None)
        spec.membership = self.group.membership
        return spec

    def _shard(self, part: _pccl.View) -> tuple[int, int, int, int, int]:
        assert self.group
        return self.rank * part.count, part.count, self.group.membership, self.size, self.rank

    def _add(self, operation: _pccl.Operation) -> None:
        assert self.group
        library = self.group.library
        self.work.waits.append(lambda deadline: _check(*library.wait(operation, deadline.left_s())[:2]))

    def _check_parts(self, whole: Tensor, part: Tensor) -> None:
        _check_types(whole, part)
        require(len(whole) == self.size * len(part), f"the whole tensor has {len(whole)} elements. It needs {self.size} times the {len(part)} of a part")

    def _compare_empty(self) -> None:
        """Makes an empty gather in place of a call without elements, because the library accepts a count of 0 there.
        If another rank passes elements, the calls differ and fail."""
        none = torch.empty(0, dtype=torch.uint8, device="cpu")
        self.rooted("gather", [[none] * self.size] if self.rank == 0 else [], none, 0)

    def broadcast(self, to: Tensor, root: int) -> None:
        if self.group and not len(to):
            self._compare_empty()
        elif self.group:
            peer, data = self.group.id_of(root), _movable(to, self.work)
            self._add(self.group.library.broadcast_async(data, self._spec(data), peer))

    def reduce(self, to: Tensor, op: Any, root: int | None = None) -> None:
        """Without a root, every rank gets the result."""
        source, how = _operand(to, op)
        if not self.group:
            _copy(to, source)
            return
        if not len(to):
            self._compare_empty()
            return
        send, recv = _combinable(source), _combinable(to, self.work)
        if root is None:
            self._add(self.group.library.all_reduce_async(send, recv, self._spec(send, how, source), send.count))
        else:
            peer = self.group.id_of(root)
            self._add(self.group.library.reduce_async(send, recv if root == self.rank else None, self._spec(send, how), peer))

    def reduce_sparse(self, tensor: Tensor) -> None:
        """The ranks' numbers of entries differ, so all entries are gathered, and every rank adds them in the order of ranks."""
        own, entries = tensor.coalesce(), torch.empty(self.size, dtype=torch.int64, device="cpu")
        self.all_gather(entries, entries.new_tensor([own._nnz()]))
        self.work.await_library()

        def gather(part: Tensor) -> Tensor:
            rows = part.new_empty((int(entries.sum()), *part.shape[1:]))
            self.all_to_all(flat(rows), flat(part), self.counts_of_rows(rows, entries.tolist()), None)
            return rows

        indices, values = gather(own._indices().t()), gather(own._values())
        self.work.after.append(lambda: tensor.copy_(torch.sparse_coo_tensor(indices.t(), values, tensor.shape, check_invariants=False).coalesce()))

    def all_gather(self, to: Tensor, source: Tensor) -> None:
        self._check_parts(to, source)
        source = _apart(source, to, self.rank * source.nbytes)
        if not self.group:
            _copy(to, source)
        elif not len(to):
            self._compare_empty()
        else:
            send, recv = _movable(source), _movable(to, self.work)
            self._add(self.group.library.all_gather_async(send, recv, self._spec(recv), recv.count, self._shard(send)))

    def reduce_scatter(self, to: Tensor, source: Tensor, op: Any) -> None:
        self._check_parts(source, to)
        source, how = _operand(source, op)
        source = _apart(source, to, -self.rank * to.nbytes)
        if not self.group:
            _copy(to, source)
        elif not len(to):
            self._compare_empty()
        else:
            send, recv = _combinable(source), _combinable(to, self.work)
            self._add(self.group.library.reduce_scatter_async(send, recv, self._spec(recv, how, source), send.count, self._shard(recv)))

    def _parts(self, tensor: Tensor, counts: list[int] | None) -> list[tuple[bytes, int, int]]:
        """Consecutive parts with these numbers of elements, by rank. None: the whole tensor for each rank."""
        assert self.group
        each = 1 if tensor.dtype in _NUMBERS else tensor.itemsize
        if counts is None:
            return [(peer, 0, len(tensor) * each) for peer in self.group.ids]
        return [(peer, first * each, count * each) for peer, first, count in zip(self.group.ids, itertools.accumulate(counts, initial=0), counts)]

    def all_to_all(self, to: Tensor, source: Tensor, receives: list[int], sends: list[int] | None) -> None:
        _check_types(to, source)
        source = _apart(source, to)
        if not self.group:
            _copy(to, source)
            return
        send, recv = _movable(source), _movable(to, self.work)
        self._add(self.group.library.exchange_async("all_to_all", send, recv, self._spec(recv), 1, None, self._parts(source, sends), self._parts(to, receives)))

    def rooted(self, kind: str, lists: list[list[Tensor]], part: Tensor, root: int) -> None:
        """A "gather" or a "scatter". `part` is flat."""
        require(len(lists) == (root == self.rank), f"pass the list of tensors of a {kind} at the root, and nowhere else")
        counts, whole = [len(part)] * self.size, None
        if lists:
            require(self.counts(lists[0]) == counts, f"all tensors of a {kind} need the same size")
            _check_types(lists[0][0], part)
            whole = self.outputs(lists[0]) if kind == "gather" else torch.cat([flat(tensor) for tensor in lists[0]])
        if not self.group:
            assert whole is not None
            to, source = (whole, part) if kind == "gather" else (part, whole)
            _copy(to, source)
            return
        peer, parts = self.group.id_of(root), self._parts(part, counts)
        own = _movable(part, self.work if kind == "scatter" else None)
        all_parts = None if whole is None else _movable(whole, self.work if kind == "gather" else None)
        send, recv = (own, all_parts) if kind == "gather" else (all_parts, own)
        self._add(self.group.library.exchange_async(kind, send, recv, self._spec(own), own.count, peer, parts, parts))

    def send(self, source: Tensor, rank: int, tag: int) -> None:
        group = self.group
        require(group and rank != self.rank, f"cannot send to rank {rank} from rank {self.rank}")
        assert group
        post = group.library.post(group.id_of(rank), _movable(source), tag % 2**64, True, self.work.limit.total_seconds())
        self.work.awaited = group.names[rank]

        def wait(_: Deadline) -> None:
            while not (outcome := group.library.await_post(post, _LOOK_MS / 1000)):
                pass  # the library reads the tensor until the outcome is known, even if the group has ended
            _check(*outcome)

        self.work.waits.append(wait)

    def receive(self, to: Tensor, rank: int | None, tag: int) -> None:
        group = self.group
        require(group and rank != self.rank, f"cannot receive from rank {rank} at rank {self.rank}")
        assert group
        _await_stream(to)
        memory = _movable(to, self.work)
        number = group.library.recv_async(None if rank is None else group.id_of(rank), memory, tag % 2**64)
        group.receiving[number] = memory
        if rank is not None:
            self.work.awaited = group.names[rank]

        def wait(_: Deadline) -> None:
            while not (message := group.library.await_recv(number, _LOOK_MS)):
                if group.aborted or rank is None:  # the library reports the loss of a named sender
                    group.check_whole()
            del group.receiving[number]
            require(message[1] == to.nbytes, f"received {message[1]} bytes, but the tensor has {to.nbytes}")
            self.work.source = group.ids.index(message[0])

        self.work.waits.append(wait)


def _check(result: int, why: str) -> None:
    if result != Result.SUCCESS:
        raise PCCLError(result, "wait", why)
