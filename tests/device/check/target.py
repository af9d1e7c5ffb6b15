"""Describes what the check runs on: a GPU, the emulator or the simulated device, with the programs of one build folder."""

import dataclasses
import enum
import os
import pathlib
import sys


class Device(enum.StrEnum):
    GPU = "gpu"
    EMULATOR = "emulator"
    SIMULATED = "simulated"


@dataclasses.dataclass(frozen=True)
class Target:
    device: Device
    build: pathlib.Path

    @property
    def is_gpu(self) -> bool:
        return self.device is Device.GPU

    @property
    def torch_device(self) -> str:
        """PyTorch cannot use the emulator or the simulated device, so its programs then run on the CPU."""
        return "cuda" if self.is_gpu else "cpu"

    @property
    def device_library(self) -> pathlib.Path:
        files = {
            Device.GPU: "libpccl_cuda.so",
            Device.EMULATOR: "emulator/libpccl_cuda.so",
            Device.SIMULATED: "libpccl_simulated_device.so",
        }
        return self.build / "lib" / files[self.device]

    def program(self, name: str) -> str:
        return str(self.build / "bin" / name)

    def environment(self) -> dict[str, str]:
        """Returns the variables of every check. A kit's programs name the folder that built them, so the paths are set here."""
        folders = {
            "PATH": [self.build / "bin", pathlib.Path(sys.executable).parent],
            "LD_LIBRARY_PATH": [self.build / "lib"],
            "PYTHONPATH": [self.build / "python"],
        }
        paths = {name: os.pathsep.join(filter(None, [*map(str, first), os.getenv(name)])) for name, first in folders.items()}
        return {
            **os.environ,
            **paths,
            "PYTHONUNBUFFERED": "1",
            "PYTHONFAULTHANDLER": "1",
            "HF_HUB_OFFLINE": "1",
            "GLOO_SOCKET_IFNAME": "lo",
            "NCCL_SOCKET_IFNAME": "lo",
            # Many processes share the cores and the GPU's memory.
            "OMP_NUM_THREADS": "1",
            "TORCHINDUCTOR_COMPILE_THREADS": "1",
            "XLA_PYTHON_CLIENT_PREALLOCATE": "false",
        }

    def with_device_library(self) -> dict[str, str]:
        """Returns the variables that make a C++ program drive this device."""
        variables = {"PCCL_CUDA_LIBRARY": str(self.device_library)}
        match self.device:
            case Device.GPU:
                return variables | {"PCCL_TEST_GPU": os.getenv("PCCL_TEST_GPU", "0")}
            case Device.EMULATOR:
                # The tests use GPU 1, and the emulator ends a process that makes a context on GPU 0.
                return variables | {"PCCL_TEST_GPU": "1", "EMULATOR_UNUSED_DEVICE": "0"}
            case Device.SIMULATED:
                return variables | {"PCCL_SIMULATED_DELAY_US": "0"}

    def with_device_memory(self) -> dict[str, str]:
        """Returns the variables with which a program that was written for the simulated device takes this device's memory."""
        if self.device is Device.SIMULATED:
            return self.with_device_library()
        return self.with_device_library() | {"LD_PRELOAD": str(self.device_library.with_name("libpccl_cuda_memory.so"))}
