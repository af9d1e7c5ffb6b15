"""Faulty GPUs on the emulator (tests/device/emulator/fault.h): none may change a model. Each case is a process."""

import functools
import importlib.util
import os
import pathlib
import re
import subprocess
import sys

import pytest
import standin
from world import finish, program, script

if not (standin.FOLDER / "libpccl_cuda.so").exists() or not importlib.util.find_spec("torch"):
    pytest.skip("the CUDA code needs nvcc", allow_module_level=True)

HELPERS = str(pathlib.Path(__file__).parents[1] / "helpers")
IMPORT_PATH = [HELPERS, str(pathlib.Path(__file__).parent)]
# A part of the compiled kernel's name, and the names that a message can give it.
KERNELS = {
    "CombineSame": "combine",
    "CombineHalves": "combine",
    "CombineFloats": "combine",
    "FinishFloats": "finish",
    "FinishIntegers": "finish",
    "Widen": "widen",
    "UnpackINS0_10RangeCodecIf": "dequantize",
    "UnpackINS0_10RangeCodecId": "dequantize",
    "UnpackINS0_10ScaleCodecIf": "dequantize",
    "UnpackINS0_10ScaleCodecId": "dequantize",
    "RepackINS0_10RangeCodecIf": "quantize_input",
    "RepackINS0_10RangeCodecId": "quantize_input",
    "RepackINS0_10ScaleCodecIf": "quantize_input",
    "RepackINS0_10ScaleCodecId": "quantize_input",
    "HashChunks": "chunk_checksums",
    "FindNotFinite": "first_not_finite",
    "StoreFound": "first_not_finite",
    "SelectLargest": "select_largest",
    "Scatter": "scatter",
    "Outer": "outer",
}

CHECKS = """
    import ctypes, os, pathlib, sys
    import pccl
    cuda = ctypes.CDLL(str(pathlib.Path(os.environ["PCCL_CUDA_LIBRARY"]).with_name("libcuda.so.1")))
    assert pccl.cuda.is_available()
    for gpu in map(int, sys.argv[1:]):
        cuda.cudaSetDevice(gpu), cuda.cudaMalloc(ctypes.byref(address := ctypes.c_void_p()), ctypes.c_size_t(4))
        print(pccl._pccl.gpu_problem(address.value) or f"passed with {cuda.emulator_count(b'launch')} launches")
"""
TRAINS = f"""
    import sys; sys.path[:0] = {IMPORT_PATH!r}
    import standin; standin.load()
    from pccl.torch._trainer import _gpu_trial
    _gpu_trial.main()
"""


def fault(kind, kernel="", **more):
    return {"EMULATOR_FAULT": kind, "EMULATOR_FAULTY_KERNEL": kernel, **{f"EMULATOR_{k}": str(v) for k, v in more.items()}}


@pytest.fixture
def machine(tmp_path):
    """The environment of a machine that has checked no GPU yet."""
    standin.built()
    library = str(standin.FOLDER / "libpccl_cuda.so")
    folders = {"STATE_DIRECTORY": str(tmp_path / "state")}
    return {"PCCL_CUDA_LIBRARY": library, "EMULATOR_UNUSED_DEVICE": "-1", "PCCL_LOG_LEVEL": "WARN", **folders}


def checks(machine, *gpus, **more):
    return finish(script(CHECKS, *gpus, env={**machine, **more}))[0].splitlines()


@functools.cache
def bits_of_the_host():
    out, err = finish(script(TRAINS, env={"PCCL_CUDA_LIBRARY": "off"}))
    assert out.startswith("copied") and "through host memory" not in err, "the user has asked for the copies"
    return out.split()[1]


def doctor(machine, **more):
    """Returns the report of pccl-doctor. Its python3 has no PyTorch unless `more` provides one."""
    environment = {**os.environ, **machine, "PATH": "/nowhere", **more}
    done = subprocess.run([program("pccl-doctor"), "--master", "127.0.0.1:1"], env=environment, capture_output=True, text=True)
    return done.stdout.split("paste these lines:")[1]


