"""Lists the parts of the check, and the checks of each part. Without a GPU, the checks are fewer and smaller."""

import dataclasses
import pathlib
import shutil
import sys
from collections.abc import Callable, Iterator

from catalog import FRAMEWORKS, LOOPS, METHODS, Program
from runner import Check
from target import Device, Target

TESTS = pathlib.Path(__file__).resolve().parents[1]
SOME_TEST_PASSED = r"\[  PASSED  \] [1-9]"
"""GoogleTest also succeeds with a filter that selects nothing."""


@dataclasses.dataclass(frozen=True)
class Part:
    summary: str
    checks: Callable[[Target], Iterator[Check]]
    is_measurement: bool = False
    """Whether its checks run one at a time, and print their figures as lines of JSON."""


def _gtest(target: Target, name: str, program: str, tests: str, environment: dict[str, str]) -> Check:
    return Check(name, [target.program(program), f"--gtest_filter={tests}"], environment, SOME_TEST_PASSED)


def _script(path: str, *arguments: str) -> list[str]:
    return [sys.executable, str(TESTS / path), *arguments]


def _on_any_gpu(environment: dict[str, str]) -> dict[str, str]:
    """Lets a check use both GPUs of the emulator."""
    return {name: value for name, value in environment.items() if name != "EMULATOR_UNUSED_DEVICE"}


def _kernels(target: Target) -> Iterator[Check]:
    library = target.with_device_library()
    if target.device is Device.SIMULATED:
        yield _gtest(target, "elements", "device_tests", "DeviceElements.ConvertEveryHalf", library)
        return
    yield _gtest(target, "elements", "device_tests", "DeviceElements.*", library)
    yield _gtest(target, "quantized", "device_tests", "DeviceQuantized.*", library)
    yield Check("doctor", _script("doctor_check.py", target.torch_device), _on_any_gpu(library))
    if not target.is_gpu:
        return
    sanitizer = shutil.which("compute-sanitizer") or "/usr/local/cuda/bin/compute-sanitizer"
    # The sanitizers slow each launch. The check of the first use has every quantized kernel in a few hundred launches.
    for tool in ("memcheck", "racecheck"):
        for name, tests in (("elements", "DeviceElements.*"), ("quantized", "DeviceCheck.PassesOnARightDevice")):
            plain = _gtest(target, f"{tool}-{name}", "device_tests", tests, library)
            yield dataclasses.replace(plain, command=[sanitizer, "--tool", tool, "--error-exitcode", "1", *plain.command])


def _collectives(target: Target) -> Iterator[Check]:
    memory = target.with_device_memory()
    at_half = memory | {"PCCL_TEST_DEVICE": "half"}
    at_all = memory | {"PCCL_TEST_DEVICE": "all"}
    for peers in (2, 4) if target.is_gpu else (2,):
        yield _gtest(target, f"all-types-{peers}-peers", "integration_tests", f"Peers/ReduceMatrix.*/{peers}", at_half)
    if target.device is Device.SIMULATED:
        return
    if target.is_gpu:
        quantized = "Quantization.*:EightBits/QuantizationError.*"
        kills = "Kill.LargeReducesInPlaceSurvive"
        too_long = ""
    else:
        quantized = "Quantization.SmallCounts*"
        kills = "Kill.OneHopReduceScattersSurvive"
        too_long = "*LargerThanASlot"
    yield _gtest(target, "quantized-reduces", "integration_tests", quantized, at_half)
    yield _gtest(target, "lost-peers", "integration_fault_tests", kills, at_all)
    yield _gtest(target, "trainers", "train_tests", f"*TrainerOnDevice*:TrainerDevice.[WC]*-{too_long}", memory)
    yield _gtest(target, "overlap", "train_tests", "Overlap.*-*.Failed*", memory)
    yield _gtest(target, "shared-state", "integration_device_tests", "DeviceState.*-*.Failed*", _on_any_gpu(memory))


def _tensors(target: Target) -> Iterator[Check]:
    yield Check("torch-distributed", _script("torch_check.py", target.torch_device))
    for library in ("torch", "cupy", "numba", "jax") if target.is_gpu else ("numpy",):
        yield Check(f"arrays-{library}", _script("programs/arrays.py", library))


def _comparisons(programs: tuple[Program, ...]) -> Callable[[Target], Iterator[Check]]:
    def checks(target: Target) -> Iterator[Check]:
        for program in programs:
            if target.is_gpu or not program.needs_gpu:
                yield Check(program.name, _script("check/compare.py", program.name, target.torch_device))

    return checks


def _speed(target: Target) -> Iterator[Check]:
    mebibytes = 1024 if target.is_gpu else 4
    calls = 5 if target.is_gpu else 1
    kernels = [target.program("pccl-kernel-speed"), str(mebibytes // 4)]
    yield Check("kernel-speed", kernels, _on_any_gpu(target.with_device_library()))
    reduces = [target.program("pccl-reduce-speed"), "2", str(mebibytes), str(calls)]
    yield Check("reduce-speed", reduces, target.with_device_memory())


PARTS = {
    "kernels": Part("every kernel against the host's bits, also under compute-sanitizer; pccl-doctor", _kernels),
    "collectives": Part("all-reduces, lost peers, trainers and shared state through the C interface", _collectives),
    "tensors": Part("DDP and FSDP2 on the backend of torch.distributed; arrays of PyTorch, CuPy, Numba and JAX", _tensors),
    "loops": Part("PyTorch loops with AutoDiLoCo: precisions, compiling, graphs, allocators, FSDP2, a kill", _comparisons(LOOPS)),
    "methods": Part("a PyTorch loop with each of the other methods", _comparisons(METHODS)),
    "frameworks": Part("unedited Transformers and Lightning scripts under pccl-run --share, a kill", _comparisons(FRAMEWORKS)),
    "speed": Part("the speed of copies, kernels and all-reduces", _speed, is_measurement=True),
}
