"""The tensors of a model, and the memory on which the library works: a tensor's own, or a copy in host memory.

A trainer averages the trained parameters, sends buffers and frozen parameters to newcomers, and compares the names and shapes of all of them
with those of the other peers. It looks a module's tensors up by name in each round, because the program may have replaced them. A change
that cannot be made in a run raises an error that names the tensor.
"""

from __future__ import annotations

import hashlib
import mmap
import operator
import warnings
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from typing import Any, NamedTuple, Union

import torch

from ... import _pccl
from ..._enums import DataType
from ..._tensors import is_accessible, view
from .._base._arguments import Parameters, check_dense, named_tensors
from .._base._launcher import refusal
from .._base._boxes import boxes_of_range

from .._base._torch_private import await_gathers, buffers_of, children_of, has_overlap, is_fsdp, is_persistent, parameters_of, shards_of
Choice = Union[bool, str, Callable[[str], bool]]

_GLANCED_TENSORS = 32
_REQUIRES_GRAD = operator.attrgetter("requires_grad")

# Names under which torch.compile, FSDP and activation checkpointing insert a module. Names of tensors leave them out.
_WRAPPERS = frozenset(("_orig_mod", "_fsdp_wrapped_module", "_checkpoint_wrapped_module"))

_UNSHARE = "Register it with persistent=False if it is a cache, or leave it out with share_buffers"
_TRAIN_FROM_START = "Pass model.named_parameters() to the trainer to include it from the start, or leave share_frozen at True"

_MAPPED_BYTES = 1 << 18
_NARROW = (torch.float16, torch.bfloat16)
_AVERAGED = (*_NARROW, torch.float32)
_REAL = (*_NARROW, torch.float32, torch.float64)


def local_part(tensor: torch.Tensor) -> torch.Tensor:
    """This process's part of a distributed tensor, or the tensor itself."""
    tensor = tensor.detach()
    return tensor.to_local() if hasattr(tensor, "to_local") else tensor


def _type_name(dtype: torch.dtype) -> str:
    return str(dtype).removeprefix("torch.")


def _is_plain(tensor: torch.Tensor) -> bool:
    """Whether the elements are contiguous, stored as plain values, and in memory that the library can use, so that no copy is needed."""
    return is_accessible(tensor) and tensor.is_contiguous() and not tensor.is_neg() and not tensor.is_conj()


def _await_devices(tensors: Iterable[torch.Tensor]) -> None:
    """Waits for PyTorch's current stream on the device of each tensor, because a trainer's call takes no stream."""
    for device in {tensor.device for tensor in tensors if tensor.is_cuda}:
        torch.cuda.current_stream(device).synchronize()


def _overlaps(tensor: torch.Tensor) -> bool:
    """Whether elements share memory, as in an expanded view."""
    return any(step == 0 and size > 1 for size, step in zip(tensor.shape, tensor.stride())) or has_overlap(tensor)


class _Found(NamedTuple):
    """A tensor of a module: its name without and with the names of wrappers, and the module and attribute that hold it now."""

    name: str
    full: str
    kind: str
    holder: torch.nn.Module
    attribute: str
    tensor: torch.Tensor
    persistent: bool


class ModelParts(torch.nn.ModuleList):
    """Several parts of one model, such as the stages of a pipeline. Their tensors keep their names, which must all differ."""


def _is_transparent(module: torch.nn.Module) -> bool:
    """Whether the module is a wrapper like DistributedDataParallel, which contains only a child named `module`."""
    return list(children_of(module)) == ["module"] and not parameters_of(module) and not buffers_of(module)


def _modules(root: torch.nn.Module) -> Iterator[tuple[str, str, torch.nn.Module]]:
    """Yields each module once, in the order of Module.named_modules: (name without wrappers, full name, module)."""
    seen: set[int] = set()
    todo: list[tuple[str, str, torch.nn.Module]] = [("", "", root)]
    while todo:
        name, full, module = todo.pop()
        if id(module) in seen:
            continue
        seen.add(id(module))
        yield name, full, module
        transparent = _is_transparent(module)
        for step, child in reversed(children_of(module).items()):
            if child is not None:
                hidden = step in _WRAPPERS or (transparent and step == "module") or isinstance(module, ModelParts)
                todo.append((name if hidden else f"{name}{step}.", f"{full}{step}.", child))


