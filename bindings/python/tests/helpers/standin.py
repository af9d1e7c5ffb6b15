"""Gives PyTorch the device "standin" of tests/device/torch_device.cc, and makes it pass for CUDA where the package asks.

With STANDIN_AS=rocm it passes for a GPU of AMD, and with STANDIN_AS=itself it is a device of its own type, as mps and xpu are."""

import ctypes
import os
import pathlib
import subprocess
import types

import pccl

FOLDER = pathlib.Path(pccl.__file__).resolve().parents[2] / "lib/emulator"
SOURCE = pathlib.Path(__file__).resolve().parents[4] / "tests/device/torch_device.cc"


def built():
    import torch

    library = FOLDER / f"torch_device-{torch.__version__}.so"
    if not library.exists() or library.stat().st_mtime < SOURCE.stat().st_mtime:
        from pccl.torch._backend import _build  # it registers the backend, for the devices that exist by then

        links = ["-L", _build._of_torch("lib", "libc10.so"), "-ltorch_cpu", "-lc10"]
        subprocess.run([*_build._compiler(), *_build._flags(), "-O0", "-shared", SOURCE, "-o", library, *links], check=True)
    return library


def load():
    """Returns the emulator. Call it before PyTorch is imported: one for CUDA has the functions of the real runtime."""
    os.environ.update(EMULATOR_UNUSED_DEVICE="0")
    os.environ.setdefault("PCCL_CUDA_LIBRARY", str(FOLDER / "libpccl_cuda.so"))
    emulator, _ = (ctypes.CDLL(str(FOLDER / name)) for name in ("libcuda.so.1", "libpccl_cuda.so"))
    import torch

    library = ctypes.CDLL(str(built()))
    torch.utils.rename_privateuse1_backend("standin")
    module = types.ModuleType("standin")
    module.is_available = module.is_initialized = lambda: True
    module.current_device, module.device_count = (lambda: 0), (lambda: 1)
    torch._register_device_module("standin", module)

    class Stream(torch.Stream):
        cuda_stream = property(lambda self: self.stream_id)

        def record_event(self):
            emulator.cudaEventCreateWithFlags(ctypes.byref(event := ctypes.c_void_p()), 0)
            emulator.cudaEventRecord(event, ctypes.c_void_p(self.stream_id))
            return types.SimpleNamespace(query=lambda: emulator.cudaEventQuery(event) == 0)

    def current_stream(device):
        now = torch.accelerator.current_stream()
        return Stream(now.stream_id, now.device_index, now.device_type)

    if os.environ.get("STANDIN_AS") == "itself":
        return emulator
    if os.environ.get("STANDIN_AS") == "rocm":
        torch.version.hip = "7.0"
    torch.Tensor.is_cuda = property(lambda self: self.device.type == "standin")
    torch.cuda.current_stream = current_stream
    torch.cuda.set_device = lambda device: emulator.cudaSetDevice(1)
    torch.cuda.get_device_capability = lambda device: (9, 0)
    torch.cuda.mem_get_info = lambda device: (int(os.environ.get("STANDIN_FREE_BYTES", 1 << 30)), 1 << 30)
    torch.cuda.get_per_process_memory_fraction = lambda device: 1.0
    torch.cuda.memory_reserved = lambda device: 0
    torch.cuda.empty_cache = library.standin_empty_cache
    empty = torch.empty
    torch.empty = lambda *sizes, pin_memory=False, **named: empty(*sizes, **named)
    return emulator
