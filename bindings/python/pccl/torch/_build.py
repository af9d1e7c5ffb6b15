"""Builds the backend of torch.distributed against the installed PyTorch, once.

PyTorch's C++ interface changes with each release, so no binary fits all of them. The sources are in this package, and the result is kept
in the user's cache folder.
"""

from __future__ import annotations

import ctypes
import fcntl
import hashlib
import importlib.machinery
import importlib.util
import os
import pathlib
import shlex
import shutil
import subprocess
import sys
import sysconfig
import tempfile
import time
from concurrent.futures import ALL_COMPLETED, FIRST_COMPLETED, ThreadPoolExecutor, wait
from types import ModuleType
from typing import Any

from ._process_group._cache import descriptors_of, private_folder

_HERE = pathlib.Path(__file__).resolve().parent
_SOURCES = _HERE / "_backend"
_PACKAGE = _HERE.parent
_MODULE = "_pccl_torch"
_LIBRARY = "libpccl.so.2"
_PROGRAM = "pccl-masters"


class BuildError(ImportError):
    """The backend cannot be built here. The message says why, and what to install."""


def load() -> ModuleType:
    """The module of the backend, which is built first if the cache does not have it. Raises BuildError."""
    _check_version()
    library = _cached()
    ctypes.CDLL(str(_PACKAGE / _LIBRARY))  # found by its name when the module is loaded
    loader: Any = importlib.machinery.ExtensionFileLoader(_MODULE, str(library))
    spec = importlib.util.spec_from_loader(_MODULE, loader)
    assert spec is not None
    module = importlib.util.module_from_spec(spec)
    loader.exec_module(module)
    setattr(module, "master_program", str(library.with_name(_PROGRAM)))
    sys.modules[_MODULE] = module
    return module


def _check_version() -> None:
    """The sources need c10::Stream::native_handle()."""
    import torch

    if tuple(int(number) for number in torch.__version__.split(".")[:2]) < (2, 11):
        raise BuildError(
            f'the "pccl" backend of torch.distributed needs PyTorch 2.11 or newer, not {torch.__version__}. Upgrade PyTorch'
        )