@pytest.mark.parametrize("kernel", KERNELS)
def test_wrong_kernel_is_named_with_its_gpu_and_driver(machine, kernel):
    (said,) = [line for line in doctor(machine, **fault("wrong", kernel)).splitlines() if "FAILED: GPU 1" in line]
    assert f"the kernel {KERNELS[kernel]} (" in said and "differs from the host's result" in said
    assert "GPU 1 (emulator" in said and "driver libcuda.so.1 for CUDA" in said


def test_each_gpu_has_its_own_verdict_and_a_pass_is_remembered(machine):
    bad, good = checks(machine, 0, 1, **fault("no_wait", FAULTY_GPU=0))
    assert "GPU 0" in bad and good.startswith("passed") and int(good.split()[2]) > len(KERNELS)
    remembered, repeated = checks(machine, 1, 0, **fault("no_wait"))
    assert remembered == "passed with 0 launches" and "has ended too early" in repeated
    assert "has ended too early" in checks(machine, 1, **fault("no_wait", DRIVER=99000))[0], "another driver"


def test_check_needs_little_memory_and_a_full_gpu_is_no_verdict(machine):
    assert "out of memory" in checks(machine, 1, EMULATOR_MEMORY_MIB="4")[0]
    assert checks(machine, 1, EMULATOR_MEMORY_MIB="32", STATE_DIRECTORY="/proc/nowhere")[0].startswith("passed")


@pytest.mark.parametrize(
    ("faulty", "way", "words"),
    [
        ({}, "direct", None),
        (fault("wrong", "Outer"), "copied", "differs from the host's result"),
        (fault("no_wait"), "copied", "has ended too early"),
        (fault("hangs", "Repack"), "copied", "has not ended within 10s"),
        (fault("wrong", "Repack", FAULT_ABOVE=8), "copied", "length 9001) differs"),
        (fault("wrong", "Unpack", FAULT_ABOVE=8), "copied", "length 9001) differs"),
    ],
    ids=["none", "wrong", "no wait", "hangs", "long quantization", "long dequantization"],
)
def test_training_ends_with_the_bits_of_the_host(machine, faulty, way, words):
    out, err = finish(script(TRAINS, env={**machine, **faulty}))
    assert out.split()[:2] == [way, bits_of_the_host()], err
    warnings = [line for line in err.splitlines() if "copied through host memory" in line]
    assert len(warnings) == bool(words) and all(words in line for line in warnings), err


def test_crash_counts_against_a_kernel_when_it_repeats_there(machine):
    for kernel in ("Combine", "Outer"):
        (said,) = checks(machine, 1, **fault("fails", kernel))
        assert "Any kernel of this process can be the cause" in said and "cudaErrorLaunchFailure" in said
    assert re.search(r"PCCL's check: the kernel outer .* has failed", checks(machine, 1, **fault("fails", "Outer"))[0])
    out, err = finish(script(TRAINS, env={**machine, **fault("fails", "Outer")}))
    assert out.split()[:2] == ["copied", bits_of_the_host()]
    assert err.count("has failed PCCL's check") == 1 and "in an earlier start" in err and "pccl-doctor" in err


def test_assertion_of_the_program_never_counts_against_a_kernel(machine):
    for _ in range(2):
        (said,) = checks(machine, 1, **fault("asserts", "Combine"))
        assert "Any kernel of this process can be the cause" in said and "cudaErrorAssert" in said
    assert checks(machine, 1)[0].startswith("passed")


