"""The extension module shares no C++ symbol with the other libraries of a process."""

import subprocess

import pccl._pccl


def test_module_exports_no_symbol_of_its_dependencies():
    listed = subprocess.run(["nm", "--dynamic", "--defined-only", "--format=just-symbols", pccl._pccl.__file__],
                            capture_output=True, text=True, check=True).stdout.split()
    assert [name for name in listed if not name.startswith("pccl")] == ["PyInit__pccl"]