def _tensors_of(root: torch.nn.Module) -> list[_Found]:
    """The parameters and buffers of a module, in order. A tied tensor is listed once."""
    found: list[_Found] = []
    seen: set[int] = set()
    modules = list(_modules(root))
    shards = {whole: shard for _, _, module in modules if is_fsdp(module) for whole, shard in shards_of(module).items()}
    for name, full, module in modules:
        for attribute, held in parameters_of(module).items():
            parameter = shards.get(id(held), held)
            if parameter is not None and id(parameter) not in seen:
                seen.add(id(parameter))
                kind = "trained" if parameter.requires_grad else "frozen"
                found.append(_Found(name + attribute, full + attribute, kind, module, attribute, parameter, True))
        for attribute, buffer in buffers_of(module).items():
            if buffer is not None and id(buffer) not in seen:
                seen.add(id(buffer))
                persistent = is_persistent(module, attribute)
                found.append(_Found(name + attribute, full + attribute, "buffer", module, attribute, buffer, persistent))
    count = Counter(item.name for item in found)
    return [item if count[item.name] == 1 else item._replace(name=item.full) for item in found]


def reshard(model: Any) -> list[Any]:
    """Makes FSDP2 drop the whole parameters that a forward pass has left, and returns its modules. The next forward pass then gathers
    them, so all processes must call this together."""
    modules: list[Any] = [one for one in model.modules() if is_fsdp(one)] if isinstance(model, torch.nn.Module) else []
    for module in modules:
        await_gathers(module)
        module.reshard()
    return modules


def _unwrapped(name: str) -> str:
    """A tensor's name without the names that wrappers have inserted."""
    *path, last = name.split(".")
    return ".".join([step for step in path if step not in _WRAPPERS] + [last])


def _pairs_of(named: list[tuple[str, torch.Tensor]]) -> list[tuple[str, torch.Tensor]]:
    pairs = [(_unwrapped(name), tensor) for name, tensor in named]
    if pairs and all(name.startswith("module.") for name, _ in pairs):  # of DistributedDataParallel
        pairs = [(name.removeprefix("module."), tensor) for name, tensor in pairs]
    return pairs


