"""The CUDA code on the emulator of tests/device/emulator. The program uses GPU 1, and a context on GPU 0 ends the process."""

import contextlib
import ctypes
import os
import pathlib
import subprocess
import threading
from functools import partial

import numpy as np
import pccl
import pytest
from device_training import HostArray, settings_of
from device_training import train as train_large
from pccl import DataType, QuantizationAlgorithm, QuantizationOptions, SharedState, TensorInfo, _pccl
from pccl._enums import Method, OuterOptimizer
from pccl._tensors import view
from world import all_at_once, finish, program, script, world

FOLDER = pathlib.Path(pccl.__file__).resolve().parents[2] / "lib/emulator"
if not (FOLDER / "libpccl_cuda.so").exists():
    pytest.skip("the CUDA code needs nvcc", allow_module_level=True)
os.environ.update(PCCL_CUDA_LIBRARY=str(FOLDER / "libpccl_cuda.so"), EMULATOR_UNUSED_DEVICE="0", PCCL_TEST_GPU="1")

CUDA, MEMORY = (ctypes.CDLL(str(FOLDER / name)) for name in ("libcuda.so.1", "libpccl_cuda_memory.so"))
MEMORY.pccl_sim_stream_create.restype = ctypes.c_void_p
Pointer, Size = ctypes.c_void_p, ctypes.c_size_t
INT8 = QuantizationOptions(DataType.INT8, QuantizationAlgorithm.BLOCK_SCALE)
LEGACY, PER_THREAD = 1, 2


class Array:
    def __init__(self, count=1000, value=1, allocate="cudaMalloc", device=1, **interface):
        self.count, self.address = count, Pointer()
        assert CUDA.cudaSetDevice(device) == 0
        assert getattr(CUDA, allocate)(ctypes.byref(self.address), Size(4 * count), 1) == 0
        self.write(np.full(count, value, np.float32))
        self.__cuda_array_interface__ = {"shape": (count,), "typestr": "<f4", "data": (self.address.value, False), "version": 3}
        self.__cuda_array_interface__.update(interface)

    def write(self, values):
        assert MEMORY.pccl_sim_write(self.address, values.ctypes, Size(values.nbytes)) == 0

    def write_late(self, stream, value):
        values = np.full(self.count, value, np.float32)
        MEMORY.pccl_sim_stream_write(Pointer(stream), self.address, values.ctypes, Size(values.nbytes), 100_000)

    def read(self):
        values = np.empty(self.count, np.float32)
        assert MEMORY.pccl_sim_read(values.ctypes, self.address, Size(values.nbytes)) == 0
        return values


@pytest.fixture
def pair(master):
    with world(master, 2) as members:
        yield members


def add(members, arrays, **options):
    """Each call comes from a new thread, which has selected no device."""
    all_at_once(*[partial(m.all_reduce, a, a, op="SUM", **options) for m, a in zip(members, arrays, strict=True)])


def costs():
    return {what: CUDA.emulator_count(what.encode()) for what in ("allocation", "stream", "device-wide wait", "kernel load")}


@contextlib.contextmanager
def busy_stream():
    """A stream whose work ends after the block, like a kernel of NCCL that waits for another rank."""
    stream, go = Pointer(MEMORY.pccl_sim_stream_create()), threading.Event()
    wait = ctypes.CFUNCTYPE(None, Pointer)(lambda _: go.wait(60) and None)
    CUDA.cudaLaunchHostFunc(stream, wait, None)
    try:
        yield
    finally:
        go.set()
        MEMORY.pccl_sim_stream_wait(stream)


def test_new_threads_keep_their_lack_of_a_context(pair):
    def call(member, array):
        member.all_reduce(array, array, op="SUM", quantization_options=INT8)
        context = Pointer(1)
        CUDA.cuCtxGetCurrent(ctypes.byref(context))
        return context.value

    arrays = [Array(), Array()]
    assert all_at_once(*[partial(call, m, a) for m, a in zip(pair, arrays, strict=True)]) == [None, None]
    assert np.allclose(arrays[0].read(), 2, rtol=0.02)
    assert CUDA.emulator_count(b"context 0") == 0 < CUDA.emulator_count(b"urgent stream")


@pytest.mark.parametrize("allocate", ["cudaMalloc", "cudaMallocManaged", "cudaHostAlloc"])
def test_every_kind_of_memory_waits_for_its_stream(pair, allocate):
    stream = MEMORY.pccl_sim_stream_create()
    late, other = Array(value=0, allocate=allocate, stream=stream), np.ones(1000, np.float32)
    late.write_late(stream, 5)
    add(pair, [late, other])
    assert (other == 6).all()
    late.write_late(stream, 7)
    other[:] = 7
    states = [SharedState([TensorInfo(tensor, "w")]) for tensor in (late, other)]
    infos = all_at_once(*[partial(m.sync_shared_state, s) for m, s in zip(pair, states, strict=True)])
    assert [info.rx_bytes for info in infos] == [0, 0]


