"""Tests of tensors on devices, with the simulated device of the C++ tests. Its memory cannot be touched by this process."""

import contextlib
import ctypes
import os
import pathlib
from functools import partial

import numpy as np
import pytest
from world import all_at_once, finish, script, world

import pccl
from pccl import PCCLTensorError, PCCLTensorTypeError, QuantizationAlgorithm, QuantizationOptions, ReduceOn, SharedState, TensorInfo, _pccl
from pccl._enums import Method
from pccl._tensors import view

LIBRARY = pathlib.Path(pccl.__file__).resolve().parents[2] / "lib" / "libpccl_simulated_device.so"
if not LIBRARY.exists():
    pytest.skip(f"{LIBRARY} was not built", allow_module_level=True)
os.environ["PCCL_CUDA_LIBRARY"] = str(LIBRARY)  # before the first tensor on a device

SIMULATED = ctypes.CDLL(str(LIBRARY))
SIMULATED.pccl_sim_allocate.restype = SIMULATED.pccl_sim_stream_create.restype = ctypes.c_void_p


class DeviceArray:
    """An array on a simulated device with `__cuda_array_interface__`, as arrays of CuPy have."""

    def __init__(self, values, **interface):
        values = np.ascontiguousarray(values)
        self.shape, self.dtype, self.nbytes = values.shape, values.dtype, values.nbytes
        self.address = SIMULATED.pccl_sim_allocate(0, ctypes.c_size_t(max(values.nbytes, 1)))
        self.write(values)
        self.__cuda_array_interface__ = {
            "shape": self.shape, "typestr": self.dtype.str, "data": (self.address, False), "version": 3, "strides": None, **interface
        }

    def write(self, values):
        assert SIMULATED.pccl_sim_write(ctypes.c_void_p(self.address), values.ctypes.data_as(ctypes.c_void_p), ctypes.c_size_t(values.nbytes)) == 0

    def read(self):
        values = np.empty(self.shape, self.dtype)
        assert SIMULATED.pccl_sim_read(values.ctypes.data_as(ctypes.c_void_p), ctypes.c_void_p(self.address), ctypes.c_size_t(self.nbytes)) == 0
        return values

    def __del__(self):
        SIMULATED.pccl_sim_free(ctypes.c_void_p(self.address))


class _Tensor(ctypes.Structure):
    """DLManagedTensor of DLPack."""

    _fields_ = [
        ("data", ctypes.c_void_p), ("device", ctypes.c_int32 * 2), ("dimensions", ctypes.c_int32), ("code", ctypes.c_uint8), ("bits", ctypes.c_uint8),
        ("lanes", ctypes.c_uint16), ("shape", ctypes.POINTER(ctypes.c_int64)), ("strides", ctypes.c_void_p), ("offset", ctypes.c_uint64),
        ("context", ctypes.c_void_p), ("delete", ctypes.c_void_p),
    ]


class WithDLPack:
    """A float32 array on a simulated device that has DLPack and nothing else."""

    def __init__(self, values):
        self.array = DeviceArray(values)
        self.shape = (ctypes.c_int64 * 1)(len(values))
        self.tensor = _Tensor(self.array.address, (2, 0), 1, 2, 32, 1, self.shape, None, 0, None, None)
        self.stream = None

    def __dlpack_device__(self):
        return (2, 0)

    def __dlpack__(self, *, stream=None, **_):
        self.stream = stream
        new = ctypes.pythonapi.PyCapsule_New
        new.restype, new.argtypes = ctypes.py_object, [ctypes.c_void_p, ctypes.c_char_p, ctypes.c_void_p]
        return new(ctypes.addressof(self.tensor), b"dltensor", None)


@pytest.fixture
def pair(master):
    with world(master, 2) as members:
        yield members


def reduce(members, arrays, **options):
    return all_at_once(*[lambda m=m, a=a: m.all_reduce(a, a, op="SUM", **options) for m, a in zip(members, arrays)])


def test_driver_was_found():
    assert pccl.cuda.is_available() and pccl.cuda.unavailable_reason() == ""


def test_arrays_on_a_device_and_in_host_memory_are_summed(pair):
    on_device, on_host = DeviceArray(np.arange(100_000, dtype=np.float32)), np.ones(100_000, np.float32)
    infos = reduce(pair, [on_device, on_host], reduce_on="device")
    assert np.array_equal(on_device.read(), on_host) and on_host[7] == 8
    assert [info.reduced_on for info in infos] == [ReduceOn.DEVICE, ReduceOn.HOST]
    assert infos[0].device_copy_bytes > 0 == infos[1].device_copy_bytes


def test_quantized_sum_has_the_same_bits_on_device_and_host(pair):
    values = np.random.default_rng(5).normal(size=50_000).astype(np.float32)
    on_device, on_host = DeviceArray(values), values.copy()
    options = QuantizationOptions(pccl.DataType.UINT8, QuantizationAlgorithm.MIN_MAX)
    infos = reduce(pair, [on_device, on_host], quantization_options=options)
    assert np.array_equal(on_device.read(), on_host) and infos[0].reduced_on is ReduceOn.DEVICE


def test_operation_waits_for_the_stream_that_an_array_names(pair):
    stream = SIMULATED.pccl_sim_stream_create()
    late, values = DeviceArray(np.zeros(1000, np.float32), stream=stream), np.ones(1000, np.float32)
    SIMULATED.pccl_sim_stream_write(
        ctypes.c_void_p(stream), ctypes.c_void_p(late.address), values.ctypes.data_as(ctypes.c_void_p), ctypes.c_size_t(4000), 50_000
    )
    reduce(pair, [late, values])
    assert late.read()[999] == values[999] == 2
    SIMULATED.pccl_sim_stream_destroy(ctypes.c_void_p(stream))