def _cached() -> pathlib.Path:
    program = _SOURCES / "master_host_main.cc"
    sources = [file for file in sorted(_SOURCES.glob("*.cc")) if file != program]
    flags = _flags()
    key = hashlib.sha256(shlex.join(flags).encode())
    for file in [*sorted(_SOURCES.iterdir()), *sorted(_includes().rglob("*.h"))]:
        if file.is_file():
            key.update(file.read_bytes())
    import torch

    folder = private_folder(f"torch-{torch.__version__}-{sys.implementation.cache_tag}-{key.hexdigest()[:16]}")
    if folder is None:
        raise BuildError(
            'the "pccl" backend of torch.distributed cannot be built: neither the cache nor the temporary folder is writable and private. '
            "Set XDG_CACHE_HOME to a folder that only you can write to"
        )
    library = folder / f"{_MODULE}.so"
    if library.exists():
        return library
    with open(os.open(folder / "lock", os.O_WRONLY | os.O_CREAT, 0o600), "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # several ranks start at once
        if not library.exists():
            _compile(sources, program, flags, library)
    return library


def _includes() -> pathlib.Path:
    """The headers of the C interface: in the package, or in the source tree that the package was built from."""
    return _PACKAGE / "include"


def _flags() -> list[str]:
    from ._base._torch_private import cxx11_abi

    root = _of_torch("include", "torch/csrc/distributed/c10d/Backend.hpp")
    return [
        "-std=c++20", "-O2", "-fPIC", "-fvisibility=hidden", "-w", f"-DPCCL_TORCH_MODULE={_MODULE}",
        f"-D_GLIBCXX_USE_CXX11_ABI={cxx11_abi()}", "-I", str(_includes()),
        "-isystem", str(root), "-isystem", str(root / "torch/csrc/api/include"), "-isystem", sysconfig.get_paths()["include"],
    ]


def _of_torch(folder: str, file: str) -> pathlib.Path:
    """PyTorch's headers or libraries: in its package, or in the environment, where conda-forge has them."""
    import torch

    for place in (pathlib.Path(torch.__file__).parent, pathlib.Path(sys.prefix)):
        if (place / folder / file).exists():
            return place / folder
    raise BuildError(f'the "pccl" backend of torch.distributed needs {file} of PyTorch, which is not installed. Install PyTorch from PyPI or conda-forge')


def _compiler() -> list[str]:
    named = os.environ.get("CXX")
    if named:
        return shlex.split(named)
    for name in ("c++", "g++", "clang++"):
        if shutil.which(name):
            return [name]
    raise BuildError(
        'the "pccl" backend of torch.distributed is built at its first use, and no C++ compiler is here. Install one (for example '
        "`apt install g++`), or set CXX"
    )


def _units(sources: list[pathlib.Path]) -> list[list[pathlib.Path]]:
    """The files of each run of the compiler. Most of a run's time goes into PyTorch's headers, so the files that need the same ones share a run."""
    alone = [source for source in sources if source.stem == "module"]
    return [[source for source in sources if source not in alone], *([source] for source in alone)]


def _compile(sources: list[pathlib.Path], program: pathlib.Path, flags: list[str], library: pathlib.Path) -> None:
    import torch

    if not os.path.exists(os.path.join(sysconfig.get_paths()["include"], "Python.h")):
        raise BuildError(
            'the "pccl" backend of torch.distributed is built at its first use, and the headers of Python are not here. Install them (for '
            "example `apt install python3-dev`)"
        )
    compiler = _compiler()
    with tempfile.TemporaryDirectory(dir=library.parent) as folder:
        units = _units(sources)
        objects = [os.path.join(folder, f"{unit[-1].stem}.o") for unit in units]
        masters = os.path.join(folder, _PROGRAM)
        commands = [
            [*compiler, *flags, *(word for source in unit[:-1] for word in ("-include", str(source))), "-c", str(unit[-1]), "-o", out]
            for unit, out in zip(units, objects)
        ]
        commands.append([*compiler, *flags, str(program), "-o", masters, str(_PACKAGE / _LIBRARY), "-pthread", f"-Wl,-rpath,{_PACKAGE}"])
        _run_all(commands, folder, f'pccl: building the "pccl" backend for PyTorch {torch.__version__}, once')
        built = os.path.join(folder, library.name)
        _run([
            *compiler, "-shared", "-o", built, *objects, "-L", str(_of_torch("lib", "libtorch_python.so")), "-ltorch_python", "-ltorch", "-ltorch_cpu", "-lc10",
            str(_PACKAGE / _LIBRARY),
        ], folder)
        for file in (masters, built):
            os.chmod(file, 0o700)  # whatever the umask permits
        os.replace(masters, library.with_name(_PROGRAM))
        os.replace(built, library)


def _run_all(commands: list[list[str]], folder: str, title: str) -> None:
    """Runs the commands at the same time, as far as there are cores. Writes the progress to stderr: each second to a terminal, else every 15 s."""
    terminal = sys.stderr.isatty()
    begin = time.monotonic()
    print(f"{title}: about a minute", end="" if terminal else "\n", file=sys.stderr, flush=True)
    with ThreadPoolExecutor(max_workers=len(os.sched_getaffinity(0))) as pool:
        running = {pool.submit(_run, command, folder) for command in commands}
        try:
            while running:
                done, running = wait(running, timeout=1 if terminal else 15, return_when=FIRST_COMPLETED if terminal else ALL_COMPLETED)
                for one in done:
                    one.result()
                ended, passed = len(commands) - len(running), time.monotonic() - begin
                left = f", {passed * len(running) / ended:.0f} s left" if ended and running else ""
                words = f"{title}: {ended} of {len(commands)} files after {passed:.0f} s{left}"
                print(f"\r{words}\033[K" if terminal else words, end="" if terminal else "\n", file=sys.stderr, flush=True)
        finally:
            for one in running:
                one.cancel()
            if terminal:
                print(file=sys.stderr)


def _run(command: list[str], folder: str) -> None:
    """The compiler's temporary files become code too, so they are kept in the private folder."""
    environment, descriptors = {**os.environ, "TMPDIR": folder}, descriptors_of(pathlib.Path(folder))
    try:
        done = subprocess.run(command, capture_output=True, text=True, env=environment, pass_fds=descriptors)
    except OSError as error:
        raise BuildError(f'the "pccl" backend of torch.distributed cannot be built: {error}. Set CXX to a C++ compiler') from None
    if done.returncode != 0:
        errors = "\n".join(line for line in done.stderr.splitlines() if "error" in line)[:2000] or done.stderr[-2000:]
        raise BuildError(f'the "pccl" backend of torch.distributed cannot be built: {shlex.join(command)} failed:\n{errors}')
