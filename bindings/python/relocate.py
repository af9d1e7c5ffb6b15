"""Replaces the builder's folder in the libraries of a conda environment, before they are copied into wheels.

usage: relocate.py ENVIRONMENT

conda writes the environment's path into its libraries. On a user's machine, OpenSSL would read its configuration and modules from
that path, and ncurses its terminals, whoever has created it there. The new paths belong to root.
"""

from __future__ import annotations

import pathlib
import re
import sys

# OpenSSL gets folders of its own: the configuration and the modules of a distribution can need that distribution's OpenSSL.
PLACES = {
    b"/ssl": b"/etc/pccl/ssl",
    b"/lib/ossl-modules": b"/etc/pccl/ssl/modules",
    b"/lib/engines-3": b"/etc/pccl/ssl/engines",
    b"/share/terminfo": b"/usr/share/terminfo",
    b"": b"/usr",
}


def relocated(library: bytes, prefix: bytes) -> bytes:
    """Every text keeps its place in the file. It can grow into the zeros that conda has left after it."""

    def replace(found: re.Match[bytes]) -> bytes:
        text = found[0].rstrip(b"\0")
        for folder, place in PLACES.items():
            text = text.replace(prefix + folder, place)
        if len(text) >= len(found[0]):
            raise ValueError(f"{text!r} does not fit into the library. Build in a folder with a longer path")
        return text.ljust(len(found[0]), b"\0")

    return re.sub(re.escape(prefix) + rb"[^\0]*\0+", replace, library)


def relocate(environment: pathlib.Path) -> None:
    for file in sorted((environment / "lib").glob("*.so*")):
        if file.is_symlink() or not (content := file.read_bytes()).startswith(b"\x7fELF"):
            continue
        if (changed := relocated(content, bytes(environment))) != content:
            new = file.with_name(file.name + ".new")  # the file can be a hard link into conda's cache
            new.write_bytes(changed)
            new.chmod(file.stat().st_mode)
            new.replace(file)


if __name__ == "__main__":
    relocate(pathlib.Path(sys.argv[1]).absolute())
