"""The libraries in the wheels use no path of the machine that has built them."""

from __future__ import annotations

import pathlib
import subprocess
import sys

SCRIPT = pathlib.Path(__file__).resolve().parents[2] / "relocate.py"
TEXTS = {
    "{}/ssl/cert.pem": "/etc/pccl/ssl/cert.pem",
    "{}/lib/ossl-modules": "/etc/pccl/ssl/modules",
    "{}/share/terminfo": "/usr/share/terminfo",
    "cc -I{0}/include -L{0}/lib": "cc -I/usr/include -L/usr/lib",
    "another text": "another text",
}


def library(texts: list[str]) -> bytes:
    return b"\x7fELF" + b"".join(text.encode().ljust(600, b"\0") for text in texts)


def test_paths_are_replaced_in_their_places(tmp_path: pathlib.Path) -> None:
    cached, file = tmp_path / "cached", tmp_path / "lib/libcrypto.so.3"
    cached.write_bytes(original := library([text.format(tmp_path) for text in TEXTS]))
    file.parent.mkdir()
    file.hardlink_to(cached)
    for _ in range(2):
        subprocess.run([sys.executable, SCRIPT, tmp_path], check=True)
        assert file.read_bytes() == library(list(TEXTS.values()))
    assert cached.read_bytes() == original
