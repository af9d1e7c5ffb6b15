"""The environment of the benchmarks that include torchft, whose measured release 0.2.0 has no build for the project's Python."""

from __future__ import annotations

import os
import pathlib
import shutil
import subprocess
import sys

ROOT = pathlib.Path(__file__).resolve().parents[1]
PYTHON = "3.13"
"""The newest version of Python for which torchft 0.2.0 has a build."""


def _base_python() -> str:
    python = shutil.which(os.environ.get("TORCHFT_PYTHON", f"python{PYTHON}"))
    if python is None or subprocess.run([python, "-c", ""], capture_output=True).returncode != 0:
        sys.exit(
            f"torchft needs Python {PYTHON}, which cannot be started. Set TORCHFT_PYTHON to its path, for example after "
            f"`micromamba create -n torchft -c conda-forge python={PYTHON}`"
        )
    return python


def torchft_python(build: pathlib.Path) -> pathlib.Path:
    """Returns the interpreter of BUILD/torchft-venv, and makes that environment if it is missing or out of date."""
    folder = (build / "torchft-venv").resolve()
    python = folder / "bin/python"
    groups = [sys.executable, str(ROOT / "bindings/python/requirements.py"), "torchft", "test-rest", "test", "build"]
    wanted = subprocess.check_output(groups, text=True)
    ready = folder / "ready"
    if not ready.exists() or ready.read_text() != wanted:
        print("preparing", folder, file=sys.stderr, flush=True)
        subprocess.run([_base_python(), "-m", "venv", "--clear", folder], check=True)
        subprocess.run([python, "-m", "pip", "install", "--quiet", "--disable-pip-version-check", *wanted.split()], check=True)
        ready.write_text(wanted)
    return python


def torchft_package(build: pathlib.Path) -> pathlib.Path:
    """Builds PCCL's package for the interpreter of `torchft_python`, and returns the folder for PYTHONPATH."""
    python = torchft_python(build)
    folder = python.parents[1] / "build"
    options = [f"-DPython_EXECUTABLE={python}", "-DPCCL_BUILD_PYTHON=ON", "-DPCCL_BUILD_TESTS=OFF", "-DPCCL_BUILD_CUDA=OFF"]
    subprocess.run(["cmake", "-S", ROOT, "--preset", "release", "-B", folder, *options], check=True, stdout=sys.stderr)
    subprocess.run(["cmake", "--build", folder, "--target", "pccl-python"], check=True, stdout=sys.stderr)
    return folder / "python"
