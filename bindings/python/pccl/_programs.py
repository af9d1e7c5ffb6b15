"""The command-line tools that the package contains: `pccl-master`, `pccl-run` and the others are this function."""

from __future__ import annotations

import os
import pathlib
import signal
import sys
from typing import NoReturn

# Names of one program that does different things under each.
_SAME = {"pccl-ctl": "pccl-status", "pccl-events": "pccl-status", "pccl-top": "pccl-status"}


def main() -> NoReturn:
    """Becomes the program with the name of this process."""
    name = pathlib.Path(sys.argv[0]).name
    file = pathlib.Path(__file__).parent / "bin" / _SAME.get(name, name)
    for number in (signal.SIGPIPE, signal.SIGXFSZ):  # Python ignores them, and the program of pccl-run would inherit that
        signal.signal(number, signal.SIG_DFL)
    try:
        os.execv(file, [name, *sys.argv[1:]])
    except OSError as error:
        sys.exit(f"{name}: {error.strerror}: {file}. Install the package again")