class Mirror:
    """A tensor of the model and the memory on which the library works.

    That memory is the tensor's own if the library can use it, in host memory or on a GPU, and a copy in host memory otherwise. The library receives trained tensors with their
    type, and frozen parameters and buffers as bytes, because those can have any type. `dtype` is the type of that memory. Buffers of 16-bit floats
    have a float32 copy, so that peers of different precision can exchange them.
    """

    def __init__(self, name: str, kind: str, tensor: torch.Tensor, holder: torch.nn.Module | None = None, attribute: str = "", pins: bool = True) -> None:
        self._pins = pins
        self.name = name
        self.kind = kind
        self.tensor = tensor
        self.holder = holder
        self.attribute = attribute
        self._check()
        self.shape = tensor.shape
        self.dtype = torch.float32 if kind == "buffer" and tensor.dtype in _NARROW else tensor.dtype
        self.local = local_part(tensor)
        self.staged = not self._is_usable()
        self.detached = False
        """The model's buffer no longer fits `memory`, which keeps the last content that did."""
        self.memory = self._staging() if self.staged else self.local
        self.dormant = False
        """A frozen tensor with an outer state from a checkpoint of 2.2.0. The library works on a copy, so that no average changes the tensor."""
        self.is_stale = False
        """The copy is made only when the library needs it, and that has not happened in the present call."""
        self.is_resident = self.staged
        """The copy takes memory."""
        self.replace: Callable[[torch.Tensor, torch.Tensor], None] = lambda old, new: None

    @property
    def key(self) -> str:
        """The name that the library uses for the tensor."""
        return self.name if self.kind == "trained" else f"{self.kind} {self.name}"

    @property
    def values(self) -> torch.Tensor:
        """The tensor that has the values between `fetch` and `put`."""
        return self.local if self.is_stale else self.memory

    def lie_dormant(self) -> None:
        self.dormant, self.is_stale = True, False
        self.memory = self.memory.copy_(self.local) if self.staged else self.local.clone()

    def _check(self) -> None:
        what = f"{'buffer' if self.kind == 'buffer' else 'parameter'} '{self.name}'"
        leave_out = {"buffer": ", or leave it out with share_buffers", "frozen": ", or set share_frozen=False"}.get(self.kind, "")
        if not isinstance(self.tensor, torch.Tensor):
            raise TypeError(f"invalid argument: {what} is a {type(self.tensor).__name__}. Pass tensors, (name, tensor) pairs or a module")
        if hasattr(self.tensor, "ds_tensor"):
            raise ValueError(f"invalid argument: {what} has no elements between its uses, as under DeepSpeed's ZeRO-3, so it cannot be averaged. Use FSDP2")
        if torch.nn.parameter.is_lazy(self.tensor):
            raise ValueError(f"invalid argument: {what} is not initialized. Run the model once before you make a trainer")
        if self.tensor.device.type == "meta":
            raise ValueError(f"invalid argument: {what} is on the meta device and has no data. Materialize the model before you make a trainer")
        if self.tensor.layout is not torch.strided or self.tensor.is_quantized:
            form = "quantized" if self.tensor.is_quantized else f"of layout {self.tensor.layout}"
            raise TypeError(f"invalid argument: {what} is {form}, which is not supported. Make it dense{leave_out}")
        if not hasattr(self.tensor, "to_local"):
            check_dense(self.tensor, what)
        if self.kind == "trained" and _overlaps(local_part(self.tensor)):
            raise ValueError(f"invalid argument: {what} is an expanded view, whose elements share memory. Make it contiguous")

    def _is_usable(self) -> bool:
        """Whether the library can work on the tensor's own memory."""
        return self.local.dtype == self.dtype and _is_plain(self.local)

    def _staging(self) -> torch.Tensor:
        pin, size = self._pins and self.local.is_cuda and self.kind != "frozen", self.local.numel() * self.dtype.itemsize
        if pin or size < _MAPPED_BYTES:
            raw = torch.empty(size, dtype=torch.uint8, device="cpu", pin_memory=pin)
        else:  # these pages take memory only from their first use on, and return to the system
            with torch.device("cpu"):
                raw = torch.frombuffer(mmap.mmap(-1, size, access=mmap.ACCESS_COPY), dtype=torch.uint8)
        return raw.view(self.dtype).reshape(self.local.shape)

    def library_view(self) -> _pccl.View:
        if self.kind == "trained":
            return view(self.memory, self.name, writable=True)
        size = self.memory.numel() * self.memory.element_size()
        return _pccl.View(self.memory, self.memory.data_ptr(), size, DataType.UINT8, 0, self.memory.is_cuda)

    def wire(self) -> torch.Tensor:
        """`memory` in a type that every backend of torch.distributed can send."""
        return self.memory if self.kind == "trained" else self.memory.reshape(-1).view(torch.uint8)

    def line(self, kind: str | None = None) -> str:
        """The description of this tensor that peers compare when they join."""
        part, whole = list(self.local.shape), list(self.shape)
        shape = f"{part}" if part == whole else f"{part} of {whole}"
        kind = kind or self.kind
        if self.local.numel() == 0 and part != whole:  # the library does not know this tensor, so its line never changes
            return f"{self.name} {shape}"
        exchanged = torch.float32 if kind == "trained" else self.dtype  # outer parameters are float32 at every peer
        return f"{self.name} {shape} {_type_name(exchanged)}, {kind}"

    def content(self) -> str:
        """A hash of the elements."""
        data = self.local if self.local.is_cpu and _is_plain(self.local) else torch.empty_like(self.local, device="cpu").copy_(self.local).contiguous()
        elements: Any = data.reshape(-1).view(torch.uint8).numpy()
        return hashlib.blake2b(elements, digest_size=8).hexdigest()

    def _converts(self, tensor: torch.Tensor) -> bool:
        return tensor.dtype == self.dtype or (tensor.dtype in _REAL and self.dtype in _REAL)

    def is_outgrown_by(self, tensor: torch.Tensor) -> bool:
        """Whether `tensor` does not fit `memory`, and has left its content intact. `resize_` frees or reuses that memory."""
        if tensor.shape == self.shape and self._converts(tensor):
            return False
        if tensor is not self.tensor or self.staged or self.detached:
            return True
        return local_part(tensor).untyped_storage().data_ptr() != self.memory.untyped_storage().data_ptr()

    def follow(self, tensor: torch.Tensor) -> None:
        """Uses `tensor` from now on. Raises RuntimeError if its shape has changed, or its type other than among floating-point types."""
        if tensor.shape != self.shape:
            raise _cannot_follow(self.kind, self.name, f"its shape was {list(self.shape)} when the trainer was made and is {list(tensor.shape)} now")
        if hasattr(tensor, "to_local") or hasattr(self.tensor, "to_local"):
            if (part := local_part(tensor).shape) != self.memory.shape:
                raise _cannot_follow(self.kind, self.name, f"this process had the part {list(self.memory.shape)} when the trainer was made and has {list(part)} now")
        if not self._converts(tensor):
            types = f"{_type_name(self.dtype)} when the trainer was made and is {_type_name(tensor.dtype)} now"
            raise _cannot_follow(self.kind, self.name, f"its type was {types}")
        if self.kind == "trained":  # the library allows for the rounding of 16-bit parameters, so it must know their type
            self.dtype = torch.float32 if tensor.dtype is torch.float64 else tensor.dtype
        self.tensor = tensor
        self.detached = False

    def _needs_no_copy(self) -> bool:
        return self.detached or self.dormant or (self.local.data_ptr() == self.memory.data_ptr() and self.memory.dtype == self.dtype and self._is_usable())

    def fetch(self, relocate: Callable[[str, _pccl.View], None], by_ranges: bool = False) -> None:
        """Updates `memory` with the tensor's values. An optimizer, FSDP or the program may have moved the tensor.
        `by_ranges`: the library asks for the values of a trained tensor."""
        self.local = local_part(self.tensor)
        self.is_stale = False
        self.dormant = self.dormant and not self.tensor.requires_grad
        if self._needs_no_copy():
            return
        if self._is_usable():
            self.memory, self.staged = self.local, False
            return relocate(self.key, self.library_view())
        if not self.staged or self.memory.dtype != self.dtype:
            self.memory, self.staged = self._staging(), True
            relocate(self.key, self.library_view())
        self.is_stale = True  # nothing shows whether the program has written to the `data` of a frozen tensor
        if self.kind == "buffer" or (self.kind == "trained" and not by_ranges):
            self.update()

    def release(self, relocate: Callable[[str, _pccl.View], None]) -> None:
        """Between the library's calls: frees the copy."""
        if self.staged and self.is_resident and not self.dormant:
            self._pins = False
            self.memory, self.is_stale, self.is_resident = self._staging(), True, False
            relocate(self.key, self.library_view())

    def update(self) -> None:
        """Makes the copy that `fetch` has left out."""
        if self.is_stale:
            self.memory.copy_(self.local)
            self.is_stale, self.is_resident = False, True

    def put(self) -> None:
        """Copies `memory` to the tensor, unless both are the same memory."""
        if self.is_stale or self._needs_no_copy():
            return
        with torch.no_grad():
            if not _overlaps(self.local):
                self.local.copy_(self.memory)
            else:
                self._put_overlapping()

    def _put_overlapping(self) -> None:
        """Writes `memory` into an expanded view. If elements that share memory get different values, replaces the view in its module."""
        if torch.equal(self.local.to("cpu", self.dtype), self.memory):
            return
        once = tuple(slice(0, 1) if step == 0 else slice(None) for step in self.local.stride())
        if not _overlaps(self.local[once]) and torch.equal(self.memory[once].expand(self.local.shape), self.memory):
            self.local[once].copy_(self.memory[once])
            return
        whole = self.memory.to(self.local.device, self.local.dtype, copy=True)
        if self.kind == "buffer":
            self.replace(self.tensor, whole)
            self.tensor = whole
        else:
            self.tensor.data = whole
        self.local = local_part(self.tensor)


