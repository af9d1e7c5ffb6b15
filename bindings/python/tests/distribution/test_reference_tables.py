"""Compares the manual's tables of settings and of environment variables with the code, and shows that each check can fail."""

from __future__ import annotations

import ctypes
import importlib.util
import os
import pathlib
import runpy
import shutil
from collections.abc import Iterator
from typing import Any

import pytest
from pccl import _enums, _pccl

SOURCE = pathlib.Path(os.environ.get("PCCL_SOURCE") or pathlib.Path(__file__).resolve().parents[4])

_spec = importlib.util.spec_from_file_location("reference_tables", SOURCE / "tools/dev/reference_tables.py")
assert _spec and _spec.loader
tables: Any = importlib.util.module_from_spec(_spec)
_spec.loader.exec_module(tables)

SETTINGS, METHODS = f"{tables.PACKAGE}/torch/_base/_settings.py", f"{tables.PACKAGE}/torch/_trainer/_methods.py"
COMMON = f"{tables.PACKAGE}/torch/_trainer/_common_settings.py"
METHOD_NUMBERS = {
    "Local": 0, "DiLoCo": 1, "AsyncDiLoCo": 2, "EagerDiLoCo": 3, "StreamingDiLoCo": 4, "CO2": 5, "Gossip": 6, "PushSum": 7,
    "SparseLoCo": 8, "AutoDiLoCo": 9,
}  # fmt: skip
C_TYPES: dict[str, Any] = {
    "bool": ctypes.c_bool, "float": ctypes.c_float, "double": ctypes.c_double, "size_t": ctypes.c_size_t,
    "uint32_t": ctypes.c_uint32, "uint64_t": ctypes.c_uint64, "pcclIslandConsensus_t": ctypes.c_void_p,
    "pcclQuantizationOptions_t": ctypes.c_uint32 * 2,
}  # fmt: skip


def c_defaults(root: pathlib.Path, name: str, *arguments: int) -> dict[str, float]:
    """The fields of a structure after the library has initialized it. NULL and a zeroed inner structure are 0."""
    declared = tables.c_fields(root, f"{name}_t")
    layout = [(field, ctypes.c_void_p if "*" in kind else C_TYPES.get(kind, ctypes.c_int)) for field, kind in declared.items()]
    struct = type(name, (ctypes.Structure,), {"_fields_": layout})()
    initialize = getattr(ctypes.CDLL(_pccl.__file__), f"{name}InitSized")
    assert initialize(ctypes.byref(struct), ctypes.c_size_t(ctypes.sizeof(struct)), *arguments) == 0
    values = {field: getattr(struct, field) for field in declared}
    return {field: any(value) if isinstance(value, ctypes.Array) else value or 0 for field, value in values.items()}


def wrong_defaults(root: pathlib.Path) -> Iterator[str]:
    settings = tables.settings_of(root)
    of_averages = {f"reduce->{field}": value for field, value in c_defaults(root, "pcclReduceOptions").items()}
    for method in tables.methods_of(root):
        in_c = c_defaults(root, "pcclTrainerConfig", METHOD_NUMBERS[method]) | of_averages
        # C marks these as not set, and fills in the values of the paper later.
        papers = _pccl.trainer_defaults(METHOD_NUMBERS[method])
        in_c |= {name: papers[name] for name in ("outer_learning_rate", "outer_momentum")} | {"outer_optimizer": 0}
        stated = dict.fromkeys(tables.ONLY_IN_C, 0)
        for c_name, _, defaults in settings.values():
            if c_name and method in defaults:
                stated[c_name] = (eval(defaults[method], vars(_enums)) or 0) * (1000 if c_name.endswith("_ms") else 1)
        for field, value in stated.items():
            if float(value) != pytest.approx(float(in_c[field])):
                yield f"{method}: {field} is {in_c[field]:g} in the library, not {value:g}"


def test_pages_fit_the_code() -> None:
    assert tables.problems(SOURCE) == []


def test_defaults_are_those_of_the_library() -> None:
    assert list(wrong_defaults(SOURCE)) == []


def test_method_without_a_docstring_is_accepted() -> None:
    """With `python -OO`, no class has a docstring."""
    decorate = runpy.run_path(str(SOURCE / SETTINGS))["with_documented_settings"]
    assert decorate(type("DiLoCo", (), {})).__doc__ is None


@pytest.fixture(scope="module")
def copy(tmp_path_factory: pytest.TempPathFactory) -> pathlib.Path:
    root = tmp_path_factory.mktemp("tree")
    for folder in (*tables.SOURCES, "include", "docs/reference"):
        shutil.copytree(SOURCE / folder, root / folder, ignore=shutil.ignore_patterns("__pycache__"))
    return root


@pytest.mark.parametrize(
    ("file", "old", "new", "finding"),
    [
        ("docs/reference/settings.md", "| 64 |", "| 65 |", "settings.md differs from the code"),
        ("docs/reference/environment.md", "`json`", "`xml`", "environment.md differs from the code"),
        ("src/api/state.cc", "#include", 'auto added = std::getenv("ADDED");\n#include', "variable ADDED has no description"),
        (METHODS, "\n__all__", '\nos.environ.get("ADDED")\n__all__', "variable ADDED has no description"),
        ("src/api/comm_config.cc", '"PCCL_SITE"', "nullptr", "no source uses the variable PCCL_SITE"),
        ("src/base/state_folder.cc", "/.local/state", "/.state", "no source that uses XDG_STATE_HOME has its default"),
        ("include/pccl/pccl.h", "*site;", "*place;", "pcclCommConfig_t has no field site"),
        (f"{tables.PACKAGE}/_communicator.py", "site: str", "place: str", "pccl.Communicator has no argument site"),
        (METHODS, "keep: int = 64,", "keep: int = 64, added: int = 0,", "setting added has no description"),
        (METHODS, "keep: int = 64,", "", "no method has the setting keep"),
        ("include/pccl/train.h", "float mixing;", "float mixing; int added;", "field added of pcclTrainerConfig_t has no"),
        (SETTINGS, '"sparse_keep"', '"keep"', "pcclTrainerConfig_t has no field keep"),
        (SETTINGS, '"reduce->algorithm"', '"reduce->method"', "pcclTrainerConfig_t has no field reduce->method"),
        (METHODS, "sync_every: int = 30", "sync_every: int = 31", "SparseLoCo: sync_every is 30 in the library, not 31"),
        (COMMON, '"grace_s": 1.0', '"grace_s": 2.0', "DiLoCo: grace_ms is 1000 in the library, not 2000"),
    ],
)
def test_difference_is_found(copy: pathlib.Path, file: str, old: str, new: str, finding: str) -> None:
    text = (copy / file).read_text()
    assert old in text
    (copy / file).write_text(text.replace(old, new))
    try:
        found = wrong_defaults(copy) if "in the library" in finding else tables.problems(copy)
        assert finding in "\n".join(found)
    finally:
        (copy / file).write_text(text)
