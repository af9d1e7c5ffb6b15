"""cmake/PcclSodium.cmake on a machine without conda and without a network. A small archive stands in for that of libsodium."""

import hashlib
import os
import pathlib
import subprocess
import tarfile
import tempfile
import unittest

MODULE = pathlib.Path(__file__).resolve().parents[2] / "cmake/PcclSodium.cmake"
PROJECT = f"""
cmake_minimum_required(VERSION 3.25)
project(with_sodium C)
set(CMAKE_RUNTIME_OUTPUT_DIRECTORY ${{CMAKE_BINARY_DIR}}/bin)
set(CMAKE_LIBRARY_OUTPUT_DIRECTORY ${{CMAKE_BINARY_DIR}}/lib)
include({MODULE})
"""
CONFIGURE = """#!/bin/sh
prefix="${1#--prefix=}"
mkdir -p "$prefix/lib" "$prefix/include/sodium"
echo '#define SODIUM_VERSION_STRING "1.0.99"' >"$prefix/include/sodium/version.h"
echo 'int sodium_init(void) { return 0; }' | $CC -shared -fPIC -Wl,-soname,libsodium.so.26 -x c -o "$prefix/lib/libsodium.so" -
echo 'install:' >Makefile
"""


class SodiumSource(unittest.TestCase):
    def setUp(self) -> None:
        self.folder = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.copy = self.folder / "build/lib/libpccl_sodium.so"
        self.archive = self.folder / "libsodium.tar.gz"
        (self.folder / "CMakeLists.txt").write_text(PROJECT)
        script = self.folder / "configure"
        script.write_text(CONFIGURE)
        script.chmod(0o755)
        with tarfile.open(self.archive, "w:gz") as archive:
            archive.add(script, "libsodium/configure")
        self.checksum = f"-DPCCL_SODIUM_SHA256={hashlib.sha256(self.archive.read_bytes()).hexdigest()}"

    def configure(self, *options: str, status: int = 0) -> str:
        command = ["cmake", "-S", str(self.folder), "-B", str(self.folder / "build"), "-DPCCL_CONDA=OFF"]
        command += [f"-DPCCL_SODIUM_URL={(self.folder / 'missing').as_uri()};{self.archive.as_uri()}", *options]
        environment = {**os.environ, "PKG_CONFIG_LIBDIR": str(self.folder), "PKG_CONFIG_PATH": "", "PCCL_SODIUM_LIBRARY": ""}
        done = subprocess.run(command, env=environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)
        self.assertEqual(done.returncode, status, done.stdout)
        return " ".join(done.stdout.split())

    def test_archive_gives_a_copy_that_binds_to_itself(self) -> None:
        self.assertIn("1.0.99", self.configure(self.checksum))
        entries = subprocess.run(["readelf", "--dynamic", self.copy], capture_output=True, text=True, check=True).stdout
        self.assertIn("(SYMBOLIC)", entries)
        self.assertNotIn("(SONAME)", entries)
        self.configure()
        self.assertIn("PCCL_SODIUM_SOURCE:INTERNAL=archive", (self.folder / "build/CMakeCache.txt").read_text())
        self.configure("-DPCCL_SODIUM=OFF")
        self.assertFalse(self.copy.exists())

    def test_wrong_checksum_warns_once_until_the_log_is_deleted(self) -> None:
        self.assertIn("half as fast", self.configure())
        self.assertNotIn("half as fast", self.configure(self.checksum))
        self.assertFalse(self.copy.exists())
        (self.folder / "build/sodium/log.txt").unlink()
        self.assertIn("1.0.99", self.configure(self.checksum))

    def test_required_copy_fails_the_build(self) -> None:
        self.assertIn("PCCL_SODIUM is ON", self.configure("-DPCCL_SODIUM=ON", status=1))

    def test_library_without_the_cipher_is_refused(self) -> None:
        self.assertIn("is not libsodium 1.0.19", self.configure(f"-DPCCL_SODIUM_LIBRARY={self.archive}", status=1))


if __name__ == "__main__":
    unittest.main()