def _cannot_follow(kind: str, name: str, why: str) -> RuntimeError:
    what = f"buffer '{name}'" if kind == "buffer" else f"parameter '{name}'"
    leave_out = {"buffer": ", or leave it out with share_buffers (\"persistent\", or a function of the name)", "frozen": ", or set share_frozen=False"}
    advice = f"Make such a change, as by pruning, before or after the training. Make a new trainer for the changed model (state_dict keeps the outer state){leave_out.get(kind, '')}"
    return refusal(RuntimeError(f"this trainer cannot follow {what}: {why}. {advice}"))


@dataclass
class _Wanted:
    """The choice of the buffers and frozen parameters that newcomers receive."""

    buffers: Choice
    frozen: Choice

    def has(self, item: _Found) -> bool:
        if item.kind == "frozen":
            return self.frozen is not False
        if item.kind != "buffer":
            return True
        if callable(self.buffers):
            return bool(self.buffers(item.name))
        return item.persistent if self.buffers == "persistent" else bool(self.buffers)

    def line(self) -> str:
        buffers = "chosen by name" if callable(self.buffers) else self.buffers
        return f"options: share_buffers={buffers}, share_frozen={self.frozen}"


@dataclass
class Additions:
    """The tensors that a `Participant` adds to the module of its trainer."""

    outside: list[tuple[str, torch.Tensor]] = field(default_factory=list)
    """Trained parameters that the module does not have."""
    expected: list[torch.Tensor] = field(default_factory=list)
    """Frozen parameters that the program is prepared to train. A newcomer that trains them is not refused."""


