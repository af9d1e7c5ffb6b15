"""PyTorch's own tests of process groups, from its wheel, with the backend "pccl".

    WORLD_SIZE=3 python pytorch_suite.py [-k PATTERN] [test ...]

Tests that PyTorch runs for Gloo only, because no other backend has what they need, run for "pccl" too. `NOT_FOR_PCCL` lists those that
cannot, with the reason.
"""

from __future__ import annotations

import importlib.util
import multiprocessing
import os
import pathlib
import sys
import tempfile
from types import ModuleType

os.environ.setdefault("BACKEND", "pccl")
os.environ.setdefault("WORLD_SIZE", "3")
os.environ.setdefault("TEMP_DIR", tempfile.gettempdir())
os.environ.pop("CI", None)  # if set, PyTorch's tests report as XML, with a package that only its own CI has

import torch  # noqa: E402
from torch.testing._internal import common_distributed, common_utils  # noqa: E402

import pccl.torch  # noqa: E402, F401  registers the backend

BACKEND = os.environ["BACKEND"]

NOT_FOR_PCCL = {
    "test_monitored_barrier_": "torch.distributed.monitored_barrier accepts no backend but Gloo",
    "test_ddp_logging_data_cpu": "PyTorch logs the name \"custom\" for every backend that is not its own",
}

_NAME = "torch.testing._internal.distributed.distributed_test"
_LIKE_GLOO = [
    ('BACKEND == "gloo"', 'BACKEND in ("gloo", "pccl")'),
    ('BACKEND != "gloo"', 'BACKEND not in ("gloo", "pccl")'),
    ('require_backend_is_available({"gloo"})', 'require_backend_is_available({"gloo", "pccl"})'),
    ("_SUPPORTED_BACKENDS = [", '_SUPPORTED_BACKENDS = ["pccl",'),
]


def _load() -> ModuleType:
    """The module of the tests, in which "pccl" is allowed what "gloo" is."""
    for backends in common_distributed.DistTestCases.backend_feature.values():
        backends.add("pccl")
    path = pathlib.Path(torch.__file__).parent / "testing/_internal/distributed/distributed_test.py"
    text = path.read_text()
    for old, new in _LIKE_GLOO:
        if old not in text:
            sys.exit(f"{path} has changed: it does not contain {old!r}. Update _LIKE_GLOO")
        text = text.replace(old, new)
    spec = importlib.util.spec_from_file_location(_NAME, path)
    assert spec is not None
    module = importlib.util.module_from_spec(spec)
    sys.modules[_NAME] = module
    exec(compile(text, path, "exec", dont_inherit=True), module.__dict__)
    return module


_tests = _load()


class TestProcessGroup(_tests.TestDistBackend, _tests.DistributedTest._DistTestBase):  # type: ignore[misc, name-defined]
    """Each test runs in WORLD_SIZE processes of its own."""

    def setUp(self) -> None:
        if BACKEND == "pccl":
            for name, reason in NOT_FOR_PCCL.items():
                if self._testMethodName.startswith(name):
                    self.skipTest(reason)
        super().setUp()
        self._start_processes(multiprocessing.get_context("fork").Process)  # ten times as fast as new interpreters


if __name__ == "__main__":
    common_utils.run_tests()
