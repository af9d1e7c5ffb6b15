"""The folders of the releases, and the build that is held against them. docs/internals/testing.md describes the guard.

Each part of the guard is a module with two functions. `record(build, release)` writes the part's files into the folder of a new
release. `breaks(build, release)` yields one sentence for each file of that folder that the build does not open whole.
"""

import contextlib
import dataclasses
import http.client
import io
import math
import os
import pathlib
import re
import shutil
import subprocess
import sys
import tarfile
import tempfile

HERE = pathlib.Path(__file__).resolve().parent
sys.path.insert(0, str(HERE.parents[1] / "tools/dev"))
from processes import Child, DidNotStart, Failure, Master, free_port, until  # noqa: E402, F401

MasterDidNotStart = DidNotStart
LIMIT_S = 60
FILES = "files.tar.xz"


def releases(home=HERE):
    """The folders that have the name of a commit."""
    return sorted(path for path in home.iterdir() if re.fullmatch(r"[0-9a-f]{7,40}", path.name))


def read_list(path):
    return path.read_text().splitlines()


def write_list(path, lines):
    path.write_text("".join(f"{line}\n" for line in lines))


def is_close(one, other, relative, absolute=0.0):
    """Compares two numbers, or nested lists of them."""
    if isinstance(one, list) and isinstance(other, list):
        return len(one) == len(other) and all(is_close(*pair, relative, absolute) for pair in zip(one, other, strict=True))
    return math.isclose(one, other, rel_tol=relative, abs_tol=absolute)


def run(*words, timeout=LIMIT_S, **options):
    """The ended process, with both streams in `stdout`."""
    streams = dict(stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
    return subprocess.run([str(word) for word in words], text=True, timeout=timeout, **streams, **options)


def output_of(*words, **options):
    ended = run(*words, **options)
    if ended.returncode != 0:
        raise RuntimeError(f"{words[0]} ended with status {ended.returncode}:\n{ended.stdout}")
    return ended.stdout


@contextlib.contextmanager
def started(*words, stdout=subprocess.PIPE, stderr=None, **options):
    """A process whose standard output can be read. It is ended with the block."""
    with Child(words, stdout=stdout, stderr=stderr, **options).process as process:
        try:
            yield process
        finally:
            process.terminate()


@contextlib.contextmanager
def response_to(master, path):
    """The answer of a master's status page to a GET request."""
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", master.http_port, timeout=LIMIT_S)) as connection:
        connection.request("GET", path)
        with connection.getresponse() as response:
            yield response


@contextlib.contextmanager
def scratch():
    with tempfile.TemporaryDirectory(prefix="pccl-released-") as folder:
        yield pathlib.Path(folder)


def pack(folder, path):
    """Writes the files of a folder to a new archive, without owners and times."""
    with tarfile.open(path, "x:xz") as archive:
        for file in sorted(filter(os.path.isfile, folder.rglob("*"))):
            entry = tarfile.TarInfo(file.relative_to(folder).as_posix())
            entry.size = file.stat().st_size
            archive.addfile(entry, io.BytesIO(file.read_bytes()))


def unpack(path, folder):
    with tarfile.open(path) as archive:
        for entry in archive:
            (folder / entry.name).parent.mkdir(parents=True, exist_ok=True)
            (folder / entry.name).write_bytes(archive.extractfile(entry).read())


def opened(release, folder):
    """The release with its stored files in files/. If they are in an archive, this is a copy in `folder`."""
    if not (release / FILES).exists():
        return release
    copy = shutil.copytree(release, folder / release.name)
    unpack(release / FILES, copy / "files")
    return copy


@contextlib.contextmanager
def private_environment():
    """Keeps the user's own runs, journals and settings away from this process and its children."""
    before = dict(os.environ)
    with scratch() as state:
        for name in before:
            if name.startswith("PCCL_") or name == "STATE_DIRECTORY":
                del os.environ[name]
        os.environ["XDG_STATE_HOME"] = str(state)
        try:
            yield
        finally:
            os.environ.clear()
            os.environ.update(before)


@dataclasses.dataclass(frozen=True)
class Build:
    source: pathlib.Path
    folder: pathlib.Path

    @classmethod
    def from_environment(cls):
        source = HERE.parents[1]
        folder = pathlib.Path(os.environ.get("BUILD", source / "build")).resolve()
        return cls(source, folder)

    def program(self, name):
        return self.folder / "bin" / name

    @contextlib.contextmanager
    def master(self, journal=None, *more):
        """A pccl-master on free ports of loopback."""
        options = ["--http", "127.0.0.1:0", *(["--journal", journal] if journal else []), *more]
        with scratch() as folder, Master(self.folder, *options, log=folder / "log", limit_s=LIMIT_S) as master:
            yield master
