"""Averages of gradients, and conversion between tensors and one flat row, for programs with their own training loop.

No conversion loses precision silently. Gradients are sent in buckets, each of which has one type. A new row has a type that
represents all its tensors exactly.
"""

from __future__ import annotations

import warnings
from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING

import torch

from ..._arguments import instance, integer, optional_instance
from ..._communicator import Communicator
from ..._descriptors import QuantizationOptions, ReduceDescriptor, ReduceInfo, ReduceOpDescriptor, ReduceOperandDescriptor
from ..._enums import DataType, QuantizationAlgorithm, ReduceOp, Result
from ..._errors import PCCLError
from .._base._arguments import check_dense, check_writable, named_tensors

if TYPE_CHECKING:
    Bucket = tuple[torch.dtype, list[torch.Tensor]]

_REAL = (torch.float32, torch.float64, torch.float16, torch.bfloat16)
_PAIRS = {torch.complex64: torch.float32, torch.complex128: torch.float64}
"""The type of the two numbers in a complex number."""


def flatten_tensors(tensors: Iterable[torch.Tensor], out: torch.Tensor | None = None) -> torch.Tensor:
    """Copies the elements of all tensors into one row on the CPU, and returns it. `out`: an existing row to write to.

    The tensors are on any device. A new row is float32, or float64 if one of the tensors is. Raises TypeError for complex numbers (pass
    `torch.view_as_real` of them), and for integers whose values the row cannot represent exactly. Warns if `out` rounds floating-point tensors.
    """
    named = named_tensors(tensors, "tensors", "tensors[{}]")
    for name, tensor in named:
        check_dense(tensor, name)
    if out is None:
        double = any(tensor.dtype is torch.float64 for _, tensor in named)
        kind = torch.float64 if double else torch.float32
    else:
        kind = instance(out, torch.Tensor, "out").dtype
        check_dense(out, "out")
    rounded = ""
    for name, tensor in named:
        if _holds(kind, tensor.dtype) or _holds_integers(kind, tensor):
            continue
        inexact = f"{name} is {tensor.dtype}, which a row of {kind} cannot represent exactly. Convert it, or pass an `out` of its type"
        if not (kind.is_floating_point and tensor.is_floating_point()):
            raise TypeError(f"invalid argument: {inexact}")
        rounded = rounded or inexact
    if rounded:
        warnings.warn(f"flatten_tensors rounds: {rounded}", RuntimeWarning, stacklevel=2)
    rows = [tensor.detach().reshape(-1) for _, tensor in named]
    count = sum(row.numel() for row in rows)
    if out is None:
        out = torch.empty(count, dtype=kind, device="cpu")
    if out.dim() != 1 or out.numel() != count:
        raise ValueError(f"invalid argument: out has shape {tuple(out.shape)}, and the tensors have {count} elements. Pass a row of this size")
    _gather(rows, out)
    return out


def unflatten_tensors(flat: torch.Tensor, tensors: Sequence[torch.Tensor]) -> None:
    """Copies a row that `flatten_tensors` made to tensors of the same shapes, and rounds to their types.

    Raises TypeError if a tensor is complex or the row is not floating-point, unless both have the same type. Nothing is written then.
    """
    check_dense(instance(flat, torch.Tensor, "flat"), "flat")
    named = named_tensors([tensors] if isinstance(tensors, torch.Tensor) else tensors, "tensors", "tensors[{}]")
    for name, tensor in named:
        check_dense(tensor, name)
        if tensor.dtype != flat.dtype and (tensor.is_complex() or not flat.is_floating_point()):
            raise TypeError(f"invalid argument: {name} is {tensor.dtype}, and flat is {flat.dtype}. Pass the row that `flatten_tensors` made of these tensors")
    count = sum(tensor.numel() for _, tensor in named)
    if flat.dim() != 1 or flat.numel() != count:
        raise ValueError(f"invalid argument: flat has shape {tuple(flat.shape)}, and the tensors have {count} elements. Pass a row of this size")
    _scatter(flat, [tensor for _, tensor in named])


def _holds(row: torch.dtype, kind: torch.dtype) -> bool:
    """Whether a row of type `row` represents every value of type `kind` exactly."""
    wider = row in (torch.float32, torch.float64) and kind.is_floating_point and kind.itemsize < row.itemsize
    return row == kind or wider


def _holds_integers(row: torch.dtype, tensor: torch.Tensor) -> bool:
    """Whether `tensor` has integers or truth values that a row of type `row` represents exactly."""
    if tensor.is_floating_point() or tensor.is_complex() or row.is_complex:
        return False
    return torch.equal(tensor.to(row).to(tensor.dtype), tensor)


def _gather(rows: Iterable[torch.Tensor], out: torch.Tensor) -> None:
    """Copies rows from any device. Copies lazily negated and conjugated tensors by value."""
    at = 0
    with torch.no_grad():
        for row in rows:
            out[at : at + row.numel()].copy_(row)
            at += row.numel()