class Model:
    """The tensors that a trainer was given."""

    def __init__(self, parameters: Parameters, share_buffers: Choice, share_frozen: Choice, alone: bool = False, additions: Additions | None = None, by_ranges: bool = False) -> None:
        """`alone`: the method has no peers, so only trained parameters matter."""
        if not isinstance(share_buffers, bool) and share_buffers != "persistent" and not callable(share_buffers):
            raise TypeError(f"invalid argument: share_buffers is {share_buffers!r}. Pass True, False, \"persistent\" or a function of a buffer's name")
        if not isinstance(share_frozen, bool) and share_frozen != "compare":
            raise TypeError(f"invalid argument: share_frozen is {share_frozen!r}. Pass True, False or \"compare\"")
        self.root = parameters if isinstance(parameters, torch.nn.Module) else None
        if alone:
            share_buffers = share_frozen = False
        self.by_ranges = by_ranges
        """Trained tensors get no lasting copy (_state/_copies.py)."""
        self.options: list[str] = []
        """Further lines of the definition."""
        self.completes_checkpoints = False
        """A checkpoint may lack trained tensors, which then have the model's values."""
        self.dormant_in_checkpoint: frozenset[str] = frozenset()
        """These frozen tensors of the next checkpoint stay apart from the averages."""
        self.restored: frozenset[str] = frozenset()
        """These tensors have got the final values after the end. The library has other values for them."""
        self._wanted = _Wanted(share_buffers, share_frozen)
        self._own: set[str] = set()  # frozen parameters that are not shared
        self._sharded = reshard(parameters)
        self._alone, self._named = alone, [] if self.root is not None else named_tensors(parameters)
        self._all: dict[str, Mirror] = {}
        self.trained: list[Mirror] = []
        self.carried: dict[str, Mirror] = {}
        """Tensors of the program's shared objects. They travel as frozen parameters do."""
        self._carriers: list[Callable[[], dict[str, torch.Tensor]]] = []
        self.collect(additions or Additions())

    def carry(self, find: Callable[[], dict[str, torch.Tensor]]) -> list[Mirror]:
        """Before the first join. Returns those that newcomers will receive."""
        new = {} if self._alone else {name: Mirror(name, "frozen", tensor.detach()) for name, tensor in find().items()}
        self._carriers.append(find)
        self.carried |= new
        self._all |= new
        self.arrange(self.names())
        return [mirror for mirror in self.given if mirror.name in new]

    def collect(self, additions: Additions) -> None:
        """Finds the tensors. It can be repeated before the first join, and keeps the mirrors that exist."""
        parameters, alone, share_frozen = self.root, self._alone, self._wanted.frozen
        self.expected: set[str] = set()
        if isinstance(parameters, torch.nn.Module):
            tensors, expected = _tensors_of(parameters), {id(tensor) for tensor in additions.expected}
            self.expected = {item.name for item in tensors if id(item.tensor) in expected and (alone or share_frozen is True)}
            found = [item for item in tensors if self._wanted.has(item) or item.name in self.expected]
            self._own = {item.name for item in tensors if item.kind == "frozen" and not self._wanted.has(item)} - self.expected
            self._persistent = {item.name for item in found if item.persistent}
            mirrors = [self._all.get(item.name) or Mirror(item.name, item.kind, item.tensor, item.holder, item.attribute, not self.by_ranges) for item in found]
            given_names = [item.full for item in found]
        else:
            named = self._named
            mirrors = [self._all.get(name) or Mirror(name, "trained", tensor, pins=not self.by_ranges) for name, tensor in _pairs_of(named)]
            given_names = [name for name, _ in named]
        self.given_names = {mirror.name: name for mirror, name in zip(mirrors, given_names)}
        """The name of each tensor with the parts that wrappers add."""
        if not any(mirror.kind == "trained" for mirror in mirrors) and not self.expected:
            raise ValueError("invalid argument: parameters has nothing to train, because no tensor requires a gradient. Set requires_grad for those to train")
        self._all = {mirror.name: mirror for mirror in mirrors} | self.carried
        known = {id(mirror.tensor) for mirror in mirrors}
        self.outside = [Mirror(name, "trained", tensor) for name, tensor in additions.outside if id(tensor) not in known]
        self._contents = {m.name: f", content {m.content()}" for m in mirrors if m.kind == "frozen" and share_frozen == "compare"}
        self._shares_frozen = self.root is not None and (alone or share_frozen is True)
        device = next(m for m in mirrors if m.kind == "trained" or m.name in self.expected).memory.device
        # For a process that holds no part of any trained tensor. Its island needs it in each average.
        self._nothing = Mirror("nothing", "trained", torch.zeros(1, device=device))
        self.thawing: dict[str, Mirror] = {}
        """The frozen parameters that the program has begun to train, and that the library does not average yet."""
        self._first_values: dict[str, torch.Tensor] = {}
        """Of those, to replace values that are not finite."""
        self._now_frozen: set[str] = set()
        self._warned: set[str] = set()
        self.arrange([m.name for m in mirrors + self.outside if m.kind == "trained" and m.local.numel() != 0] or ["nothing"])
        for mirror in self.given:
            mirror.replace = self._replace_buffer
        self._glances: list[tuple[dict[str, Any], str, torch.Tensor, bool, torch.dtype]] = []
        self._next_glance = 0
        self._prepare_glances()

    def _can_thaw(self, mirror: Mirror) -> bool:
        return self._shares_frozen and mirror.name not in self.carried and mirror.kind != "buffer" and mirror.dtype in _AVERAGED and not _overlaps(mirror.local)

    def names(self) -> list[str]:
        return [mirror.name for mirror in self.trained]

    def can_arrange(self, names: list[str], completes: bool) -> bool:
        """Whether exactly these tensors can be the trained ones. `completes`: trained tensors may be missing among them."""
        wanted, now = set(names) - {"nothing"}, set(self.names()) - {"nothing"}
        flexible = {m.name for m in self._all.values() if m.local.numel() != 0 and self._can_thaw(m)} | {m.name for m in self.outside}
        return bool(names) and wanted ^ now <= flexible and (completes or now <= wanted)

    def arrange(self, names: list[str]) -> None:
        """These tensors have an outer state from now on. The module's other parameters count as frozen."""
        wanted = set(names)
        full = [mirror for mirror in self._all.values() if mirror.local.numel() != 0]
        for mirror in full:
            if mirror.kind != "buffer":
                mirror.kind = "trained" if mirror.name in wanted else "frozen"
        extra = [mirror for mirror in self.outside if mirror.name in wanted]
        self._described = [*self._all.values(), *extra]
        self.catalogue = [mirror for mirror in full if mirror.kind == "trained" or self._can_thaw(mirror)]
        """The trained parameters and those that can thaw, as in src/train/state/frozen.h."""
        self.catalogue += [self._nothing] if "nothing" in wanted and "nothing" not in self._all else []
        self.catalogue += extra
        self.trained[:] = [mirror for mirror in self.catalogue if mirror.kind == "trained"]
        self.given = [m for m in full if m.kind == "buffer" or m.name in self.carried or (m.kind == "frozen" and self._shares_frozen)]
        self.thawing = {name: mirror for name, mirror in self.thawing.items() if name not in wanted}
        self._first_values = {name: self._first_values[name] for name in self.thawing}

    def optional(self) -> tuple[int, int]:
        """The number of trained parameters outside the module, and their first line. A run need not have them."""
        count = len(self._described) - len(self._all)
        return (count, len(self._all)) if 0 < count < len(self.trained) else (0, 0)

    def frozen_entries(self) -> list[tuple[Any, ...]]:
        """The parameters that can thaw, for the library."""
        lines = {mirror.name: number for number, mirror in enumerate(self._described)}
        return [
            (place, m.name, m.key, view(m.memory, m.name, writable=False), lines[m.name], m.line("trained"), m.name in self.expected)
            for place, m in enumerate(self.catalogue) if m.kind == "frozen"
        ]

    def reshard(self) -> None:
        """As the function of this name."""
        for module in self._sharded:
            await_gathers(module)
            module.reshard()

    def persistent_buffers(self) -> list[torch.Tensor]:
        """The shared buffers that a `state_dict` of the module has."""
        buffers = [mirror for mirror in self._all.values() if mirror.kind == "buffer" and not mirror.detached]
        return [local_part(mirror.tensor) for mirror in buffers if mirror.name in self._persistent and mirror.local.numel() and not _overlaps(local_part(mirror.tensor))]

    def _replace_buffer(self, old: torch.Tensor, new: torch.Tensor) -> None:
        """Replaces a buffer in every module that has it."""
        assert self.root is not None
        for _, _, module in _modules(self.root):
            for name, buffer in buffers_of(module).items():
                if buffer is old:
                    buffers_of(module)[name] = new

    def definition(self) -> list[str]:
        """The lines that peers compare."""
        lines = [mirror.line("of peer.share" if mirror.name in self.carried else None) + self._contents.get(mirror.name, "") for mirror in self._described]
        return lines if self.root is None else [*lines, self._wanted.line(), *self.options]

    def glance(self) -> None:
        """Checks whether the next few parameters are still the same objects. Calls `refresh` if one was replaced, frozen or made trainable.

        A step that uses the parameters checks all of them. Each call looks at all frozen ones, because a program can train one for a single step."""
        if any(map(_REQUIRES_GRAD, self._glanced_frozen)):
            return self.refresh()
        first = self._next_glance if self._next_glance < len(self._glances) else 0
        self._next_glance = first + _GLANCED_TENSORS
        for held, attribute, parameter, trained, dtype in self._glances[first : self._next_glance]:
            if held.get(attribute) is not parameter or parameter.requires_grad is not trained or parameter.dtype is not dtype:
                self.refresh()
                break

    def _prepare_glances(self) -> None:
        self._glances = [
            (parameters_of(mirror.holder), mirror.attribute, mirror.tensor, mirror.tensor.requires_grad, mirror.tensor.dtype)
            for mirror in self._all.values() if mirror.holder is not None and mirror.kind != "buffer"
        ]
        self._glanced_frozen = [parameter for _, _, parameter, trained, _ in self._glances if not trained]

    def refresh(self) -> None:
        """Looks up all tensors by name. Raises RuntimeError if the model has changed in a way that is not possible during a run."""
        carried = {name: tensor for find in self._carriers for name, tensor in find().items()}
        for name, mirror in self.carried.items():
            mirror.detached = name not in carried or mirror.is_outgrown_by(carried[name])  # a member's record has it then
            if not mirror.detached:
                mirror.follow(carried[name].detach())
        if self.root is None:
            for mirror in self._all.values():
                mirror.follow(mirror.tensor)
            return
        for mirror in self.outside:
            mirror.follow(mirror.tensor)
        found = {item.name: item for item in _tensors_of(self.root)}
        for name, mirror in self._all.items():
            if name in self.carried:
                continue
            item = found.pop(name, None)
            if mirror.kind == "buffer" and (item is None or (item.kind == "buffer" and mirror.is_outgrown_by(item.tensor))):
                mirror.detached = True
                if name in self._persistent:
                    self._warn_once(name, f"buffer '{name}' was removed, or has another shape or type. Newcomers receive its earlier content. {_UNSHARE}")
                continue
            if item is None:
                raise _cannot_follow(mirror.kind, name, "the model no longer has it, or has tied it to another tensor")
            if mirror.kind == "frozen" and item.kind == "trained" and self._can_thaw(mirror):
                self._begin_thawing(mirror, local_part(item.tensor))
            elif mirror.kind == "frozen" and item.kind == "trained":
                raise RuntimeError(
                    f"this trainer cannot follow parameter '{name}': it was frozen when the trainer was made and requires a gradient now. "
                    "Only a float of 16 or 32 bits can do that, with share_frozen=True. share_frozen=False keeps it this peer's own"
                )
            if (mirror.kind == "buffer") != (item.kind == "buffer"):
                raise _cannot_follow(mirror.kind, name, "it was a buffer, and is a parameter now" if mirror.kind == "buffer" else "it is a buffer now")
            if mirror.kind == "trained" and item.kind == "frozen" and name not in self.expected:
                self._warn_frozen(name)
            mirror.holder, mirror.attribute = item.holder, item.attribute
            mirror.follow(item.tensor)
        for item in found.values():
            if item.kind == "trained" and item.name in self._own:
                self._warn_once(item.name, f"parameter '{item.name}' requires a gradient now. It is neither averaged nor saved. {_TRAIN_FROM_START}")
            elif item.kind == "buffer":
                if item.persistent and self._wanted.has(item):
                    self._warn_once(item.name, f"buffer '{item.name}' is new. Newcomers do not receive it. {_UNSHARE}")
            elif self._wanted.has(item):
                raise _cannot_follow(item.kind, item.name, f"the model did not have it as {_as_what(item)} when the trainer was made")
        self._prepare_glances()

    def _begin_thawing(self, mirror: Mirror, values: torch.Tensor) -> None:
        if values.numel() != 0 and mirror.name not in self.thawing:
            self.thawing[mirror.name], self._first_values[mirror.name] = mirror, values.to("cpu", copy=True)

    def mend_thawing(self) -> None:
        """Before a round. The library has no earlier values of these parameters to which it could return."""
        for name, first in self._first_values.items():
            if not (values := local_part(self.thawing[name].tensor)).isfinite().all() and first.isfinite().all():
                warnings.warn(f"parameter '{name}' is not finite. It returns to its values after its first step", RuntimeWarning, stacklevel=6)
                values.copy_(first)

    def _warn_once(self, name: str, words: str) -> None:
        if name not in self._warned:
            self._warned.add(name)
            warnings.warn(words, RuntimeWarning, stacklevel=5)

    def frozen_samples(self) -> dict[str, torch.Tensor]:
        """The bytes of the first elements of each frozen parameter that newcomers receive. Call `fetch` first."""
        first = {m.name: next(boxes_of_range(m.values.shape, 0, min(128, m.values.numel()))).of(m.values) for m in self.given if m.kind == "frozen" and m.name not in self.carried}
        return {name: torch.empty(one.shape, dtype=one.dtype, device="cpu").copy_(one).reshape(-1).view(torch.uint8) for name, one in first.items()}

    def _warn_frozen(self, name: str) -> None:
        if name not in self._now_frozen:
            self._now_frozen.add(name)
            warnings.warn(
                f"parameter '{name}' does not require a gradient any more. It is still averaged with the other peers', and outer momentum still "
                "moves it. Make a new trainer to leave it out",
                RuntimeWarning, stacklevel=6,
            )

    is_recut = False
    """Whether this machine's own shards are not the run's parts."""
    is_queued = False
    """The caller of `fetch` orders the library's work behind that of the GPUs."""

    def fetch(self, relocate: Callable[[str, _pccl.View], None]) -> None:
        """Updates the copies of all tensors, and waits until the GPUs have written the others. Call `refresh` first."""
        for mirror in self.trained + self.given:
            mirror.fetch(relocate, self.by_ranges)
        if self.thawing or not self.is_queued:
            _await_devices(mirror.memory for mirror in self.trained + self.given)

    def update_frozen(self) -> None:
        """After `fetch`: updates the copies of the frozen parameters too."""
        for mirror in self.given:
            mirror.update()

    def put(self, given_too: bool) -> None:
        """Copies the new values to the trained tensors and, if `given_too`, to the buffers and frozen parameters that newcomers receive."""
        for mirror in (self.given if given_too else []) + self.trained:
            mirror.put()


def _as_what(item: _Found) -> str:
    return {"trained": "a trained parameter", "frozen": "a frozen parameter", "buffer": "a buffer"}[item.kind]
