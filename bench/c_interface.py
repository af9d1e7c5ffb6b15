"""Calls the C interface of libpccl through ctypes, for the benchmarks that compare it with the other interfaces."""

from __future__ import annotations

import ctypes
import pathlib
from collections.abc import Sequence

LIBRARY = pathlib.Path(__file__).resolve().parent.parent / "build/lib/libpccl.so"
FOREVER = ctypes.c_uint32(2**32 - 1)
ID_BYTES = 16
"""The size of pcclPeerId_t."""
HANDLE_BYTES = 64
"""No handle of a message, a receive or an operation is larger."""

Memory = tuple[int, int]
"""An address, and a length in bytes."""
Handle = ctypes.Array[ctypes.c_char]


class ReduceDescriptor(ctypes.Structure):
    """A pcclReduceDescriptor_t. With zeros, it describes an exact sum of bytes."""

    _fields_ = (
        ("count", ctypes.c_size_t),
        ("op", ctypes.c_int),
        ("tag", ctypes.c_uint64),
        ("formats", ctypes.c_int * 4),
    )


class CInterface:
    """A communicator of libpccl. Its messages go to one other member."""

    def __init__(self, master: str, peers: int = 2) -> None:
        self.library = ctypes.CDLL(str(LIBRARY))
        self.library.pcclGetLastError.restype = ctypes.c_char_p
        self.comm = ctypes.c_void_p()
        config = ctypes.create_string_buffer(4096)
        self.call("pcclInit")
        self.call("pcclCommConfigInitSized", config, ctypes.c_size_t(len(config)))
        address = master.encode()
        ctypes.c_char_p.from_buffer(config, ctypes.sizeof(ctypes.c_size_t)).value = address  # the field master_address
        self.call("pcclCreateCommunicatorWithConfig", config, ctypes.byref(self.comm))
        self.call("pcclConnect", self.comm)
        own = ctypes.create_string_buffer(64)
        members = ctypes.create_string_buffer(peers * ID_BYTES)
        count = ctypes.c_size_t()
        room = ctypes.c_size_t(peers)
        while self.call("pcclGetMembers", self.comm, members, room, ctypes.byref(count), None) or count.value < peers:
            self.call("pcclUpdateTopology", self.comm)
        self.call("pcclGetPeerId", self.comm, own)
        self.members = [members.raw[i * ID_BYTES : (i + 1) * ID_BYTES] for i in range(peers)]
        self.other = next(member for member in self.members if member != own.raw[:ID_BYTES])

    def call(self, name: str, *arguments: object) -> int:
        if result := int(getattr(self.library, name)(*arguments)):
            raise RuntimeError(f"{name}: {self.library.pcclGetLastError().decode()}")
        return result

    def close(self) -> None:
        self.call("pcclDestroyCommunicator", self.comm)

    def barrier(self) -> None:
        self.call("pcclBarrier", self.comm, ctypes.c_uint64(2**40))

    def start_message(self, function: str, memory: Memory, tag: int = 0) -> Handle:
        """Calls pcclPost, pcclSendAsync or pcclRecvAsync with the other member."""
        handle = ctypes.create_string_buffer(HANDLE_BYTES)
        limit = () if function == "pcclRecvAsync" else (FOREVER,)
        place = ctypes.c_void_p(memory[0]), ctypes.c_size_t(memory[1])
        self.call(function, self.comm, self.other, ctypes.c_uint64(tag), *place, *limit, handle)
        return handle

    def await_posts(self, handles: Sequence[Handle]) -> None:
        for handle in handles:
            self.call("pcclAwaitPost", handle, FOREVER)

    def await_receives(self, handles: Sequence[Handle]) -> None:
        for handle in handles:
            self.call("pcclAwaitRecv", handle, FOREVER, None)

    def take_post(self, memory: Memory) -> None:
        place = ctypes.c_void_p(memory[0]), ctypes.c_size_t(memory[1])
        self.call("pcclReceive", self.comm, ctypes.c_uint64(0), *place, FOREVER, None)

    def start_all_reduce(self, memory: Memory, tag: int) -> Handle:
        handle = ctypes.create_string_buffer(HANDLE_BYTES)
        descriptor = ReduceDescriptor(count=memory[1], tag=tag)
        place = ctypes.c_void_p(memory[0])
        self.call("pcclAllReduceAsync", place, place, ctypes.byref(descriptor), self.comm, handle)
        return handle

    def batch(self, messages: Sequence[Memory], sends: bool) -> None:
        handles = [self.start_message("pcclSendAsync" if sends else "pcclRecvAsync", memory) for memory in messages]
        (self.await_posts if sends else self.await_receives)(handles)