def _scatter(row: torch.Tensor, tensors: Iterable[torch.Tensor]) -> None:
    at = 0
    with torch.no_grad():
        for tensor in tensors:
            values = row[at : at + tensor.numel()].reshape(tensor.shape)
            to_integers = row.is_floating_point() and not tensor.is_floating_point()
            tensor.copy_(values.round() if to_integers else values)  # an average of equal integers can be slightly below them
            at += tensor.numel()


def all_reduce_gradients(
    parameters: Iterable[torch.nn.Parameter] | Iterable[tuple[str, torch.nn.Parameter]],
    communicator: Communicator,
    *,
    bucket_bytes: int = 25 << 20,
    first_tag: int = 0,
    max_in_flight: int = 4,
    quantization: QuantizationOptions | None = None,
) -> ReduceInfo:
    """Replaces each gradient by its average over all peers. If peers are lost, the survivors repeat the average.

    Every peer passes the same parameters in the same order. A parameter without a gradient counts as zero, and gets the average as its
    gradient. Gradients can be on any device. They are sent in buckets of one type, and bucket i uses the tag `first_tag` + i. The order, sizes
    and types of the parameters determine the buckets. float32, float64, float16 and bfloat16 are averaged in their own type, complex64 and
    complex128 as pairs of float32 and float64. `quantization` applies to all buckets.

    Raises TypeError for other types and for sparse or distributed gradients; the text names the parameter, and nothing is changed. Raises
    PCCLError: TOO_FEW_PEERS if this peer is alone; its gradients are unchanged. After an abort, some gradients can be averages already:
    leave them as they are and call again, because the other peers wait.
    """
    instance(communicator, Communicator, "communicator")
    optional_instance(quantization, QuantizationOptions, "quantization")
    room, tag = integer(bucket_bytes, "bucket_bytes", 4), integer(first_tag, "first_tag")
    trained = [(name, p) for name, p in named_tensors(parameters) if p.requires_grad and p.numel() != 0]
    if not trained:
        raise ValueError("invalid argument: parameters has no parameter with elements that requires a gradient, so there is nothing to average. Pass trained parameters")
    kinds = [_kind_of_gradient(name, p) for name, p in trained]
    for (_, p), kind in zip(trained, kinds):
        if p.grad is None:
            p.grad = torch.zeros_like(p, dtype=kind)
    buckets = _buckets([(kind, p.grad) for kind, (_, p) in zip(kinds, trained) if p.grad is not None], room)
    how = quantization if quantization is not None else QuantizationOptions(DataType.UINT8, QuantizationAlgorithm.NONE)
    rows = []
    for kind, gradients in buckets:
        row = torch.empty(sum(gradient.numel() for gradient in gradients), dtype=kind, device="cpu")
        _gather([gradient.detach().reshape(-1) for gradient in gradients], row)
        rows.append(row)
    operations = []
    for i, row in enumerate(rows):
        numbers = torch.view_as_real(row).reshape(-1) if row.is_complex() else row
        operand = ReduceOperandDescriptor(DataType.from_torch_dtype(numbers.dtype))
        operations.append(ReduceOpDescriptor(numbers, numbers, ReduceDescriptor(numbers.numel(), ReduceOp.AVG, tag + i, operand, how)))

    def write_back() -> None:
        for row, (_, gradients) in zip(rows, buckets):
            _scatter(row, gradients)

    try:
        info = communicator.all_reduce_multiple_with_retry(operations, max_in_flight=max_in_flight)
    except BaseException as error:
        if not isinstance(error, PCCLError) or error.result is Result.RANK_CONNECTION_LOST:
            write_back()  # the repetition of an aborted call continues from the buckets that are done
        raise
    write_back()
    return info


def _kind_of_gradient(name: str, p: torch.Tensor) -> torch.dtype:
    """The type of a parameter's gradient, which need not exist yet. Raises TypeError if gradients of this type cannot be averaged."""
    check_dense(p, name)
    kind: torch.dtype = (getattr(p, "grad_dtype", None) if p.is_leaf else None) or p.dtype
    if kind not in _REAL and kind not in _PAIRS:
        known = ", ".join(str(one) for one in (*_REAL, *_PAIRS))
        raise TypeError(f"invalid argument: the gradient of {name} is {kind}, which cannot be averaged. Convert it to one of {known}")
    if p.grad is not None:
        check_dense(p.grad, f"the gradient of {name}")
        check_writable(p.grad, f"the gradient of {name}")
        if p.grad.dtype != kind:
            raise TypeError(f"invalid argument: the gradient of {name} is {p.grad.dtype}, and {kind} is expected. Set p.grad = p.grad.to({kind})")
    return kind


def _buckets(gradients: Iterable[tuple[torch.dtype, torch.Tensor]], room: int) -> list[Bucket]:
    """Puts gradients into buckets of one type and at most `room` bytes, in the order of their first gradients. A larger gradient has its own bucket."""
    buckets: list[Bucket] = []
    filling: dict[torch.dtype, tuple[list[torch.Tensor], int]] = {}
    for kind, gradient in gradients:
        bucket, size = filling.get(kind, ([], 0))
        more = kind.itemsize * gradient.numel()
        if not bucket or size + more > room:
            bucket, size = [], 0
            buckets.append((kind, bucket))
        bucket.append(gradient)
        filling[kind] = bucket, size + more
    return buckets
