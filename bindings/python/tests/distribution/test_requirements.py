"""The scripts that take the required versions from pyproject.toml."""

import os
import pathlib
import subprocess
import sys
import tomllib

import pytest

ROOT = pathlib.Path(__file__).resolve().parents[4]
SETTINGS = tomllib.loads((ROOT / "pyproject.toml").read_text())
REQUIRED = SETTINGS["project"]["requires-python"].removeprefix(">=")


def python_of(version: str, path: pathlib.Path) -> pathlib.Path:
    """Writes a program that answers as a Python of that version."""
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(f"#!/bin/sh\necho {version}\n")
    path.chmod(0o755)
    return path


def run(*command: object, python: object = sys.executable) -> subprocess.CompletedProcess[str]:
    return subprocess.run([*map(str, command)], env=os.environ | {"PYTHON": str(python)}, capture_output=True, text=True)


@pytest.mark.parametrize(("version", "status"), [("2.7", 1), ("3.9", 1), ("3.14", 1), (REQUIRED, 0), ("3.100", 0), ("4.0", 0)])
def test_only_an_older_python_is_refused(tmp_path: pathlib.Path, version: str, status: int) -> None:
    assert run(ROOT / "cmake/require-python.sh", python_of(version, tmp_path / "python")).returncode == status


def test_no_environment_is_made_without_the_required_python(tmp_path: pathlib.Path) -> None:
    for python, problem in ((python_of("3.11", tmp_path / "old"), "is Python 3.11"), (tmp_path / "none", "cannot be started")):
        done = run(ROOT / "bindings/python/venv.sh", tmp_path / "venv", python=python)
        assert done.returncode == 1 and problem in done.stderr and f"python={REQUIRED}" in done.stderr
        assert not (tmp_path / "venv").exists()


def test_environment_of_an_older_python_is_named(tmp_path: pathlib.Path) -> None:
    python_of("3.11", tmp_path / "bin/python")
    done = run(ROOT / "bindings/python/venv.sh", tmp_path)
    assert done.returncode == 1 and f"delete {tmp_path}" in done.stderr


def test_groups_have_the_versions_of_the_extras_and_of_the_build() -> None:
    listed = set(run(sys.executable, ROOT / "bindings/python/requirements.py", "build", "test", "test-rest").stdout.split())
    of_extras = {one for extra in SETTINGS["project"]["optional-dependencies"].values() for one in extra}
    assert of_extras - listed == {"pccl[torch]"}
    assert [one for one in SETTINGS["build-system"]["requires"] if one not in listed and "cuda" not in one] == []