def test_crash_of_the_program_is_an_error_of_its_calls_on_the_gpu(machine):
    """CUDA then no longer says which memory an address belongs to."""
    source = f"""
        import sys; sys.path[:0] = {IMPORT_PATH!r}
        import numpy, pccl, pytest, test_cuda
        (master := pccl.MasterNode("127.0.0.1:0")).run()
        with master, test_cuda.world(f"127.0.0.1:{{master.port}}", 2) as members:
            arrays = [test_cuda.Array(), test_cuda.Array()]
            test_cuda.add(members, arrays)
            test_cuda.CUDA.emulator_crash()
            with pytest.raises(pccl.PCCLError, match="cudaErrorLaunchFailure"):
                members[0].all_reduce(arrays[0], arrays[0], op="SUM")
            test_cuda.add(members, on_host := [numpy.ones(9), numpy.ones(9)])
            assert (on_host[0] == 2).all()
    """
    finish(script(source, env=machine))
    assert checks(machine, 1)[0].startswith("passed")


SUMS = f"""
    import sys; sys.path[:0] = {IMPORT_PATH!r}
    import ctypes, os, pathlib, pccl, test_cuda
    from concurrent.futures import ThreadPoolExecutor
    calls, count = map(int, sys.argv[1:])
    def add(member):
        ones, sums = test_cuda.Array(count), test_cuda.Array(count)
        for _ in range(calls):
            member.all_reduce(ones, sums, op="SUM", timeout=60, reduce_on="device", algorithm="ring")
            assert (sums.read() == 2).all()
    (master := pccl.MasterNode("127.0.0.1:0")).run()
    with master, test_cuda.world(f"127.0.0.1:{{master.port}}", 2) as members, ThreadPoolExecutor(2) as threads:
        try:
            list(threads.map(add, members))
        except pccl.PCCLError as error:
            print("error", error)
    cuda = ctypes.CDLL(str(pathlib.Path(os.environ["PCCL_CUDA_LIBRARY"]).with_name("libcuda.so.1")))
    print("launches", cuda.emulator_count(b"launch"))
"""


def sums(machine, calls=3, count=1000, **more):
    return finish(script(SUMS, calls, count, env={**machine, **more}), limit=90)


def test_call_with_an_address_gets_an_error_from_wrong_streams(machine):
    out, _ = sums(machine, **fault("no_wait"))
    assert re.search("error .*GPU 1 .* has failed PCCL's check: the wait", out)


def test_call_with_an_address_gets_an_error_from_a_wrong_kernel(machine):
    out, _ = sums(machine, **fault("wrong", "Combine"))
    assert re.search("error .*GPU 1 .* has failed PCCL's check: the kernel combine", out)


@pytest.fixture
def with_torch(machine, tmp_path):
    (tmp_path / "sitecustomize.py").write_text("import standin; standin.load()")
    path = os.pathsep.join([str(tmp_path), HELPERS, os.environ.get("PYTHONPATH", "")])
    return {"PATH": os.pathsep.join([os.path.dirname(sys.executable), os.environ["PATH"]]), "PYTHONPATH": path}


def test_doctor_reports_a_fault_and_clears_it_in_exclusive_mode(machine, with_torch, tmp_path):
    bad = doctor(machine, **with_torch, **fault("wrong", "Outer", FAULTY_GPU=1))
    assert "ok: GPU 0" in bad and re.search("FAILED: GPU 1 .* the kernel outer ", bad)
    assert "in an earlier start" in checks(machine, 1)[0]
    good = doctor(machine, **with_torch, EMULATOR_EXCLUSIVE=str(tmp_path / "lock"))
    assert good.count("ok: GPU") == 2
    assert f"ok: two peers have the same bits on the GPU as through the host: {bits_of_the_host()}" in good
    assert checks(machine, 1)[0].startswith("passed")


def test_doctor_keeps_all_lines_of_an_error(machine, with_torch, tmp_path):
    (tmp_path / "sitecustomize.py").unlink()
    (tmp_path / "torch.py").write_text("raise RuntimeError('CUDA error: misaligned address\\nCompile with a flag.\\n')")
    assert "RuntimeError: CUDA error: misaligned address Compile with a flag." in doctor(machine, **with_torch)