class AsOfJax(Array):
    """Its interface has version 2 and does not wait for its work. DLPack does."""

    def __init__(self):
        super().__init__(value=0, allocate="cudaMallocManaged", version=2)
        self.stream = MEMORY.pccl_sim_stream_create()

    def __dlpack__(self, *, stream):
        assert stream == LEGACY
        MEMORY.pccl_sim_stream_wait(Pointer(self.stream))
        return np.ctypeslib.as_array(ctypes.cast(self.address, ctypes.POINTER(ctypes.c_float)), (self.count,)).__dlpack__()


def test_array_with_an_interface_of_version_2_is_awaited(pair):
    with_dlpack, without = AsOfJax(), Array(value=0, version=2)
    with_dlpack.write_late(with_dlpack.stream, 5)
    without.write_late(LEGACY, 1)
    add(pair, [with_dlpack, without])
    assert (without.read() == 6).all()


def test_result_on_the_stream_of_a_thread_is_there_when_another_thread_waits(pair):
    arrays = [Array(100_000), Array(100_000)]
    launches = [
        partial(m.all_reduce_async, a, a, op="SUM", stream=PER_THREAD, stream_ordered=True)
        for m, a in zip(pair, arrays, strict=True)
    ]
    handles = all_at_once(*launches)
    streams = CUDA.emulator_count(b"stream wait")
    all_at_once(*[handle.wait for handle in handles])
    assert CUDA.emulator_count(b"stream wait") == streams, "the stream of the waiting thread was ordered"
    assert (arrays[0].read() == 2).all()


def test_steady_calls_allocate_nothing_and_wait_for_no_other_stream(pair):
    def everything(member, buckets, state):
        for handle in [member.all_reduce_async(b, b, op="AVG", tag=tag) for tag, b in enumerate(buckets)]:
            handle.wait()
        member.all_reduce(buckets[0], buckets[0], op="AVG", tag=9, quantization_options=INT8, error_feedback=True)
        member.sync_shared_state(state)
        state.push_revision()

    def shared():
        return SharedState([TensorInfo(Array(100, stream=LEGACY), f"w{k}") for k in range(30)])

    # The other peer has no GPU: two peers in one process would share what is kept, in changing numbers.
    on_host = SharedState([TensorInfo(np.ones(100, np.float32), f"w{k}") for k in range(30)])
    calls = [partial(everything, pair[0], [Array(20_000) for _ in range(4)], shared())]
    calls.append(partial(everything, pair[1], [np.ones(20_000, np.float32) for _ in range(4)], on_host))
    for _ in range(3):
        all_at_once(*calls)
    with busy_stream():
        before = costs()
        for _ in range(3):
            all_at_once(*calls)
        assert costs() == before


@pytest.mark.parametrize("method", [Method.DILOCO, Method.SPARSE])
@pytest.mark.parametrize("where", [pccl.DeviceType.CPU, pccl.DeviceType.CUDA])
def test_steady_rounds_allocate_nothing(master, method, where):
    def train(model, place):
        settings, seen = {"sync_every": 1, "min_peers": 2, "outer_state_device": int(place)}, []
        with contextlib.closing(pccl.Communicator(master)) as member:
            trainer = _pccl.Trainer(member._communicator, method, [("w", view(model, "w", writable=True))], settings)
            with contextlib.closing(trainer):
                trainer.join(60)
                for _ in range(8):
                    trainer.step(60)
                    seen.append(costs())
                trainer.finish(60)
        return seen

    seen, _ = all_at_once(partial(train, Array(9001), where), partial(train, np.ones(9001, np.float32), pccl.DeviceType.CPU))
    assert seen[3] == seen[-1]


def test_streamed_outer_step_has_the_bits_of_the_host(master):
    def on_gpu(values):
        return Array(len(values), 0)

    settings = settings_of(bits=True, feedback=True, auto=True)
    expected, _ = train_large(master, [HostArray, HostArray], settings, rounds=2)
    assert all(np.array_equal(model, expected) for model in train_large(master, [HostArray, on_gpu], settings, rounds=2))


def test_memory_goes_back_with_the_last_communicator(master):
    arrays, held = [Array(500_000), Array(500_000)], CUDA.emulator_count(b"device bytes")
    with world(master, 2) as members:
        for _ in range(3):
            add(members, arrays, reduce_on="device")
        assert CUDA.emulator_count(b"device bytes") > held + 2_000_000
    CUDA.cudaFree(Array(1).address)  # waits for all streams
    assert CUDA.emulator_count(b"device bytes") < held + 1000


def test_little_memory_is_kept_between_calls(pair):
    """Only the first member makes the calls, and aborts them, because the emulator would take minutes for their kernels."""
    add(pair, [Array(), Array()])
    arrays = [Array(5_000_000) for _ in range(8)]
    stream = MEMORY.pccl_sim_stream_create()
    held = CUDA.emulator_count(b"device bytes")
    for _ in range(2):
        how = {"op": "SUM", "reduce_on": "device", "stream": stream}
        handles = [pair[0].all_reduce_async(array, array, tag=tag, **how) for tag, array in enumerate(arrays)]
        assert CUDA.emulator_count(b"device bytes") > held + 160e6
        pair[0].abort()
        assert not any(handle.wait()[0] for handle in handles)
    CUDA.cudaFree(Array(1).address)  # waits for all streams
    assert CUDA.emulator_count(b"device bytes") <= held + (64 << 20) + 1000


