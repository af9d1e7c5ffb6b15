"""Packs the kit, and runs it in another folder on the simulated device: kit_test.py BUILD."""

import os
import pathlib
import subprocess
import sys
import tarfile
import tempfile

from kit import TOP_FOLDER, binaries_in
from target import Device, Target


def main() -> None:
    build = pathlib.Path(sys.argv[1])
    subprocess.run(["cmake", "--build", build, "--target", "pccl-gpu-kit"], check=True)
    with tempfile.TemporaryDirectory() as folder, tarfile.open(build / "gpu-kit.tar.xz") as archive:
        archive.extractall(folder, filter="data")
        root = pathlib.Path(folder, TOP_FOLDER)
        target = Target(Device.SIMULATED, root / "build")

        libraries = subprocess.check_output(["ldd", *binaries_in(target.build)], env=target.environment(), text=True)
        assert "not found" not in libraries, libraries
        assert f"=> {build}" not in libraries, libraries
        assert [module.name for module in target.build.glob("python/pccl/_pccl.*.so")] == ["_pccl.abi3.so"]

        check = [root / "tests/device/gpu_check.sh", "--on", "simulated", "--only", "elements|all-types|arrays|speed"]
        subprocess.run(check, env=os.environ | {"PYTHON": sys.executable}, check=True)


if __name__ == "__main__":
    main()