def test_array_with_dlpack_alone_is_accepted(pair):
    one, other = WithDLPack(np.ones(500, np.float32)), np.ones(500, np.float32)
    reduce(pair, [one, other])
    assert one.array.read()[499] == 2 and one.stream == 1  # the legacy default stream


def test_shared_state_and_messages_come_from_a_device(pair):
    arrays = [DeviceArray(np.full(300_000, value, np.float32)) for value in (1, 2)]
    states = [SharedState([TensorInfo(array, "w")]) for array in arrays]
    strategies = [pccl.SharedStateSyncStrategy.SEND_ONLY, pccl.SharedStateSyncStrategy.RECEIVE_ONLY]
    all_at_once(*[lambda m=m, s=s, how=how: m.sync_shared_state(s, how) for m, s, how in zip(pair, states, strategies)])
    assert arrays[1].read()[299_999] == 1
    post = pair[0].post(pair[1].peer_id(), arrays[0])
    assert np.frombuffer(pair[1].receive(timeout=20).data, np.float32)[5] == 1 and post.wait()


@pytest.mark.parametrize(
    "interface, error, words",
    [
        ({"mask": object()}, PCCLTensorTypeError, "masked"),
        ({"typestr": "<c32"}, PCCLTensorTypeError, "element type"),
        ({"typestr": ">f4"}, PCCLTensorTypeError, "element type"),
        ({"strides": (8,)}, PCCLTensorError, "not contiguous"),
    ],
)
def test_unsuitable_array_is_refused(pair, interface, error, words):
    with pytest.raises(error, match=words):
        pair[0].all_reduce(DeviceArray(np.ones(8, np.float32), **interface), np.ones(8, np.float32), op="SUM")


def test_read_only_array_is_refused_as_result(pair):
    array = DeviceArray(np.ones(8, np.float32), op="SUM")
    array.__cuda_array_interface__["data"] = (array.address, True)
    with pytest.raises(PCCLTensorError, match="read-only"):
        pair[0].all_reduce(array, array, op="SUM")


def test_array_on_a_device_without_a_driver_is_refused_with_the_reason():
    out, _ = finish(script("""
        import pccl
        class Array:
            __cuda_array_interface__ = {"shape": (8,), "typestr": "<f4", "data": (4096, False), "version": 3}
        assert not pccl.cuda.is_available()
        try:
            pccl.TensorInfo(Array(), "w").device_type
        except pccl.PCCLTensorError as error:
            print(error)
    """, env={"PCCL_CUDA_LIBRARY": ""}))
    assert "tensor 'w' is on a CUDA device, which cannot be used: " in out


@pytest.mark.parametrize("count, keep", [(1, 64), (9001, 64), (9001, 4096), (1_100_000, 4000)])
@pytest.mark.parametrize("kind", ["largest", "in place", "listed", "nothing"])
def test_sparse_all_reduce_has_the_bits_of_the_host(pair, count, keep, kind):
    random = np.random.default_rng(count)
    positions = np.arange(0, count, 7) if kind == "listed" else None
    values = random.standard_normal(count if positions is None else len(positions)).round(1).astype(np.float32)  # with ties and zeros
    other = random.standard_normal(count).astype(np.float32)

    def outputs(make, read):
        send, recv = make(values), make(np.full(count, np.nan, np.float32))
        residual = send if kind == "in place" else make(np.ones_like(values))
        given = {"send": None} if kind == "nothing" else {"send": send, "positions": positions, "residual": residual}
        handles = [pair[0].sparse_all_reduce_async(recv=recv, keep=keep, **given), pair[1].sparse_all_reduce_async(other, np.empty_like(other))]
        assert all([handle.wait(60)[0] for handle in handles])
        return [read(array).tobytes() for array in (send, recv, residual)]

    assert outputs(DeviceArray, DeviceArray.read) == outputs(np.copy, np.copy)


def test_sparse_all_reduce_names_invalid_input(pair):
    values = np.ones(9000, np.float32)
    with pytest.raises(pccl.PCCLError, match="not in the same memory"):
        pair[0].sparse_all_reduce(values, DeviceArray(values))
    values[5000] = np.inf
    send = DeviceArray(values)
    handles = [pair[0].sparse_all_reduce_async(send, DeviceArray(values), residual=send), pair[1].sparse_all_reduce_async(None, values.copy())]
    assert not any([handle.wait(60)[0] for handle in handles])
    assert "element 5000 of the values" in handles[1].message
    assert np.array_equal(send.read(), values)


def test_sparse_trainer_has_the_bits_of_the_host(master):
    """Uses the extension's trainer, because PyTorch has no tensors on the simulated device."""

    def train(peer, where):
        model, random = DeviceArray(np.zeros(9001, np.float32)), np.random.default_rng(peer)
        settings = {"sync_every": 1, "min_peers": 2, "outer_state_device": int(where)}
        with contextlib.closing(pccl.Communicator(master)) as member:
            with contextlib.closing(_pccl.Trainer(member._communicator, Method.SPARSE, [("w", view(model, "w", writable=True))], settings)) as trainer:
                trainer.join(60)
                for _ in range(5):
                    model.write(model.read() + random.standard_normal(9001, np.float32))
                    trainer.step(60)
                trainer.finish(60)
        return model.read()

    models = [model for where in (pccl.DeviceType.CPU, pccl.DeviceType.CUDA) for model in all_at_once(*[partial(train, peer, where) for peer in range(2)])]
    assert 0 < np.count_nonzero(models[0]) < 9001 and all(np.array_equal(model, models[0]) for model in models)
