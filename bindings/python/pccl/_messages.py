"""Lines of the package itself on standard error, in the form of the library's log."""

from __future__ import annotations

import datetime
import json
import os
import re
import sys

_JOIN_KEY = re.compile(r"K1\.[\w.-]{44,}")


def without_secrets(text: str) -> str:
    return _JOIN_KEY.sub("K1.***", text)


def word_variable(name: str) -> str:
    """The value in lower case, without white space and quotes around it."""
    return os.environ.get(name, "").strip(" \t\r\n\"'").lower()


def say(text: str, level: str) -> None:
    line = without_secrets(text)
    if word_variable("PCCL_LOG_FORMAT") == "json":
        time = datetime.datetime.now(datetime.UTC).isoformat(timespec="milliseconds")
        line = json.dumps({"time": time, "process": os.getpid(), "level": level, "text": line})
    sys.stderr.write(line + "\n")
    sys.stderr.flush()
