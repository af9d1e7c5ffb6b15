"""The build of the backend of torch.distributed: ranks that start at once, a killed builder, and machines without a compiler.

A script takes the place of the compiler, because the real one needs most of a minute.
"""

import os
import pathlib
import re
import shutil
import signal
import sys
import sysconfig
from concurrent.futures import ThreadPoolExecutor

import pytest
from test_process_groups import KILLED, built, pccl, torch  # noqa: F401
from world import finish, script, until

from pccl.torch._backend import _build, _distributed  # isort: skip

COMPILER = """#!/bin/sh
# Writes half of its output, notes its process id, and waits for the file "go" to write the rest.
for output; do :; done
printf half >"$output"
echo $$ >>"$0.runs"
until [ -e "$(dirname "$0")/go" ]; do sleep 0.01; done
printf whole >"$output"
"""
_EVERY_CALL = """
    import datetime, sys, torch, torch.distributed as dist, pccl.torch
    rank = int(sys.argv[1])
    dist.init_process_group("pccl", init_method=sys.argv[2], rank=rank, world_size=2, timeout=datetime.timedelta(seconds=60))
    for kind in (torch.float32, torch.complex64, torch.bool):
        own, parts = torch.eye(2)[rank].to(kind), [torch.zeros(2, dtype=kind) for _ in range(2)]
        dist.all_gather(parts, own)
        dist.gather(own, parts if rank == 0 else None, 0)
        dist.scatter(own, parts if rank == 1 else None, 1)
        assert torch.equal(own, parts[rank])
        dist.all_to_all_single(own, parts[rank])
        dist.reduce_scatter(own, parts)
        dist.reduce(own, 0)
        dist.broadcast(own, 0)
        dist.all_reduce(own)
        dist.send(own, 1 - rank)
        dist.recv(parts[0], 1 - rank)
        assert torch.equal(parts[0], torch.full((2,), 4).to(kind))
    uneven = [torch.zeros(1), torch.zeros(2)]
    dist.all_gather(uneven, torch.ones(1 + rank))
    dist.reduce_scatter(uneven[rank], uneven)
    dist.all_to_all(uneven, [uneven[rank], uneven[rank]])
    own = torch.zeros(6 * rank)
    dist.all_to_all_single(own, torch.cat(uneven) + rank, [3 * rank] * 2, [0, 3])
    assert own.tolist() == [2, 2, 2, 3, 3, 3] * rank
    dist.all_reduce(torch.eye(2).to_sparse())
    dist.group.WORLD.monitored_barrier(datetime.timedelta(seconds=60))
    dist.barrier()
"""


