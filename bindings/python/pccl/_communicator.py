"""A peer's membership in a run."""

from __future__ import annotations

import os
import time
import uuid
from collections.abc import Mapping, Sequence
from types import TracebackType
from typing import TYPE_CHECKING, Any

from . import _pccl
from ._arguments import OfThisProcess, flag, instance, integer, island_of, items, lanes_of, number, optional_path, optional_text, parse_enum, seconds, without_secret
from ._closing import Closing, keywords_of
from ._descriptors import (
    QuantizationOptions,
    ReduceInfo,
    ReduceOpDescriptor, ReduceOperandDescriptor,
    SharedState, SharedStateSyncInfo, Shard,
    reduce_spec, rooted_views, prepare_reduce, shard_views,
)
from ._enums import Attribute, Compression, LocalLinks, LossPolicy, GraphKind, ReduceAlgorithm, ReduceOn, ReduceOp, Result, SharedStateSyncStrategy
from ._errors import PCCLError, PCCLTimeoutError
from ._exchange import Message, PostHandle
from ._operations import AsyncReduceHandle, exchange_arguments
from ._operator import OperatorCalls
from ._progress import ProgressBar
from ._sparse import SparseCalls
from ._tensors import settle, stream_of, view

if TYPE_CHECKING:
    from ._descriptors import Op
    from ._tensors import Tensor

_BETWEEN_ATTEMPTS = 1.0
_LAST_PORT = (1 << 16) - 1
_MOST_32 = (1 << 32) - 1
_MOST_IN_FLIGHT = (1 << 31) - 1
_WORTH_ANOTHER_ATTEMPT = (Result.MASTER_CONNECTION_FAILED, Result.RANK_CONNECTION_FAILED)


