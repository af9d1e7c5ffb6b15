"""The extension module exports the C interface, and shares no C++ symbol with the other libraries of a process."""

import pathlib
import subprocess

import pccl._pccl


def exports(library):
    command = ["nm", "--dynamic", "--defined-only", "--format=just-symbols", library]
    return set(subprocess.run(command, capture_output=True, text=True, check=True).stdout.split())


def test_module_exports_the_c_interface_and_nothing_of_its_dependencies():
    module = pathlib.Path(pccl._pccl.__file__)
    assert exports(module) == exports(module.with_name("libpccl.so.2")) | {"PyInit__pccl"}