def test_buckets_behind_a_late_stream_make_no_stream_wait_and_no_launch(pair):
    stream = MEMORY.pccl_sim_stream_create()
    buckets = [Array(100_000, 0, stream=stream) for _ in range(8)]
    others = [np.ones(100_000, np.float32) for _ in buckets]
    add(pair, [Array(), Array()])  # The first use checks the GPU.
    kinds = (b"stream wait", b"launch", b"copy", b"device bytes")
    for bucket in buckets:
        bucket.write_late(stream, 5)
    before = np.array([CUDA.emulator_count(kind) for kind in kinds])
    handles = [
        member.all_reduce_async(array, array, op="SUM", tag=tag)
        for member, arrays in zip(pair, (buckets, others), strict=True)
        for tag, array in enumerate(arrays)
    ]
    for handle in handles:
        handle.wait()
    waits, launches, copies, memory = [CUDA.emulator_count(kind) for kind in kinds] - before
    assert (waits, launches, copies) == (0, 0, 2 * len(buckets)) and memory < 1000
    assert all((bucket.read() == 6).all() for bucket in buckets)


@pytest.mark.parametrize("is_large", [False, True], ids=["in slots", "streamed"])
def test_model_on_two_gpus_is_copied_on_the_streams_of_both(master, is_large):
    source = f"""
        import sys; sys.path[:0] = {[str(pathlib.Path(__file__).parent), str(pathlib.Path(__file__).parents[1] / "helpers")]!r}
        import os, test_cuda
        os.environ["EMULATOR_UNUSED_DEVICE"] = "-1"
        test_cuda.trains_on_two_gpus(sys.argv[1], int(sys.argv[2]))
    """
    finish(script(source, master, 9_000_000 if is_large else 1000))


def trains_on_two_gpus(master, count):
    def train(steps):
        arrays = [Array(count, 0, device=device) for device in (1, 0, 1)]
        named = [(f"w{number}", view(array, "w", writable=True)) for number, array in enumerate(arrays)]
        settings = {"sync_every": 1, "min_peers": 2, "outer_learning_rate": 1.0, "outer_optimizer": int(OuterOptimizer.SGD)}
        with contextlib.closing(pccl.Communicator(master)) as member:
            with contextlib.closing(_pccl.Trainer(member._communicator, Method.DILOCO, named, settings)) as trainer:
                trainer.join(60)
                for array in arrays:
                    array.write(np.full(count, steps, np.float32))
                trainer.step(60)
                assert all((array.read() == 2).all() for array in arrays)
                trainer.finish(60)

    all_at_once(partial(train, 1), partial(train, 3))


def test_graph_is_captured_beside_an_operation_and_holds_none(pair):
    arrays, stream, graph = [Array(), Array()], Pointer(MEMORY.pccl_sim_stream_create()), Pointer()
    assert CUDA.cudaStreamBeginCapture(stream, 0) == 0
    try:
        add(pair, arrays)
        with pytest.raises(pccl.PCCLError, match="captures a CUDA graph"):
            pair[0].all_reduce(arrays[0], arrays[0], op="SUM", stream=stream.value)
    finally:
        assert CUDA.cudaStreamEndCapture(stream, ctypes.byref(graph)) == 0
    assert (arrays[0].read() == 2).all()


@pytest.mark.parametrize(
    ("machine", "words"),
    [
        ({"EMULATOR_DRIVER": "11040"}, ("supports CUDA 11.4", "Install driver 5")),
        ({"EMULATOR_MAJOR": "7"}, ("capability 7.0", "7.5")),
    ],
)
def test_old_driver_or_gpu_is_named(machine, words):
    out, _ = finish(script("import pccl; print(pccl.cuda.is_available(), pccl.cuda.unavailable_reason())", env=machine))
    assert out.startswith("False") and all(each in out for each in words), out


def test_doctor_checks_each_gpu(master):
    def doctor(**machine):
        environment = {**os.environ, "EMULATOR_UNUSED_DEVICE": "-1", "PATH": "", **machine}
        return subprocess.run(
            [program("pccl-doctor"), "--master", master], env=environment, capture_output=True, text=True
        ).stdout

    assert doctor().count("ok: GPU") == 2
    assert "compute capability 7.0" in doctor(EMULATOR_MAJOR="7")
    assert "compute capability" not in doctor(EMULATOR_MAJOR="7", EMULATOR_MINOR="5")
    assert "has no memory pools" in doctor(EMULATOR_POOLS="0")
    assert doctor(PCCL_CUDA_LIBRARY="", LD_LIBRARY_PATH=str(FOLDER)).count("ok: GPU") == 2  # as under WSL2