class Communicator(Closing, OperatorCalls, SparseCalls, OfThisProcess):
    """One peer's membership in a run: from `connect` until it is closed or its last reference is dropped.

    Threads: reduces with distinct tags can be launched and awaited by any thread; calls that every peer makes are one at a time. A blocking
    call lets other threads run, can be interrupted (Ctrl-C raises KeyboardInterrupt), and takes a `timeout` in seconds (None: no limit).
    Both end it as `abort` does: the communicator stays connected. Failures raise `PCCLError`. A communicator belongs to the process that
    made it: a fork of that process holds none of its sockets.

    Args:
        address: The join string that the master printed ("pccl://..."), or its "host:port", "ip:port", "[ipv6]:port" or
            "[ipv6%interface]:port", or several with commas between them. The secret then comes from PCCL_MASTER, from the file that
            PCCL_MASTER_FILE names, or from a master of the same user on this machine. None: what PCCL_MASTER says, else port 48148 here.
        peer_group: Reduces and shared state combine the peers of one group.
        p2p_connection_pool_size: Version 1's name of `lanes`.
        lanes: TCP connections per pair of neighbours. 0: the library chooses.
        listen_address: Local address that this peer listens on. None: all addresses.
        listen_port_first: First port to try. 0: 48149.
        listen_port_last: Last port to try. 0: 1023 more than the first.
        advertise_address: "host" or "host:port" at which other peers reach this one. None: the address that the master sees.
        connect_timeout: Seconds for one attempt to reach the master or a peer. None: 5.
        congestion_control: The system's name of a congestion control, such as "bbr". None: bbr on long paths where it is available.
        master_limit: Seconds to wait for a master that keeps a journal and is down. None: 600.
        compression: Compression of sent data: "auto" (where the path is slower than the codec), "off" or "on". Peers can differ in it.
        local_links: Connections to peers of the same user on this host: "auto" (shared memory) or "tcp".
        island: (number, peers) of an island. Its peers, each in another group, join and leave the run together. See `pccl.torch.Island`.
        insecure: Plain TCP without any protection. The master needs the same setting. PCCL_INSECURE=1 has the same effect.
        token_file: A file with the join string, which only its owner can access.
        certificate_file: Your own PKI instead of a join string: a PEM file with this peer's certificate, with the next two.
        key_file: PEM file with its private key.
        authority_file: PEM file with the authority that signs the master's certificate.
        pinned_bytes: Most pinned host memory that tensors of a device pass through. 0: 4 GiB.
        name: This peer's name in the status of the run. None: that of the host.
        site: The name of this peer's site: large all-reduces send less between sites. None: that in PCCL_SITE, or as measured.
        io_threads: Worker threads for the bytes of large calls over TCP. 1: none. 0: PCCL_IO_THREADS, or as many as are needed.
        fixed_order: The group keeps its order of summation, whatever rates its operations show. PCCL_FIXED_ORDER=1 has the same effect.
        progress: Show a bar while the peer connects or receives shared state. Needs tqdm.
    """

    def __init__(
        self,
        address: str | None = None,
        peer_group: int = 0,
        p2p_connection_pool_size: int = 0,
        *,
        lanes: int | None = None,
        listen_address: str | None = None,
        listen_port_first: int = 0,
        listen_port_last: int = 0,
        advertise_address: str | None = None,
        connect_timeout: float | None = None,
        congestion_control: str | None = None,
        master_limit: float | None = None,
        compression: Compression | str = Compression.AUTO,
        local_links: LocalLinks | str = LocalLinks.AUTO,
        island: tuple[int, int] | None = None,
        insecure: bool = False,
        token_file: str | os.PathLike[str] | None = None,
        certificate_file: str | os.PathLike[str] | None = None,
        key_file: str | os.PathLike[str] | None = None,
        authority_file: str | os.PathLike[str] | None = None,
        pinned_bytes: int = 0,
        name: str | None = None,
        site: str | None = None,
        progress: bool = False,
        io_threads: int = 0,
        fixed_order: bool = False,
    ) -> None:
        self._arguments = keywords_of(locals())
        # An Island takes these arguments too, and knows this setting only as `lanes`.
        lanes = self._arguments["lanes"] = lanes_of(lanes, self._arguments.pop("p2p_connection_pool_size"))
        self.address = without_secret(optional_text(address, "address"))
        self.peer_group = integer(peer_group, "peer_group", 0, _MOST_32)
        self._communicator = _pccl.Communicator(
            address, self.peer_group, lanes, optional_text(listen_address, "listen_address"),
            integer(listen_port_first, "listen_port_first", 0, _LAST_PORT), integer(listen_port_last, "listen_port_last", 0, _LAST_PORT),
            optional_text(advertise_address, "advertise_address"), seconds(connect_timeout, "connect_timeout"), optional_text(congestion_control, "congestion_control"),
            seconds(master_limit, "master_limit"), parse_enum(Compression, compression, "compression"), parse_enum(LocalLinks, local_links, "local_links"), *island_of(island),
            flag(insecure, "insecure"), optional_path(token_file, "token_file"), optional_path(certificate_file, "certificate_file"), optional_path(key_file, "key_file"),
            optional_path(authority_file, "authority_file"), integer(pinned_bytes, "pinned_bytes"), optional_text(name, "name"), optional_text(site, "site"),
            integer(io_threads, "io_threads"), flag(fixed_order, "fixed_order"),
        )
        self._communicator.set_progress(ProgressBar() if flag(progress, "progress") else None)

    # ------------------------------------------------------------------------------------------------------------- membership

    def connect(self, n_attempts: int = 5, *, timeout: float | None = None, fetch: SharedState | None = None) -> None:
        """Joins the run, in at most `n_attempts` attempts a second apart.

        The first peer of a run is admitted at once; a later one waits until every member has called `update_topology`. Raises PCCLError:
        MASTER_CONNECTION_FAILED if the master cannot be reached, RANK_CONNECTION_FAILED if not enough members can (or can reach this peer).

        With `fetch`, this peer first overwrites these tensors with those of the members' `offer_shared_state`, while the members continue.
        `sync_shared_state` must follow, and receives only what has changed. Raises PCCLError: NO_SHARED_STATE_AVAILABLE if all members left
        during the transfer. This peer is then connected, and must initialize the tensors.
        """
        fetched = None if fetch is None else [info._resolve() for info in instance(fetch, SharedState, "fetch")._infos]
        attempts = integer(n_attempts, "n_attempts", 1)
        allowed = seconds(timeout)
        limit = None if allowed is None else time.monotonic() + allowed
        for attempt in range(1, attempts + 1):
            try:
                left = None if limit is None else max(0.0, limit - time.monotonic())
                if fetched is None:
                    return self._communicator.connect(left)
                self._communicator.connect_and_fetch(fetched, left)
                return settle(*[tensor for _, tensor, _ in fetched])
            except PCCLTimeoutError:
                raise
            except PCCLError as error:
                late = limit is not None and time.monotonic() + _BETWEEN_ATTEMPTS >= limit
                if attempt == attempts or late or error.result not in _WORTH_ANOTHER_ATTEMPT:
                    raise
            time.sleep(_BETWEEN_ATTEMPTS)

    def update_topology(self, *, timeout: float | None = None) -> None:
        """Admits newcomers. Every member of the run makes this call, and it returns when all have. A peer does not make it in the
        iteration in which it joined. Raises PCCLError: PENDING_ASYNC_OPS if there are operations to wait for."""
        self._communicator.update_topology(seconds(timeout))

    def are_peers_pending(self, *, timeout: float | None = None) -> bool:
        """Whether a newcomer is ready to be admitted: the same answer at every member that asks. Allowed while reduces run."""
        return self._communicator.are_peers_pending(seconds(timeout))

    def optimize_topology(self, *, timeout: float | None = None) -> None:
        """Measures unknown bandwidths between peers, and chooses the best ring. Every member of the run makes this call.
        Raises PCCLError: TOO_FEW_PEERS if alone, TOPOLOGY_OPTIMIZATION_FAILED if no ring connects the members."""
        self._communicator.optimize_topology(seconds(timeout))

    def get_attribute(self, attribute: Attribute | str) -> int:
        """A size of the run, as of the last call that returned."""
        return self._communicator.get_attribute(parse_enum(Attribute, attribute, "attribute"))

    def abort(self) -> None:
        """Requests the end of every blocked call on this communicator, in all threads, and of its operations at every member. Returns at once; any thread.

        Each call ends within 1.5 seconds. It fails with RANK_CONNECTION_LOST, or succeeds if the request has come too late, as it does at all members.
        If its outcome is not known by then, it fails. If it has succeeded at the others, this peer then leaves the run, and its next call says so.
        """
        self._communicator.abort()

    def disconnect(self) -> None:
        """Leaves the run. `connect` joins again."""
        self._communicator.disconnect()

    def _make_equal_communicator(self) -> _pccl.Communicator:
        return Communicator(**self._arguments)._communicator

    # ------------------------------------------------------------------------------------------------------------- all-reduce

    def all_reduce(
        self,
        send: Tensor,
        recv: Tensor,
        *,
        op: Op,
        tag: int = 0,
        operand_descriptor: ReduceOperandDescriptor | None = None,
        quantization_options: QuantizationOptions | None = None,
        algorithm: ReduceAlgorithm | str = ReduceAlgorithm.AUTO,
        error_feedback: bool = False,
        error_feedback_decay: float = 1.0,
        on_peer_loss: LossPolicy | str = LossPolicy.RETRY,
        check_finite: bool = False,
        reduce_on: ReduceOn | str = ReduceOn.AUTO,
        stream: int | None = None,
        stream_ordered: bool = False,
        timeout: float | None = None,
    ) -> ReduceInfo:
        """Combines one tensor per peer of the group, element by element, and gives every peer the same bits in `recv`.

        Every member makes the same call (tag, number of elements, type, operator, quantization, options). Both tensors are contiguous, in host
        memory, and of the same type and number of elements; shapes can differ. `send` can be `recv`, else must not
        overlap it. Both have at least one element. `op` and other enumerations can be given by name, and `op` as a torch.distributed.ReduceOp.

        With `error_feedback`, the rounding error of a quantized sum or average, times `error_feedback_decay` (0 to 1), is added to the next one with
        its tag. With on_peer_loss="repair"
        an average continues among the survivors when a peer is lost. With `check_finite` each peer checks its `send` first. If an element is
        infinite or not a number, the call raises INVALID_ARGUMENT at every member, and the message names the peer and the element.

        Raises PCCLError: RANK_CONNECTION_LOST if a peer was lost (`send` is as it was: call again at once, the survivors are the new
        world), TOO_FEW_PEERS if alone in the group (nothing was touched), INVALID_USAGE if the members' calls differ or a buffer is in
        another operation. TypeError or ValueError for tensors that do not fit.
        """
        source, to, spec = prepare_reduce(
            send, recv, op, tag, operand_descriptor, quantization_options, error_feedback, algorithm, on_peer_loss, check_finite,
            reduce_on, stream=stream, stream_ordered=stream_ordered, error_feedback_decay=error_feedback_decay,
        )
        report = self._communicator.all_reduce(source, to, spec, source.count, seconds(timeout))
        settle(to)
        return ReduceInfo._of(*report)

    def all_reduce_async(
        self,
        send: Tensor,
        recv: Tensor,
        *,
        op: Op,
        tag: int = 0,
        operand_descriptor: ReduceOperandDescriptor | None = None,
        quantization_options: QuantizationOptions | None = None,
        algorithm: ReduceAlgorithm | str = ReduceAlgorithm.AUTO,
        error_feedback: bool = False,
        error_feedback_decay: float = 1.0,
        on_peer_loss: LossPolicy | str = LossPolicy.RETRY,
        check_finite: bool = False,
        reduce_on: ReduceOn | str = ReduceOn.AUTO,
        stream: int | None = None,
        stream_ordered: bool = False,
    ) -> AsyncReduceHandle:
        """Starts `all_reduce` and returns. Do not use the tensors before the handle's `wait` has returned. Operations of distinct
        tags run at the same time, and may be launched in any order.

        Raises PCCLError, and launches nothing: TOO_FEW_PEERS if alone in the group, INVALID_USAGE if `tag` names an operation that has not
        ended or a buffer is in another operation. The handle returns later failures.
        """
        source, to, spec = prepare_reduce(
            send, recv, op, tag, operand_descriptor, quantization_options, error_feedback, algorithm, on_peer_loss, check_finite,
            reduce_on, stream=stream, stream_ordered=stream_ordered, error_feedback_decay=error_feedback_decay,
        )
        operation = self._communicator.all_reduce_async(source, to, spec, source.count)
        return AsyncReduceHandle(self._communicator, operation, to)

    def all_reduce_multiple_with_retry(
        self, descriptors: Sequence[ReduceOpDescriptor], *, max_in_flight: int = 4, timeout: float | None = None
    ) -> ReduceInfo:
        """Runs all-reduces with distinct tags, at most `max_in_flight` at a time, and repeats those that a lost peer made fail until
        every one is done. Bytes are summed over all attempts; `local_world_size` is the smallest that took part in one.

        Raises PCCLError: TOO_FEW_PEERS once the world is down to this peer; operations not done then are untouched.
        After a timeout or `abort`, the other members wait for this call. Make it again with unchanged tensors, and it continues where it stopped.
        """
        operations = [descriptor._resolve() for descriptor in items(descriptors, ReduceOpDescriptor, "descriptors")]
        if not operations:
            raise ValueError("invalid argument: descriptors is empty, so there is nothing to reduce. Leave this call out at every peer")
        most = integer(max_in_flight, "max_in_flight", 1, _MOST_IN_FLIGHT)
        try:
            return ReduceInfo(*self._communicator.all_reduce_multiple_with_retry(operations, most, seconds(timeout)))
        finally:  # a failure can come when some operations are done
            settle(*[recv for _, recv, _, _ in operations])

    def shard(self, count: int) -> Shard:
        """This peer's part of a buffer of `count` elements among the current members. Sends nothing."""
        return Shard(*self._communicator.shard(integer(count, "count", 1)))

    def reduce_scatter(
        self,
        send: Tensor,
        recv: Tensor | None,
        shard: Shard,
        *,
        op: Op,
        tag: int = 0,
        quantization_options: QuantizationOptions | None = None,
        algorithm: ReduceAlgorithm | str = ReduceAlgorithm.AUTO,
        error_feedback: bool = False,
        error_feedback_decay: float = 1.0,
        check_finite: bool = False,
        reduce_on: ReduceOn | str = ReduceOn.AUTO,
        stream: int | None = None,
        stream_ordered: bool = False,
        timeout: float | None = None,
    ) -> ReduceInfo:
        """Combines one tensor per peer of the group, element by element, and gives every peer its shard of the result.

        `shard` is `self.shard(number of elements of send)`. `recv` has `shard.elements` elements and can be that part of `send`; it is None if
        there are none. The rules of `all_reduce` apply. Raises PCCLError: RANK_CONNECTION_LOST if a peer was lost, or the shard is of
        other members: ask for it again and call again. TOO_FEW_PEERS if alone: all of it is this peer's.
        """
        whole, piece = shard_views(send, recv, shard, writes_whole=False)
        spec = reduce_spec(op, tag, None, quantization_options, error_feedback, algorithm, check_finite=check_finite, reduce_on=reduce_on, stream=stream_of(stream, whole, piece), stream_ordered=stream_ordered, error_feedback_decay=error_feedback_decay)
        report = self._communicator.reduce_scatter(whole, piece, spec, whole.count, shard, seconds(timeout))
        settle(piece)
        return ReduceInfo._of(*report)

    def all_gather(
        self,
        send: Tensor | None,
        recv: Tensor,
        shard: Shard,
        *,
        tag: int = 0,
        quantization_options: QuantizationOptions | None = None,
        algorithm: ReduceAlgorithm | str = ReduceAlgorithm.AUTO,
        check_finite: bool = False,
        reduce_on: ReduceOn | str = ReduceOn.AUTO,
        stream: int | None = None,
        stream_ordered: bool = False,
        timeout: float | None = None,
    ) -> ReduceInfo:
        """Gives every peer the shards of all peers: the same bits in `recv` at each. `send` is this peer's part, and can be that part of `recv`.
        A failure leaves `send` unchanged. Start again at the `reduce_scatter` then: the shard of a lost peer is lost."""
        whole, piece = shard_views(recv, send, shard, writes_whole=True)
        spec = reduce_spec(ReduceOp.SUM, tag, None, quantization_options, False, algorithm, check_finite=check_finite, reduce_on=reduce_on, stream=stream_of(stream, whole, piece), stream_ordered=stream_ordered)
        report = self._communicator.all_gather(piece, whole, spec, whole.count, shard, seconds(timeout))
        settle(whole)
        return ReduceInfo._of(*report)

    def reduce_scatter_async(
        self,
        send: Tensor,
        recv: Tensor | None,
        shard: Shard,
        *,
        op: Op,
        tag: int = 0,
        quantization_options: QuantizationOptions | None = None,
        algorithm: ReduceAlgorithm | str = ReduceAlgorithm.AUTO,
        error_feedback: bool = False,
        error_feedback_decay: float = 1.0,
        check_finite: bool = False,
        reduce_on: ReduceOn | str = ReduceOn.AUTO,
        stream: int | None = None,
        stream_ordered: bool = False,
    ) -> AsyncReduceHandle:
        """Starts `reduce_scatter` and returns. The rules of `all_reduce_async` apply."""
        whole, piece = shard_views(send, recv, shard, writes_whole=False)
        spec = reduce_spec(op, tag, None, quantization_options, error_feedback, algorithm, check_finite=check_finite, reduce_on=reduce_on, stream=stream_of(stream, whole, piece), stream_ordered=stream_ordered, error_feedback_decay=error_feedback_decay)
        operation = self._communicator.reduce_scatter_async(whole, piece, spec, whole.count, shard)
        return AsyncReduceHandle(self._communicator, operation, piece)

    def all_gather_async(
        self,
        send: Tensor | None,
        recv: Tensor,
        shard: Shard,
        *,
        tag: int = 0,
        quantization_options: QuantizationOptions | None = None,
        algorithm: ReduceAlgorithm | str = ReduceAlgorithm.AUTO,
        check_finite: bool = False,
        reduce_on: ReduceOn | str = ReduceOn.AUTO,
        stream: int | None = None,
        stream_ordered: bool = False,
    ) -> AsyncReduceHandle:
        """Starts `all_gather` and returns. The rules of `all_reduce_async` apply."""
        whole, piece = shard_views(recv, send, shard, writes_whole=True)
        spec = reduce_spec(ReduceOp.SUM, tag, None, quantization_options, False, algorithm, check_finite=check_finite, reduce_on=reduce_on, stream=stream_of(stream, whole, piece), stream_ordered=stream_ordered)
        operation = self._communicator.all_gather_async(piece, whole, spec, whole.count, shard)
        return AsyncReduceHandle(self._communicator, operation, whole)

    def broadcast(
        self,
        tensor: Tensor,
        root: uuid.UUID,
        *,
        tag: int = 0,
        quantization_options: QuantizationOptions | None = None,
        algorithm: ReduceAlgorithm | str = ReduceAlgorithm.AUTO,
        check_finite: bool = False,
        reduce_on: ReduceOn | str = ReduceOn.AUTO,
        stream: int | None = None,
        stream_ordered: bool = False,
        timeout: float | None = None,
    ) -> ReduceInfo:
        """Gives every peer of the group the elements of `tensor` at the root, with the same bits.

        `root` is a member's `peer_id()`. The rules of `all_reduce` apply. Raises PCCLError: RANK_CONNECTION_LOST if a peer was lost: call
        again. INVALID_USAGE if the root has left: choose another one.
        """
        data = view(tensor, "tensor", writable=True)
        spec = reduce_spec(
            ReduceOp.SUM, tag, None, quantization_options, False, algorithm, check_finite=check_finite, reduce_on=reduce_on,
            stream=stream_of(stream, data, None), stream_ordered=stream_ordered,
        )
        report = self._communicator.broadcast(data, spec, instance(root, uuid.UUID, "root").bytes, seconds(timeout))
        settle(data)
        return ReduceInfo._of(*report)

    def reduce(
        self,
        send: Tensor,
        recv: Tensor | None,
        root: uuid.UUID,
        *,
        op: Op,
        tag: int = 0,
        quantization_options: QuantizationOptions | None = None,
        algorithm: ReduceAlgorithm | str = ReduceAlgorithm.AUTO,
        error_feedback: bool = False,
        error_feedback_decay: float = 1.0,
        check_finite: bool = False,
        reduce_on: ReduceOn | str = ReduceOn.AUTO,
        stream: int | None = None,
        stream_ordered: bool = False,
        timeout: float | None = None,
    ) -> ReduceInfo:
        """Combines one tensor per peer of the group, element by element, and gives the result to the root.

        `recv` can be `send`; it is None at all peers but the root. The rules and errors of `broadcast` apply. `send` is unchanged after a
        failure.
        """
        source, to = rooted_views(send, recv)
        spec = reduce_spec(
            op, tag, None, quantization_options, error_feedback, algorithm, check_finite=check_finite, reduce_on=reduce_on,
            stream=stream_of(stream, source, to), stream_ordered=stream_ordered, error_feedback_decay=error_feedback_decay,
        )
        report = self._communicator.reduce(source, to, spec, instance(root, uuid.UUID, "root").bytes, seconds(timeout))
        settle(to)
        return ReduceInfo._of(*report)

    def broadcast_async(
        self,
        tensor: Tensor,
        root: uuid.UUID,
        *,
        tag: int = 0,
        quantization_options: QuantizationOptions | None = None,
        algorithm: ReduceAlgorithm | str = ReduceAlgorithm.AUTO,
        check_finite: bool = False,
        reduce_on: ReduceOn | str = ReduceOn.AUTO,
        stream: int | None = None,
        stream_ordered: bool = False,
    ) -> AsyncReduceHandle:
        """Starts `broadcast` and returns. The rules of `all_reduce_async` apply."""
        data = view(tensor, "tensor", writable=True)
        spec = reduce_spec(
            ReduceOp.SUM, tag, None, quantization_options, False, algorithm, check_finite=check_finite, reduce_on=reduce_on,
            stream=stream_of(stream, data, None), stream_ordered=stream_ordered,
        )
        operation = self._communicator.broadcast_async(data, spec, instance(root, uuid.UUID, "root").bytes)
        return AsyncReduceHandle(self._communicator, operation, data)

    def reduce_async(
        self,
        send: Tensor,
        recv: Tensor | None,
        root: uuid.UUID,
        *,
        op: Op,
        tag: int = 0,
        quantization_options: QuantizationOptions | None = None,
        algorithm: ReduceAlgorithm | str = ReduceAlgorithm.AUTO,
        error_feedback: bool = False,
        error_feedback_decay: float = 1.0,
        check_finite: bool = False,
        reduce_on: ReduceOn | str = ReduceOn.AUTO,
        stream: int | None = None,
        stream_ordered: bool = False,
    ) -> AsyncReduceHandle:
        """Starts `reduce` and returns. The rules of `all_reduce_async` apply."""
        source, to = rooted_views(send, recv)
        spec = reduce_spec(
            op, tag, None, quantization_options, error_feedback, algorithm, check_finite=check_finite, reduce_on=reduce_on,
            stream=stream_of(stream, source, to), stream_ordered=stream_ordered, error_feedback_decay=error_feedback_decay,
        )
        operation = self._communicator.reduce_async(source, to, spec, instance(root, uuid.UUID, "root").bytes)
        return AsyncReduceHandle(self._communicator, operation, to)

    def gather(
        self,
        send: Tensor | None,
        recv: Tensor | None,
        root: uuid.UUID,
        *,
        counts: Mapping[uuid.UUID, int] | None = None,
        tag: int = 0,
        quantization_options: QuantizationOptions | None = None,
        timeout: float | None = None,
    ) -> ReduceInfo:
        """Gives the root one tensor from every peer: the parts of `recv`, which is None at all other peers.

        `counts` has the number of elements that each member sends, in the order of the parts. None: equal parts in the order of `members()`.
        The root passes None as `send` if its own part is in `recv` already. `send` is unchanged after a failure. Raises PCCLError:
        RANK_CONNECTION_LOST if a peer was lost: call again; INVALID_USAGE if sizes or roots differ.
        """
        return self._exchange("gather", send, recv, root, None, counts, tag, quantization_options, timeout)

    def scatter(
        self,
        send: Tensor | None,
        recv: Tensor | None,
        root: uuid.UUID,
        *,
        counts: Mapping[uuid.UUID, int] | None = None,
        tag: int = 0,
        quantization_options: QuantizationOptions | None = None,
        timeout: float | None = None,
    ) -> ReduceInfo:
        """Gives every peer its part of the root's `send`, which is None at all other peers.

        `counts` has the number of elements for each member, in the order of the parts. None: equal parts in the order of `members()`. The root
        passes None as `recv` if it needs no copy of its own part. The errors are those of `gather`.
        """
        return self._exchange("scatter", send, recv, root, counts, None, tag, quantization_options, timeout)

    def all_to_all(
        self,
        send: Tensor,
        recv: Tensor,
        *,
        send_counts: Mapping[uuid.UUID, int] | None = None,
        recv_counts: Mapping[uuid.UUID, int] | None = None,
        tag: int = 0,
        quantization_options: QuantizationOptions | None = None,
        timeout: float | None = None,
    ) -> ReduceInfo:
        """Sends a part of `send` to every peer, and receives a part of `recv` from every peer.

        The counts have the number of elements for and from each member, in the order of the parts. None: equal parts in the order of
        `members()`. `send` and `recv` must not overlap. The errors are those of `gather`.
        """
        return self._exchange("all_to_all", send, recv, None, send_counts, recv_counts, tag, quantization_options, timeout)

    def gather_async(
        self,
        send: Tensor | None,
        recv: Tensor | None,
        root: uuid.UUID,
        *,
        counts: Mapping[uuid.UUID, int] | None = None,
        tag: int = 0,
        quantization_options: QuantizationOptions | None = None,
    ) -> AsyncReduceHandle:
        """Starts `gather` and returns. The rules of `all_reduce_async` apply."""
        return self._start_exchange("gather", send, recv, root, None, counts, tag, quantization_options)

    def scatter_async(
        self,
        send: Tensor | None,
        recv: Tensor | None,
        root: uuid.UUID,
        *,
        counts: Mapping[uuid.UUID, int] | None = None,
        tag: int = 0,
        quantization_options: QuantizationOptions | None = None,
    ) -> AsyncReduceHandle:
        """Starts `scatter` and returns. The rules of `all_reduce_async` apply."""
        return self._start_exchange("scatter", send, recv, root, counts, None, tag, quantization_options)

    def all_to_all_async(
        self,
        send: Tensor,
        recv: Tensor,
        *,
        send_counts: Mapping[uuid.UUID, int] | None = None,
        recv_counts: Mapping[uuid.UUID, int] | None = None,
        tag: int = 0,
        quantization_options: QuantizationOptions | None = None,
    ) -> AsyncReduceHandle:
        """Starts `all_to_all` and returns. The rules of `all_reduce_async` apply."""
        return self._start_exchange("all_to_all", send, recv, None, send_counts, recv_counts, tag, quantization_options)

    def _exchange(self, kind: str, *arguments: Any) -> ReduceInfo:
        *rest, timeout = arguments
        what = exchange_arguments(self._communicator, self.members(), kind, *rest)
        report = self._communicator.exchange(**what, timeout=seconds(timeout))
        settle(what["recv"])
        return ReduceInfo._of(*report)

    def _start_exchange(self, kind: str, *arguments: Any) -> AsyncReduceHandle:
        what = exchange_arguments(self._communicator, self.members(), kind, *arguments)
        return AsyncReduceHandle(self._communicator, self._communicator.exchange_async(**what), what["recv"])

    def barrier(self, tag: int = 0, *, timeout: float | None = None) -> None:
        """Returns when every peer of the group has called it with this tag. Raises PCCLError: RANK_CONNECTION_LOST if a peer was lost before: call
        again. PCCLTimeoutError after `timeout` seconds."""
        self._communicator.barrier(integer(tag, "tag"), seconds(timeout))

    # ----------------------------------------------------------------------------------------------------------- shared state

    def sync_shared_state(
        self,
        shared_state: SharedState,
        strategy: SharedStateSyncStrategy | str = SharedStateSyncStrategy.ENFORCE_POPULAR,
        *,
        timeout: float | None = None,
    ) -> SharedStateSyncInfo:
        """Makes the named tensors of the group bit-identical. Every member of the group makes this call.

        The first synchronization takes any revision; later ones expect the last one plus 1. The most common content at the expected revision
        wins, and peers that differ receive what differs; one with an older revision receives everything, and `revision` is set.

        Raises PCCLError: NO_SHARED_STATE_AVAILABLE if nobody can give it; INVALID_USAGE, with the reason in the message, if this
        peer's names, types or sizes differ from the group's, or its revision breaks the rule. The peer was then removed from the run.
        """
        tensors = [info._resolve() for info in instance(shared_state, SharedState, "shared_state")._infos]
        how_to = parse_enum(SharedStateSyncStrategy, strategy, "strategy")
        revision, tx_bytes, rx_bytes = self._communicator.synchronize(shared_state.revision, tensors, how_to, seconds(timeout))
        settle(*[tensor for _, tensor, _ in tensors])
        shared_state.revision = revision
        return SharedStateSyncInfo(tx_bytes, rx_bytes)

    def offer_shared_state(self, shared_state: SharedState | None) -> None:
        """Lets newcomers fetch these tensors in the background with `connect(fetch=...)`, until the next call. None withdraws the offer.

        The program may change the tensors at any time, and this peer's operations have priority on the wire. Does not communicate.
        """
        infos = None if shared_state is None else instance(shared_state, SharedState, "shared_state")._infos
        self._communicator.offer(None if infos is None else [info._resolve() for info in infos])

    # --------------------------------------------------------------------------------------------------- messages and graphs

    def peer_id(self) -> uuid.UUID:
        """This peer's identifier in the run: other peers post to it. A peer that leaves and joins again gets a new one."""
        return uuid.UUID(bytes=self._communicator.peer_id())

    def members(self) -> list[uuid.UUID]:
        """The current members of this peer's group, including itself, in the order in which they joined."""
        return [uuid.UUID(bytes=name) for name in self._communicator.members()]

    def post(self, to: uuid.UUID, data: Tensor, *, tag: int = 0, timeout: float | None = None) -> PostHandle:
        """Starts sending a message to a member of this peer's group, and returns. Allowed while other calls run.

        `data` is bytes, or a tensor as for `all_reduce`, whose elements are sent. The message is delivered once or not at all; `PostHandle.wait`
        returns which.
        After `timeout` seconds (None: never) the message is withdrawn if the receiver's mailbox has had no room for it. Messages to one peer
        arrive in the order of their posts. Raises PCCLError: INVALID_ARGUMENT if `to` is this peer, or no member (any more).
        """
        receiver = instance(to, uuid.UUID, "to").bytes
        posted = self._communicator.post(receiver, view(data, "data"), integer(tag, "tag"), False, seconds(timeout))
        return PostHandle(self._communicator, posted)

    def send(self, to: uuid.UUID, data: Tensor, *, tag: int = 0, timeout: float | None = None) -> None:
        """Sends a message to a member, which receives it with `recv`. Returns when the message is there, which can be before that call.

        A `recv` that waits gets a message of any size. Otherwise the message waits for room in the mailbox, or for a `recv`.
        Raises PCCLError: RANK_CONNECTION_LOST if `to` was lost; RANK_CONNECTION_FAILED if it has not taken the message in `timeout` seconds
        (None: no limit); INVALID_ARGUMENT if `to` is this peer, or no member.
        """
        handle = self.send_async(to, data, tag=tag, timeout=timeout)
        if not handle.wait():
            assert handle._outcome is not None
            raise PCCLError(Result(handle._outcome[0]), "pcclSend", handle.message)

    def send_async(self, to: uuid.UUID, data: Tensor, *, tag: int = 0, timeout: float | None = None) -> PostHandle:
        """Starts `send` and returns. Do not change `data` until the handle's `wait` has returned.

        `wait` returns True only if the receiver has confirmed the message. If a message fails, all later ones with that receiver and tag fail
        too, until a `wait` has reported one of these failures. So the receiver never gets a message behind a gap that you do not know of.
        """
        receiver = instance(to, uuid.UUID, "to").bytes
        posted = self._communicator.post(receiver, view(data, "data"), integer(tag, "tag"), True, seconds(timeout))
        return PostHandle(self._communicator, posted)

    def recv(self, source: uuid.UUID | None = None, *, tag: int = 0, timeout: float | None = None) -> Message | None:
        """Returns the next message that `source` (None: any member) sent to this peer with `send` and this tag.

        Waits at most `timeout` seconds for it (None: no limit), and returns None if none arrived. Raises PCCLError: RANK_CONNECTION_LOST if
        `source` was lost, or after `abort`. Messages of `post` are separate, even with equal tags.
        """
        sender = None if source is None else instance(source, uuid.UUID, "source").bytes
        came = self._communicator.recv(sender, integer(tag, "tag"), seconds(timeout))
        return came and Message(uuid.UUID(bytes=came[0]), *came[1:])

    def receive(self, tag: int = 0, *, timeout: float | None = None) -> Message | None:
        """Takes the oldest message with this tag out of this peer's mailbox, from any sender. Waits at most `timeout` seconds for one (None: no
        limit; 0: does not wait), and returns None if none arrived. Raises PCCLError: RANK_CONNECTION_LOST after `abort`."""
        came = self._communicator.receive(integer(tag, "tag"), seconds(timeout))
        return came and Message(uuid.UUID(bytes=came[0]), *came[1:])

    def set_mailbox(self, max_bytes: int, max_messages: int = 4096) -> None:
        """Limits the messages in this peer's mailbox that no call waits for. Defaults: 1 GiB and 4096 messages. Senders wait for room."""
        self._communicator.set_mailbox(integer(max_bytes, "max_bytes"), integer(max_messages, "max_messages", 0, _MOST_32))

    def set_neighbour_graph(self, kind: GraphKind | str, degree: int = 0, seed: int = 0) -> None:
        """Gives this peer's group a graph of neighbours. The master repairs it when members join or leave.

        `degree`: 2 to 64 for "random_regular", 1 to 64 for "barabasi_albert", else 0. Every member can make this call; the first one decides.
        "none" removes the graph. Raises PCCLError: INVALID_ARGUMENT if there is no such graph, INVALID_USAGE if the group has another one.
        """
        self._communicator.set_neighbour_graph(
            parse_enum(GraphKind, kind, "kind"), integer(degree, "degree", 0, _MOST_32), integer(seed, "seed")
        )

    def neighbours(self) -> list[uuid.UUID]:
        """This peer's current neighbours in the graph; in a directed graph, those that it sends to."""
        return [uuid.UUID(bytes=name) for name in self._communicator.neighbours()]

    # -------------------------------------------------------------------------------------------------------------------------

    def __enter__(self) -> Communicator:
        return self

    def __exit__(self, kind: type[BaseException] | None, value: BaseException | None, trace: TracebackType | None) -> None:
        self.close()

    def __repr__(self) -> str:
        try:
            state = f"world size {self.get_attribute(Attribute.GLOBAL_WORLD_SIZE)}"
        except PCCLError:
            state = "closed" if self.closed else "not connected"
        return f"Communicator({self.address!r}, peer_group={self.peer_group}, {state})"
