"""Builds the backend of torch.distributed against the installed PyTorch, once.

PyTorch's C++ interface changes with each release, so no binary fits all of them. The sources are in this package, and the result
is one file in the user's cache folder. Neither that file nor the name of its folder depends on a path, so the user can copy it to
a machine without a compiler.

`torch.utils.cpp_extension.load` cannot take the place of this module. It needs ninja and a writable folder at every start, it
compiles again if a path has changed, and it loads code from a folder that other users can write to.
"""

from __future__ import annotations

import contextlib
import fcntl
import hashlib
import importlib.util
import os
import pathlib
import shlex
import shutil
import subprocess
import sys
import sysconfig
import tempfile
from types import ModuleType

import torch

from ... import _pccl
from .._base._torch_private import cxx11_abi
from ._cache import descriptors_of, private_folder

_PACKAGE = pathlib.Path(__file__).resolve().parents[2]
_SOURCES = _PACKAGE / "torch/_backend"
_HEADERS = _PACKAGE / "include"
_LIBRARY = pathlib.Path(_pccl.__file__)
"""The package's extension module, which contains the library. The backend names it by its soname, and finds it loaded."""
_MODULE = "_pccl_torch"
_FILE = f"{_MODULE}.so"
_OPTIONS = (
    "-std=c++20",
    "-O2",
    "-fPIC",
    "-fvisibility=hidden",
    "-w",
    f"-DPCCL_TORCH_MODULE={_MODULE}",
    f"-D_GLIBCXX_USE_CXX11_ABI={cxx11_abi()}",
)
_BACKEND = 'the "pccl" backend of torch.distributed'


class BuildError(ImportError):
    """The backend cannot be built or loaded here. The message has the cause and the remedy."""


class _MissingTool(Exception):
    """This machine lacks a tool or a header that another machine can have. The message says what to install."""


def load() -> ModuleType:
    """Returns the module of the backend, and builds it first if the cache does not have it. Raises BuildError."""
    file = _cached()
    spec = importlib.util.spec_from_file_location(_MODULE, file)
    assert spec and spec.loader
    try:
        module = importlib.util.module_from_spec(spec)
    except ImportError as error:
        raise BuildError(
            f"{_BACKEND} cannot be loaded: {error}. Delete {file.resolve()} to build it again, or replace it by one from a "
            "machine with the same operating system"
        ) from None
    spec.loader.exec_module(module)
    sys.modules[_MODULE] = module
    return module


def _folder_name() -> str:
    """Returns a name that changes with the build of PyTorch, the interface of Python, the processor, the sources and the
    soname of the library."""
    digest = hashlib.sha256(shlex.join([torch.version.git_version, _pccl.__name__, *_OPTIONS]).encode())
    for file in [*sorted(_SOURCES.glob("*.cc")), *sorted(_SOURCES.glob("*.h")), *sorted(_HEADERS.rglob("*.h"))]:
        digest.update(file.read_bytes())
    return f"torch-{torch.__version__}-{sysconfig.get_config_var('SOABI')}-{digest.hexdigest()[:16]}"


def _cached() -> pathlib.Path:
    folder = private_folder(_folder_name(), _FILE)
    if folder is None:
        raise BuildError(
            f"{_BACKEND} cannot be built: neither the cache nor the temporary folder is writable and private. "
            "Set XDG_CACHE_HOME to a folder that only you can write to"
        )
    file = folder / _FILE
    if file.exists():
        return file
    # Several ranks start at once, and one of them compiles. The system releases the lock if that rank is killed.
    with open(os.open(folder / "lock", os.O_WRONLY | os.O_CREAT, 0o600), "w") as lock:
        # On a file system without locks, every rank compiles. That is safe, because the file appears by a rename.
        with contextlib.suppress(OSError):
            fcntl.flock(lock, fcntl.LOCK_EX)
        try:
            if not file.exists():
                _compile(file)
        except _MissingTool as error:
            raise BuildError(
                f"{_BACKEND} cannot be built: {error}. Or build it on another machine with the same PCCL, PyTorch, Python and "
                'operating system: run `python -c "from pccl.torch import ProcessGroupPCCL"` there, and copy its file '
                f"~/.cache/pccl/{folder.name}/{_FILE} to {file.resolve()}"
            ) from None
    return file


def _of_torch(folder: str, file: str) -> pathlib.Path:
    """Returns the folder of PyTorch's headers or libraries: in its package, or in the environment, where conda-forge has them."""
    for place in (pathlib.Path(torch.__file__).parent, pathlib.Path(sys.prefix)):
        if (place / folder / file).exists():
            return place / folder
    raise _MissingTool(f"{file} of PyTorch is not here. Install PyTorch from PyPI or conda-forge")


def _flags() -> list[str]:
    of_torch = _of_torch("include", "torch/csrc/distributed/c10d/Backend.hpp")
    if b"native_handle" not in (of_torch / "c10/core/Stream.h").read_bytes():
        raise BuildError(
            f"{_BACKEND} cannot be built: PyTorch {torch.__version__} has no c10::Stream::native_handle. Upgrade PyTorch"
        )
    of_python = pathlib.Path(sysconfig.get_path("include"))
    if not (of_python / "Python.h").exists():
        raise _MissingTool("the headers of Python are not here. Install them; for Debian's own Python they are in python3-dev")
    folders = (of_torch, of_torch / "torch/csrc/api/include", of_python)
    return [*_OPTIONS, f"-I{_HEADERS}", *(f"-isystem{folder}" for folder in folders)]


def _compiler() -> list[str]:
    if named := shlex.split(os.environ.get("CXX", "")):
        return named
    for name in ("c++", "g++", "clang++"):
        if shutil.which(name):
            return [name]
    raise _MissingTool("no C++ compiler is here. Install one (for example `apt install g++`), or name it in CXX")


def _compile(file: pathlib.Path) -> None:
    # Most of the time goes into PyTorch's headers, so all sources form one translation unit. module.cc comes last, because it
    # has a using-directive.
    main = _SOURCES / "module.cc"
    others = [word for source in sorted(_SOURCES.glob("*.cc")) if source != main for word in ("-include", str(source))]
    command = [*_compiler(), *_flags(), *others, str(main), "-shared", str(_LIBRARY)]
    command += [f"-L{_of_torch('lib', 'libtorch_python.so')}", "-ltorch_python", "-ltorch", "-ltorch_cpu", "-lc10"]
    print(f'pccl: building the "pccl" backend for PyTorch {torch.__version__}, once: about a minute', file=sys.stderr, flush=True)
    with tempfile.TemporaryDirectory(dir=file.parent) as name:
        built = pathlib.Path(name, file.name)
        _run([*command, "-o", str(built)], built.parent)
        # The umask can let other users write, and `private_folder` would then refuse the folder.
        built.chmod(0o700)
        built.replace(file)


def _run(command: list[str], folder: pathlib.Path) -> None:
    """Runs the compiler. Its temporary files become code too, so they are kept in the private `folder`."""
    environment = {**os.environ, "TMPDIR": str(folder)}
    try:
        done = subprocess.run(command, capture_output=True, text=True, env=environment, pass_fds=descriptors_of(folder))
    except OSError as error:
        raise _MissingTool(f"{error}. Set CXX to a C++ compiler") from None
    if done.returncode != 0:
        errors = "\n".join(line for line in done.stderr.splitlines() if "error" in line)[:2000] or done.stderr[-2000:]
        raise BuildError(f"{_BACKEND} cannot be built: {shlex.join(command)} failed:\n{errors}")
