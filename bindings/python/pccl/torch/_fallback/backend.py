"""The subclass of c10d's Backend. PyTorch finds its methods by their names. order.py decides when a call is launched, and work.py finishes it."""

from __future__ import annotations

import contextlib
import datetime
import secrets
import sys
import weakref
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

import torch
import torch.distributed as dist
from torch import Tensor
from torch._C import _distributed_c10d as c10d

from ..._errors import PCCLError
from ..._tensors import view
from .._process_group._meeting import Meeting
from .._process_group._quantization import checked
from .call import Call, flat, require
from .group import Deadline, Group
from .work import Finisher, Work, newest

if TYPE_CHECKING:  # PyTorch's stubs of this class differ between releases
    class _Backend:
        def __init__(self, rank: int, size: int) -> None: ...
else:
    _Backend = c10d.Backend

Tensors = list[Tensor]

_MONITORED_BARRIER = 1 << 40
"""The first tag of the messages of monitored barriers. The tags of programs have 32 bits."""
_DRAIN_S = 1.0
"""The time that collectives in flight get after Ctrl-C or a reconfiguration. The other ranks may never make these calls."""
_backends: weakref.WeakSet[ProcessGroupPCCL] = weakref.WeakSet()


def shut_down_all() -> None:
    for backend in list(_backends):
        if isinstance(getattr(sys, "last_value", None), KeyboardInterrupt):  # the exception that ended the program
            backend._leave(_DRAIN_S)
        backend.shutdown()


def _single(values: list[Any]) -> Any:
    require(len(values) == 1, f"pass one tensor or one list of tensors, not {len(values)}")
    return values[0]


class ProcessGroupOptions(c10d.Backend.Options):
    """Settings of a process group: pass them as `pg_options`.

    master: the join string of a running master that serves this process group alone. "": the job's master serves it.
    quantization: `pccl.QuantizationOptions` for large sums and averages of floats. None: they are exact.
    """

    def __init__(self, master: str = "", timeout: datetime.timedelta = datetime.timedelta(minutes=30), *, quantization: object = None) -> None:
        super().__init__("pccl", timeout)
        self.master, self.deferred, self.handle, self.quantization = master, False, "", checked(quantization)
        self._ranks: list[int] | None = []
        self._reconfigures = False
        self.take_over(None, [])

    def __copy__(self) -> ProcessGroupOptions:
        made = ProcessGroupOptions(timeout=self._timeout)
        vars(made).update(vars(self))
        return made

    def take_over(self, membership: Group | None, handles: list[str]) -> None:
        """The next group gets these members of another one, and fails at once if that one loses one of them."""
        self.hopeless = lambda: membership is not None and any(membership.handle_of(rank) in handles for rank in membership.lost())

    def give_up_when(self, hopeless: Callable[[], bool] | None) -> None:
        """The next group stops waiting for its members when this function returns True."""
        self.hopeless = hopeless or (lambda: False)