@pytest.fixture
def empty_cache(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    return tmp_path / "cache"


@pytest.fixture
def compiler_runs(empty_cache, tmp_path, monkeypatch):
    """Returns a function that lists the process ids of all runs of the compiler."""
    compiler = tmp_path / "compiler"
    compiler.write_text(COMPILER)
    compiler.chmod(0o700)
    runs = tmp_path / "compiler.runs"
    runs.touch()
    monkeypatch.setenv("CXX", str(compiler))
    yield lambda: [int(word) for word in runs.read_text().split()]
    (tmp_path / "go").touch()


def test_backend_runs_without_a_compiler_after_a_copy(tmp_path, monkeypatch):
    """Rank 0 follows the error's advice. It has another cache, and another path of the package."""
    original = _build._cached()
    package = pathlib.Path(pccl.__file__).parent
    (tmp_path / "site/pccl").mkdir(parents=True)
    for entry in package.iterdir():
        if entry.name == "torch":
            shutil.copytree(entry, tmp_path / "site/pccl/torch")
        else:
            (tmp_path / "site/pccl" / entry.name).symlink_to(entry)
    bare = {"CXX": "", "PATH": str(tmp_path), "XDG_CACHE_HOME": str(tmp_path / "cache"), "PYTHONPATH": str(tmp_path / "site")}
    with monkeypatch.context() as patch:
        for name, value in bare.items():
            patch.setenv(name, value)
        with pytest.raises(ImportError, match=r"no C\+\+ compiler is here. Install one .*apt install g\+\+") as raised:
            _build.load()
    source, target = re.search(r"copy its file ~/.cache/pccl/(\S+) to (\S+)$", str(raised.value)).groups()
    shutil.copy(original.parents[1] / source, target)
    store = (tmp_path / "store").as_uri()
    for rank in [script(_EVERY_CALL, 0, store, env=bare), script(_EVERY_CALL, 1, store)]:
        assert "building" not in finish(rank, 100)[1]


def test_process_with_the_backend_holds_the_library_once():
    shows_mappings = "from pccl.torch import ProcessGroupPCCL; print(open('/proc/self/maps').read())"
    mappings = finish(script(shows_mappings), 100)[0]
    assert "_pccl_torch.so" in mappings and "libpccl.so" not in mappings


def test_ranks_that_start_at_once_compile_once(compiler_runs, tmp_path):
    def waiting():
        lock = next(tmp_path.glob("cache/pccl/*/lock")).stat().st_ino
        return len(re.findall(rf"-> FLOCK .*:{lock} ", pathlib.Path("/proc/locks").read_text()))

    with ThreadPoolExecutor(3) as pool:
        ranks = [pool.submit(lambda: _build._cached().read_text()) for _ in range(3)]
        try:
            until(lambda: compiler_runs() and waiting() == 2)
        finally:
            (tmp_path / "go").touch()
    assert [rank.result() for rank in ranks] == ["whole"] * 3
    assert len(compiler_runs()) == 1


def test_killed_builder_blocks_no_later_start(compiler_runs, tmp_path):
    builder = script("from pccl.torch import ProcessGroupPCCL")
    [compiler] = until(compiler_runs, 100)
    builder.kill()
    os.kill(compiler, signal.SIGKILL)
    builder.communicate()
    assert builder.returncode == KILLED
    (tmp_path / "go").touch()
    assert _build._cached().read_text() == "whole"


def test_upgrade_builds_the_backend_again(compiler_runs, tmp_path, monkeypatch):
    (tmp_path / "go").touch()
    files = {_build._cached(), _build._cached()}
    monkeypatch.setattr(torch, "__version__", "99.0.0")
    files.add(_build._cached())
    monkeypatch.setattr(_build, "_SOURCES", shutil.copytree(_build._SOURCES, tmp_path / "sources"))
    files.add(_build._cached())
    assert len(files) == len(compiler_runs()) == 2
    with (tmp_path / "sources/work.h").open("a") as header:
        header.write("// A new release has changed this file.\n")
    assert _build._cached() not in files


def test_file_that_cannot_be_loaded_is_named(compiler_runs, tmp_path):
    (tmp_path / "go").touch()
    with pytest.raises(ImportError, match=f"cannot be loaded: .*Delete {re.escape(str(_build._cached()))} to build it again"):
        _build.load()


def test_missing_headers_of_python_are_named(compiler_runs, tmp_path, monkeypatch):
    monkeypatch.setattr(sysconfig, "get_path", lambda name: str(tmp_path))
    with pytest.raises(ImportError, match="the headers of Python are not here. .*python3-dev.* copy its file"):
        _build.load()


def test_pytorch_without_handles_of_streams_is_named(compiler_runs, tmp_path, monkeypatch):
    (tmp_path / "c10/core").mkdir(parents=True)
    (tmp_path / "c10/core/Stream.h").write_text("class Stream {};")
    monkeypatch.setattr(_build, "_of_torch", lambda folder, file: tmp_path)
    with pytest.raises(ImportError, match="has no c10::Stream::native_handle. Upgrade PyTorch"):
        _build.load()


@pytest.mark.parametrize(
    ("compiler", "words"),
    [("/absent/c++", "Set CXX to a C.. compiler. Or build it"), ("sh -c 'echo an $0 >&2; false' error", "failed:\nan error$")],
)
def test_failure_of_the_compiler_is_reported(empty_cache, monkeypatch, compiler, words):
    monkeypatch.setenv("CXX", compiler)
    with pytest.raises(ImportError, match=words):
        _build.load()
    assert [file.name for file in empty_cache.glob("pccl/*/*")] == ["lock"]


def test_other_systems_get_an_error(monkeypatch):
    monkeypatch.setattr(_distributed, "_module", None)
    monkeypatch.setattr(sys, "platform", "darwin")
    with pytest.raises(ImportError, match="runs only on Linux"):
        _distributed.module()
