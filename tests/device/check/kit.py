"""Packs the GPU check and the built programs that it runs into one file, for a machine without a network: kit.py BUILD FILE.

The kit has the layout of the source tree, and runs wherever it is unpacked. The target `pccl-gpu-kit` builds its contents first.
"""

import os
import pathlib
import re
import shutil
import subprocess
import sys
import tarfile
import tempfile

TESTS = pathlib.Path(__file__).resolve().parents[1]
TOP_FOLDER = "pccl-gpu-kit"
LARGEST_BYTES = 40 << 20
"""Some GPU services accept 64 MiB of files, and the sources may have to travel too."""
COMPRESSION_LEVEL = 1

PROGRAMS = (
    "device_tests",
    "integration_device_tests",
    "integration_fault_tests",
    "integration_tests",
    "pccl-doctor",
    "pccl-kernel-speed",
    "pccl-master",
    "pccl-reduce-speed",
    "pccl-run",
    "pccl-test-device-peer",
    "pccl-test-peer",
    "train_tests",
)
SODIUM = "libpccl_sodium.so"
LIBRARIES = ("libpccl.so*", "libpccl_cuda.so", "libpccl_cuda_memory.so", "libpccl_simulated_device.so", SODIUM)
STABLE_MODULE = "lib/gpu-kit/_pccl.abi3.so"
SYSTEM_LIBRARY = re.compile(r"lib(c|m|dl|rt|pthread|resolv|stdc\+\+|gcc_s|ssl|crypto|z)\.so")
"""The GPU's machine must have these. Python and PyTorch load them too, and may need newer ones than this machine has."""


def copy_programs(build: pathlib.Path, kit: pathlib.Path) -> None:
    for folder, patterns in (("bin", PROGRAMS), ("lib", LIBRARIES)):
        (kit / folder).mkdir(parents=True)
        for pattern in patterns:
            files = list((build / folder).glob(pattern))
            if not files:
                sys.exit(f"the kit cannot be packed: {build / folder / pattern} is missing. Build the target pccl-gpu-kit")
            for file in files:
                shutil.copy(file, kit / folder, follow_symlinks=False)
    (kit / "bin" / SODIUM).symlink_to(f"../lib/{SODIUM}")  # for the programs that contain the library
    shutil.copy(TESTS.parents[1] / "cmake/package/libsodium.LICENSE", kit / "lib")


def copy_package(build: pathlib.Path, kit: pathlib.Path) -> None:
    """Copies the Python package with the module for the stable ABI. Its libraries stay links to those of the programs."""
    package = kit / "python/pccl"
    shutil.copytree(build / "python/pccl", package, ignore=shutil.ignore_patterns("__pycache__", "_pccl.*.so"))
    shutil.copy(build / STABLE_MODULE, package)
    for library in package.glob("lib*.so*"):
        library.unlink()
        library.symlink_to(f"../../lib/{library.name}")


def binaries_in(kit: pathlib.Path) -> list[pathlib.Path]:
    return [file for file in (*kit.glob("bin/*"), *kit.rglob("*.so*")) if not file.is_symlink()]


def copy_dependencies(kit: pathlib.Path) -> None:
    listing = subprocess.run(["ldd", *binaries_in(kit)], check=True, capture_output=True, text=True).stdout
    for name, path in set(re.findall(r"(\S+) => (/\S+)", listing)):
        if not SYSTEM_LIBRARY.match(name) and not (kit / "lib" / name).exists():
            shutil.copy(path, kit / "lib" / name)


def main() -> None:
    build, file = map(pathlib.Path, sys.argv[1:])
    with tempfile.TemporaryDirectory() as folder:
        root = pathlib.Path(folder)
        kit = root / "build"
        copy_programs(build, kit)
        copy_package(build, kit)
        subprocess.run(["strip", "--strip-debug", *binaries_in(kit)], check=True)
        copy_dependencies(kit)
        shutil.copytree(TESTS, root / "tests/device", ignore=shutil.ignore_patterns("__pycache__", "emulator", "*.cc"))
        with tarfile.open(file, "w:xz", preset=COMPRESSION_LEVEL) as archive:
            archive.add(root, TOP_FOLDER)
    size = os.path.getsize(file)
    print(f"{file}: {size / 2**20:.1f} MiB")
    if size > LARGEST_BYTES:
        sys.exit(f"the kit is larger than {LARGEST_BYTES >> 20} MiB. Build for fewer GPUs, with PCCL_CUDA_CODE")


if __name__ == "__main__":
    main()