class ProcessGroupPCCL(_Backend):
    """The backend of a process group that was made with "pccl". The constructor returns when all ranks have come."""

    supports_splitting = supports_reconfigure = True
    # PyTorch's defaults of these would call themselves.
    supports_coalescing = supports_time_estimate = supports_shrinking = supports_window = False

    def __init__(self, store: c10d.Store, rank: int, size: int, options: ProcessGroupOptions) -> None:
        super().__init__(rank, size)
        self._store, self._rank, self._size, self._options = store, rank, size, options
        self._handle, options.handle = options.handle or secrets.token_hex(16), ""
        self._group: Group | None = None
        self._finisher: Finisher | None = None
        self._abort_hooks: dict[int, Callable[[], None]] = {}
        self._used: set[int] = set()
        self._sequence = self._monitored_barriers = 0
        self._is_default = options._ranks == []
        if not options.deferred:
            self._form(store, rank, size, options._ranks, options.master, options._timeout)
        _backends.add(self)

    # ------------------------------------------------------------------------------------------------------------------- life

    def _form(self, store: c10d.Store, rank: int, size: int, ranks: list[int] | None, master: str, limit: datetime.timedelta) -> None:
        hopeless = self._options.hopeless
        self._options.take_over(None, [])
        group, quantization = None, checked(self._options.quantization)
        if size > 1:
            group = Group(Meeting(store, rank, size, ranks, limit, hopeless), rank, size, master, self._handle, self._options._reconfigures)
        self._leave(_DRAIN_S)  # only now, because the others find the survivors in the old group
        if group:
            group.abort_hooks, group.quantization = self._abort_hooks, quantization
        self._group, self._finisher, self._rank, self._size = group, Finisher(group), rank, size
        self._sequence = self._monitored_barriers = 0
        self._options.deferred = False

    def reconfigure(self, options: Any) -> Work:
        require(self.supports_reconfigure, 'the Python backend cannot reconfigure a group with several backends. Use "pccl" alone')
        handles = options.handles if isinstance(options.handles, list) else sorted(options.handles)
        require(handles, "pass at least one reconfigure handle")
        require(self._handle in handles, "this process is not among the handles. Pass the one of _get_reconfigure_handle()")
        require(len(set(handles)) == len(handles), "a reconfigure handle is there twice. Pass each process once")
        require(options.uuid not in self._used, f"reconfigure uuid {options.uuid} was already used. Pass a new one each time")
        self._used.add(options.uuid)
        store = self._store
        while isinstance(store, c10d.PrefixStore):  # the members can come from groups with different prefixes
            store = store.underlying_store
        store = c10d.PrefixStore(f"pccl/reconfigure/{handles[0]}/{options.uuid}", store)
        self._options._reconfigures = True
        self._form(store, handles.index(self._handle), len(handles), [] if self._is_default else None, "", self._limit(options))
        return self._start("reconfigure", [], [], None, lambda call: None)

    def split(self, store: c10d.Store, ranks: list[int], options: Any) -> ProcessGroupPCCL:
        require(self._rank in ranks, f"rank {self._rank} is not among the ranks {ranks} of the new group. Pass the ranks of its own group")
        own = ProcessGroupOptions(timeout=(options or self._options)._timeout, quantization=getattr(options, "quantization", self._options.quantization))
        own._ranks, own._reconfigures = None, self._options._reconfigures
        return ProcessGroupPCCL(store, ranks.index(self._rank), len(ranks), own)

    def _leave(self, limit_s: float | None) -> None:
        if finisher := self._finisher:
            finisher.close(limit_s)
        self._group = self._finisher = None

    def shutdown(self) -> None:
        if self._finisher:
            self._leave(_DRAIN_S if isinstance(sys.exc_info()[1], KeyboardInterrupt) else None)
        self._abort_hooks.clear()

    __del__ = shutdown

    def abort(self) -> None:
        if self._group:
            self._group.abort()

    def registerAbortHook(self, number: int, hook: Callable[[], None]) -> None:
        self._abort_hooks[number] = hook

    def unregisterAbortHook(self, number: int) -> None:
        self._abort_hooks.pop(number, None)

    # PyTorch 2.14 calls the two methods above, and 2.16 looks for these names.
    register_abort_hook = registerAbortHook
    unregister_abort_hook = unregisterAbortHook

    @property
    def options(self) -> ProcessGroupOptions:
        return self._options

    def set_timeout(self, timeout: datetime.timedelta) -> None:
        self._options._timeout = timeout

    def getBackendName(self) -> str:
        return "pccl"

    def rank(self) -> int:
        return self._rank

    def size(self) -> int:
        return self._size

    def handle(self) -> str:
        return self._handle

    get_reconfigure_handle = handle

    def membership(self) -> Group | None:
        return self._group

    def survivors(self) -> list[int]:
        group = self._group  # read once, because any thread can call this
        return group.survivors() if group else [self._rank]

    def get_error(self) -> c10d.ErrorType:
        return c10d.ErrorType.SUCCESS if len(self.survivors()) == self._size else c10d.ErrorType.REMOTE_ERROR

    def _set_sequence_number_for_group(self) -> None:
        """All ranks count from 0."""

    def _get_sequence_number_for_group(self) -> int:
        return self._sequence

    # ------------------------------------------------------------------------------------------------------------ collectives

    def _limit(self, options: Any) -> datetime.timedelta:
        limit: datetime.timedelta | None = options and options.timeout
        return limit if limit and limit.total_seconds() > 0 else self._options._timeout

    def _start(self, name: str, inputs: Tensors, results: Tensors, options: Any, launch: Callable[[Call], None]) -> Work:
        """`launch` starts the library's operations, now or when the call has its turn. The finisher gets them afterwards."""
        require(not self._options.deferred, "the process group has no members yet. Call reconfigure() first")
        finisher = self._finisher  # read once, because another thread can shut the backend down
        require(finisher, "the process group was destroyed. Create another one")
        assert finisher
        if group := finisher.group:
            group.check_whole()
        work = Work(name, group, inputs, results, self._limit(options))
        self._sequence += not work.is_message
        work.sequence = self._sequence
        call = Call(work, self._rank, self._size)
        work.launch, work.order = lambda: launch(call), None if work.is_message else finisher.order
        try:
            if work.order:
                started = work.order.submit(work)
            else:
                started = True
                work.start()
        except BaseException:
            finisher.add(work)
            raise
        if started and work.launch_failure:
            work.finish()  # the operations that were launched before the error
            raise work.launch_failure
        finisher.add(work)
        newest.work = weakref.ref(work)
        return work

    def broadcast(self, tensors: Tensors, options: Any) -> Work:
        def launch(call: Call) -> None:
            call.broadcast((flat if call.rank == options.rootRank else call.apart)(_single(tensors)), options.rootRank)

        return self._start("broadcast", tensors, tensors, options, launch)

    def allreduce(self, tensors: Tensors, options: Any) -> Work:
        return self.allreduce_sparse(tensors, options) if _single(tensors).is_sparse else self.allreduce_coalesced(tensors, options)

    def allreduce_coalesced(self, tensors: Tensors, options: Any) -> Work:
        def launch(call: Call) -> None:
            call.separate(tensors, tensors)
            for tensor in tensors:
                call.reduce(call.output(tensor), options.reduceOp)

        return self._start("all_reduce", tensors, tensors, options, launch)

    def allreduce_sparse(self, tensors: Tensors, options: Any) -> Work:
        require(options.reduceOp == dist.ReduceOp.SUM, "sparse tensors support only SUM")
        return self._start("sparse_all_reduce", tensors, tensors, options, lambda call: call.reduce_sparse(_single(tensors)))

    def reduce(self, tensors: Tensors, options: Any) -> Work:
        def launch(call: Call) -> None:
            call.reduce((call.output if call.rank == options.rootRank else flat)(_single(tensors)), options.reduceOp, options.rootRank)

        return self._start("reduce", tensors, tensors, options, launch)

    def allgather(self, outputs: list[Tensors], inputs: Tensors, options: Any) -> Work:
        def launch(call: Call) -> None:
            to, source, counts = call.outputs(outputs[0]), flat(_single(inputs)), call.counts(outputs[0])
            if set(counts) == {len(source)}:
                call.all_gather(to, source)
            else:
                call.all_to_all(to, source, counts, None)

        return self._start("all_gather", inputs, _single(outputs), options, launch)

    def allgather_coalesced(self, outputs: list[Tensors], inputs: Tensors, options: Any) -> Work:
        require(all(len(tensors) == len(inputs) for tensors in outputs), "each list of outputs needs one tensor for each input")

        def launch(call: Call) -> None:
            for index, tensor in enumerate(inputs):
                call.all_gather(call.outputs([tensors[index] for tensors in outputs]), flat(tensor))

        return self._start("all_gather", inputs, sum(outputs, []), options, launch)

    def all_gather_single(self, output: Tensor, tensor: Tensor, options: Any) -> Work:
        return self.all_gather_single_coalesced([output], [tensor], options, "_all_gather_base")

    def all_gather_single_coalesced(self, outputs: Tensors, inputs: Tensors, options: Any, name: str = "all_gather") -> Work:
        require(len(outputs) == len(inputs), "pass one output for each input")

        def launch(call: Call) -> None:
            call.separate(outputs, inputs)
            for output, tensor in zip(outputs, inputs):
                call.all_gather(call.output(output), flat(tensor))

        return self._start(name, inputs, outputs, options, launch)

    def gather(self, outputs: list[Tensors], inputs: Tensors, options: Any) -> Work:
        return self._start("gather", inputs, sum(outputs, []), options, lambda call: call.rooted("gather", outputs, flat(_single(inputs)), options.rootRank))

    def scatter(self, outputs: Tensors, inputs: list[Tensors], options: Any) -> Work:
        def launch(call: Call) -> None:
            call.rooted("scatter", inputs, call.output(_single(outputs)), options.rootRank)

        return self._start("scatter", inputs[0] if inputs else outputs, outputs, options, launch)

    def reduce_scatter(self, outputs: Tensors, inputs: list[Tensors], options: Any) -> Work:
        def launch(call: Call) -> None:
            output, counts, source = _single(outputs), call.counts(inputs[0]), torch.cat([flat(tensor) for tensor in inputs[0]])
            require(counts[call.rank] == output.numel(), "the output of a reduce-scatter needs the size of this rank's input")
            if len(set(counts)) == 1:
                call.reduce_scatter(call.output(output), source, options.reduceOp)
            else:
                call.reduce(source, options.reduceOp)
                call.work.after.append(lambda: output.copy_(source.split_with_sizes(counts)[call.rank].view(output.shape)))

        return self._start("reduce_scatter", _single(inputs), outputs, options, launch)

    def reduce_scatter_single(self, output: Tensor, tensor: Tensor, options: Any) -> Work:
        return self.reduce_scatter_single_coalesced([output], [tensor], options, "_reduce_scatter_base")

    def reduce_scatter_single_coalesced(self, outputs: Tensors, inputs: Tensors, options: Any, name: str = "reduce_scatter") -> Work:
        require(len(outputs) == len(inputs), "pass one output for each input")

        def launch(call: Call) -> None:
            call.separate(outputs, inputs)
            for output, tensor in zip(outputs, inputs):
                call.reduce_scatter(call.output(output), flat(tensor), options.reduceOp)

        return self._start(name, inputs, outputs, options, launch)

    def all_to_all_single(self, output: Tensor, tensor: Tensor, output_splits: list[int], input_splits: list[int], options: Any) -> Work:
        def launch(call: Call) -> None:
            call.all_to_all(call.output(output), flat(tensor), call.counts_of_rows(output, output_splits), call.counts_of_rows(tensor, input_splits))

        return self._start("all_to_all", [tensor], [output], options, launch)

    def alltoall(self, outputs: Tensors, inputs: Tensors, options: Any) -> Work:
        def launch(call: Call) -> None:
            call.all_to_all(call.outputs(outputs), torch.cat([flat(tensor) for tensor in inputs]), call.counts(outputs), call.counts(inputs))

        return self._start("all_to_all", inputs, outputs, options, launch)

    def barrier(self, options: Any = None) -> Work:
        def launch(call: Call) -> None:
            call.reduce(torch.zeros(1, dtype=torch.int8, device="cpu"), dist.ReduceOp(dist.ReduceOp.BXOR))  # as in backend.cc

        return self._start("barrier", [], [], options, launch)

    # --------------------------------------------------------------------------------------------------------------- messages

    def send(self, tensors: Tensors, rank: int, tag: int) -> Work:
        return self._start("send", tensors, [], None, lambda call: call.send(flat(_single(tensors)), rank, tag))

    def recv(self, tensors: Tensors, rank: int | None, tag: int) -> Work:
        def launch(call: Call) -> None:
            call.receive(call.output(_single(tensors)), rank, tag)

        return self._start("recvAnySource" if rank is None else "recv", tensors, tensors, None, launch)

    def recv_anysource(self, tensors: Tensors, tag: int) -> Work:
        return self.recv(tensors, None, tag)

    def monitored_barrier(self, options: Any, wait_for_all: bool) -> None:
        """Each rank reports to rank 0, which answers when all have."""
        if not self._group:
            return
        library, ids, tag, deadline = self._group.library, self._group.ids, _MONITORED_BARRIER + self._monitored_barriers, Deadline(self._limit(options))
        self._monitored_barriers += 1

        def send(rank: int, data: bytes) -> None:
            with contextlib.suppress(PCCLError):
                library.await_post(library.post(ids[rank], view(data, "the message"), tag, True, deadline.length_ms / 1000))

        def arrives(rank: int, data: bytes) -> bool:
            with contextlib.suppress(PCCLError):
                message = library.recv(ids[rank], tag, deadline.left_s())
                return message is not None and message[1] == data
            return False

        if self._rank != 0:
            send(0, b"")
            return require(arrives(0, b"\1"), f"Rank {self._rank} successfully reached monitoredBarrier, but others did not. Rank 0 names them")
        missing = [str(rank) for rank in range(1, self._size) if not arrives(rank, b"")][: None if wait_for_all else 1]
        for rank in range(1, self._size):
            send(rank, bytes([not missing]))
        require(not missing, f"Rank{'s' * (len(missing) > 1)} {', '.join(missing)} failed to pass monitoredBarrier in {deadline.length_ms} ms")
