"""Each linter of `make lint` finds a planted fault in a new file, and ignores it in an exempt one."""

import json
import pathlib
import re
import shutil
import subprocess
import sys

import pytest

ROOT = pathlib.Path(__file__).parents[2]
FAULTS = {
    "tests/unused.py": ("import os\n", "F401"),
    "untyped.py": ("def f(x):\n    return x\n", "no-untyped-def"),
    "unquoted": ("#!/bin/sh\nrm $1\n", "SC2086"),
    "tests/zero.cc": ("int *pointer() { return 0; }\n", "modernize-use-nullptr"),
    "zero.h": ("#pragma once\ninline int *pointer() { return 0; }\n", "modernize-use-nullptr"),
}


def lint(root, files, exempt=(), options=()):
    commands = [{"file": str(root / "old.cc"), "command": "c++ -std=c++20 -o old.o -c old.cc"}]
    files = {**files, "tools/dev/lint_exempt.txt": "\n".join(exempt), "compile_commands.json": json.dumps(commands)}
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)
    for settings in (".clang-tidy", "pyproject.toml"):
        shutil.copy(ROOT / settings, root)
    command = [sys.executable, ROOT / "tools/dev/lint.py", "--root", root, "--build", root, *options]
    return subprocess.run(command, capture_output=True, text=True)


@pytest.mark.parametrize("name", FAULTS)
def test_finding_in_a_new_file_is_an_error(tmp_path, name):
    text, finding = FAULTS[name]
    done = lint(tmp_path, {name: text})
    assert done.returncode == 1 and finding in done.stdout, done


def test_exempt_files_and_types_of_tests_are_not_checked(tmp_path):
    files = {name: text for name, (text, _) in FAULTS.items()} | {"tests/untyped.py": FAULTS["untyped.py"][0]}
    done = lint(tmp_path, files, exempt=FAULTS)
    assert (done.returncode, done.stdout) == (0, "lint: 1 files, no findings\n"), done


@pytest.mark.parametrize("clash", ["", "const int kOne = 1;\n"], ids=["one run", "names clash"])
def test_files_of_one_family_are_checked_like_single_ones(tmp_path, clash):
    null = "() {\n    int *none = nullptr;\n    return *none;\n}\n"
    files = {
        "src/old.h": "#pragma once\ninline int *old() { return 0; }\n",
        "src/null.cc": f'#include "old.h"\n{clash}int in_source{null}',
        "src/only.h": f"#pragma once\ninline int *lone() {{ return 0; }}\ninline int in_header{null}",
        "src/zero.cc": f'#include "zero.h"\n{clash}int *other() {{ return 0; }}\n',
        "src/zero.h": FAULTS["zero.h"][0],
    }
    done = lint(tmp_path, files, exempt=["src/old.h"])
    errors = set(re.findall(r"(\w+\.\w+):\d+:\d+: error: .*\[([\w.-]+)", done.stdout))
    assert errors == {(name, "modernize-use-nullptr") for name in ("only.h", "zero.cc", "zero.h")}, done
    assert ("do not compile as one" in done.stdout) == bool(clash)
    deep = lint(tmp_path, files, exempt=["src/old.h"], options=["--deep"]).stdout
    assert set(re.findall(r"(\w+\.\w+):.* error: .*\[clang-analyzer-core.NullDereference", deep)) == {"null.cc", "only.h"}


def test_deep_lint_checks_each_file_alone(tmp_path):
    files = {
        "src/one.cc": "namespace a {\nstruct One {};\n}\nnamespace b {\nusing a::One;\n}\n",
        "src/two.h": "#pragma once\nextern a::One one;\n",
    }
    done = lint(tmp_path, files, options=["--deep"])
    assert "misc-unused-using-decls" in done.stdout and "undeclared identifier 'a'" in done.stdout, done


def test_moved_file_must_be_moved_in_the_list(tmp_path):
    done = lint(tmp_path, {}, exempt=["gone.py"])
    assert done.returncode == 1 and "gone.py does not exist" in done.stdout, done
