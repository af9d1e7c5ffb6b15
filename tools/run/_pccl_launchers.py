"""Keeps a launcher under `pccl-run` alive while its peers leave and save.

Slurm and systemd send SIGTERM to all processes of a job. torchrun, Accelerate and DeepSpeed would then kill their workers.
"""

from __future__ import annotations

import contextlib
import glob
import importlib.machinery
import importlib.util
import os
import signal
import sys
import time
from typing import Any

_LAUNCHERS = ("torch.distributed.elastic.", "accelerate.commands.", "deepspeed.launcher.")
_NOTICE_S = 1.0
"""`pccl-run` gets the same signal, and asks for the departure within this time."""
_set_handler = signal.signal


def _is_asked_to_leave() -> bool:
    file, until = os.environ.get("PCCL_LEAVE_FILE", ""), time.monotonic() + _NOTICE_S
    while file and not os.path.exists(file) and time.monotonic() < until:
        time.sleep(0.02)
    return os.path.exists(file)


def _pass_to_children() -> None:
    """A signal to the process group misses torchrun's workers, which have groups of their own."""
    for path in glob.glob("/proc/[0-9]*/stat"):
        with contextlib.suppress(OSError, IndexError), open(path, "rb") as file:
            if int(file.read().rpartition(b")")[2].split()[1]) == os.getpid():
                os.kill(int(path.split("/")[2]), signal.SIGTERM)


def _restore_path() -> None:
    """The workers get the user's PYTHONPATH. Accelerate and DeepSpeed can start further launchers, which need this module."""
    paths = os.environ.get("PYTHONPATH", "").split(os.pathsep)
    if "PCCL_SHARE" not in os.environ and not any(name in sys.modules for name in ("accelerate", "deepspeed")):
        if rest := [one for one in paths if one != os.path.dirname(__file__)]:
            os.environ["PYTHONPATH"] = os.pathsep.join(rest)
        else:
            del os.environ["PYTHONPATH"]


def _set_patient_handler(signalnum: int, handler: Any) -> Any:
    """The handlers of a training script stay as they are."""
    module = getattr(getattr(handler, "__globals__", {}).get("__spec__"), "name", "")  # `python -m` changes __module__
    if signalnum != signal.SIGTERM or not module.startswith(_LAUNCHERS):
        return _set_handler(signalnum, handler)
    _restore_path()
    return _set_handler(signalnum, lambda *given: _pass_to_children() if _is_asked_to_leave() else handler(*given))


class _Finder:
    def find_spec(self, name: str, path: Any = None, target: Any = None) -> None:
        if name.startswith(_LAUNCHERS) and signal.signal is _set_handler:
            signal.signal = _set_patient_handler


def install() -> None:
    """Also runs the `sitecustomize` that ours hides."""
    sys.meta_path.insert(0, _Finder())
    others = [one for one in sys.path if not os.path.exists(os.path.join(one, "_pccl_launchers.py"))]
    spec = importlib.machinery.PathFinder.find_spec("sitecustomize", others)
    if spec and spec.loader:
        sys.modules["sitecustomize"] = importlib.util.module_from_spec(spec)
        spec.loader.exec_module(sys.modules["sitecustomize"])
