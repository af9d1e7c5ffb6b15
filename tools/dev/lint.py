"""Runs ruff, mypy, shellcheck and clang-tidy on the files of the tree that lint_exempt.txt does not list. A finding is an error.

mypy does not check tests. clang-tidy needs a configured build folder.
"""

from __future__ import annotations

import argparse
import functools
import json
import os
import pathlib
import re
import shlex
import subprocess
import sys
import sysconfig
import tempfile
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor

EXEMPT = pathlib.PurePath("tools/dev/lint_exempt.txt")
PACKAGE = "bindings/python/pccl/"
SUFFIXES = {".py": "python", ".pyi": "python", ".sh": "shell", ".c": "c", ".cc": "c", ".h": "c"}
INCLUDED = re.compile(r'^#include "(.+)"$', re.MULTILINE)
# clang-tidy needs several seconds for the headers of the libraries in every run. So the C++ files that one of these expressions
# matches share a run. Only --deep finds an unused `using` or a missing #include in them.
FAMILIES = (
    r"src/(peer|api)/.*",
    r"src/device/cuda/.*",
    r"src/system/(?!plain).*",
    r"src/system/plain/.*",
    r"src/train/schedule/.*",
    r"src/.*",
    # <linux/tcp.h> clashes with <netinet/tcp.h>, ncurses has macros such as `erase`, and run_programs has two definitions.
    r"tools/(?!common/bottleneck|status/top|perf/programs_libuv).*",
    r"tests/device/emulator/.*",
    r"tests/sim/(.*[.]h|trainers/(fleet|short_delay|planned)_test.cc)",
    r"tests/sim/trainers/(program|handover)_test.cc",
    r"tests/(unit|tools|suite|security)/(?!key_log).*",
)
FOR_WINDOWS = ("src/system/windows/", "tests/ports/posix_calls.h")  # clang-tidy lacks their headers


def language(path: pathlib.Path) -> str | None:
    if path.suffix:
        return SUFFIXES.get(path.suffix)
    with path.open("rb") as file:
        first = file.readline(80)
    return "python" if re.match(rb"#!.*python", first) else "shell" if re.match(rb"#!.*sh\b", first) else None


def files_of(root: pathlib.Path) -> list[str]:
    """Every file that git does not ignore. An unpacked archive has no repository, so git gets an empty one."""
    with tempfile.TemporaryDirectory() as empty:
        subprocess.run(["git", "init", "--quiet", "--bare", empty], check=True)
        command = ["git", f"--git-dir={empty}", "--work-tree=.", "ls-files", "-z", "--others", "--exclude-standard"]
        listed = subprocess.run(command, cwd=root, check=True, capture_output=True, text=True).stdout
    return [name for name in listed.split("\0") if (root / name).is_file()]


def is_test(name: str) -> bool:
    return "tests" in pathlib.PurePath(name).parts


def compile_commands(build: pathlib.Path) -> dict[pathlib.Path, list[str]]:
    """The compiler and its flags for each source, including those that are compiled together with others."""
    commands = {}
    for entry in json.loads((build / "compile_commands.json").read_text()):
        # GCC's precompiled header and its parameters mean nothing to clang.
        unknown = r" (-Xclang )?-include(-pch)? (-Xclang )?\S*cmake_pch\S*| -[oc] \S+| --param=\S+"
        flags = shlex.split(re.sub(unknown, "", entry["command"]))
        source = pathlib.Path(entry["file"])
        for part in INCLUDED.findall(source.read_text()) if source.parent.name == "Unity" else [source]:
            commands[pathlib.Path(part)] = flags
    return commands


def flags_for(path: pathlib.Path, commands: dict[pathlib.Path, list[str]]) -> list[str]:
    """A header, and a source that this build leaves out, gets the flags of the nearest source in its language."""
    is_c = path.suffix == ".c" or "include" in path.parts[-3:-1]
    similar = [source for source in commands if source.suffix == (".c" if is_c else ".cc")] or list(commands)
    nearest = path if path in commands else max(similar, key=lambda source: len(os.path.commonpath([source, path])))
    quiet = ["-Wno-unknown-warning-option", "-Wno-pragma-once-outside-header"]
    torch = (
        [f"-isystem{sysconfig.get_path('platlib')}/torch/include"]
        if path.parent.name == "_backend" or "#include <ATen/" in path.read_text()
        else []
    )
    return [*commands[nearest][1:], *quiet, *torch, "-Isrc", "-x", "c" if is_c else "c++"]


class Tidy:
    """Runs clang-tidy on C and C++ files. A header is checked with the source of its name if that is in `names`."""

    def __init__(self, root: pathlib.Path, build: pathlib.Path, names: list[str], deep: bool) -> None:
        self.root, self.names, self.commands = root, names, compile_commands(build)
        self.families: tuple[str, ...] = () if deep else FAMILIES
        self.is_deep = deep

    def jobs(self) -> Iterator[Callable[[], str]]:
        families: dict[str, list[str]] = {}
        for name in self.names:
            if not (name.endswith(".h") and f"{name[:-2]}.cc" in self.names):
                family = next((each for each in self.families if re.fullmatch(each, name) and not name.endswith(".c")), name)
                families.setdefault(family, []).append(name)
        for files in sorted(families.values(), key=len, reverse=True):
            yield functools.partial(self.together, files)

    def together(self, files: list[str]) -> str:
        if len(files) == 1:
            return self.run(files[0], files)
        with tempfile.TemporaryDirectory() as folder:
            main = pathlib.Path(folder, "UnifiedSource.cc")
            main.write_text("".join(f'#include "{self.root / name}"  // NOLINT\n' for name in files))
            found = self.run(str(main), files)
        if "[clang-diagnostic-error]" not in found:
            return found
        print(f"lint: the files from {files[0]} to {files[-1]} do not compile as one, so their halves are checked", flush=True)
        return self.together(files[: len(files) // 2]) + self.together(files[len(files) // 2 :])

    def run(self, main: str, files: list[str]) -> str:
        headers = [header for name in files if (header := f"{name.rpartition('.')[0]}.h") in self.names]
        reported = "|".join(name.replace(".", "[.]") for name in files + headers)
        tidy = [os.environ.get("CLANG_TIDY", "clang-tidy-22"), "--quiet", "--warnings-as-errors=*", "--config-file=.clang-tidy"]
        if is_test(files[0]):  # the analyzer needs minutes for the paths through GoogleTest's macros
            tidy.append("--checks=-clang-analyzer-*,-cert-err58-cpp")
        elif not self.is_deep:
            tidy.append("--checks=-clang-analyzer-*")
        flags = [flag for name in files for flag in flags_for(self.root / name, self.commands)]
        return findings(self.root, [*tidy, f"--header-filter=({reported})$", main, "--", *flags])


def checks(root: pathlib.Path, build: pathlib.Path, names: list[str], deep: bool) -> Iterator[Callable[[], str]]:
    """The jobs that check these files. Each returns its findings."""
    by_language = {kind: [name for name in names if language(root / name) == kind] for kind in ("python", "shell", "c")}
    if by_language["python"]:
        yield lambda: findings(root, [sys.executable, "-m", "ruff", "check", "--no-cache", "--quiet", *by_language["python"]])
    # Modules that a new file imports are read for their types, and their own findings are not reported.
    mypy = [sys.executable, "-m", "mypy", "--strict", "--follow-imports=silent", "--scripts-are-modules", "--no-error-summary"]
    if typed := [name for name in by_language["python"] if not is_test(name)]:
        yield lambda: findings(root, [*mypy, f"--cache-dir={build / 'mypy-cache'}", *typed])
    if by_language["shell"]:
        yield lambda: findings(root, ["shellcheck", *by_language["shell"]])
    if by_language["c"]:
        yield from Tidy(root, build, by_language["c"], deep).jobs()


def findings(root: pathlib.Path, command: list[str]) -> str:
    environment = {**os.environ, "MYPYPATH": str((root / PACKAGE).parent)}
    try:
        done = subprocess.run(command, cwd=root, env=environment, capture_output=True, text=True)
    except FileNotFoundError:
        return f"{command[0]} is not installed. Run `make deps`\n"
    return "" if done.returncode == 0 else done.stdout + done.stderr or f"{command[0]} ended with status {done.returncode}\n"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--root", type=pathlib.Path, default=pathlib.Path(__file__).parents[2])
    parser.add_argument("--build", type=pathlib.Path, default=pathlib.Path("build"))
    parser.add_argument("--deep", action="store_true", help="check each C++ file alone, and with the static analyzer")
    parser.add_argument("files", nargs="*", help="check only these, relative to the root")
    arguments = parser.parse_args()
    root, build = arguments.root.resolve(), arguments.build.resolve()

    exempt = {line for line in (root / EXEMPT).read_text().splitlines() if line and not line.startswith("#")}
    files = files_of(root)
    found = [f"{EXEMPT}: {name} does not exist. Write its new path, or remove it\n" for name in sorted(exempt - set(files))]
    names = [name for name in arguments.files or files if name not in exempt and language(root / name)]
    names = [name for name in names if not name.startswith(FOR_WINDOWS)]
    with ThreadPoolExecutor(len(os.sched_getaffinity(0))) as pool:
        found += filter(None, pool.map(lambda job: job(), checks(root, build, names, arguments.deep)))
    print("".join(found), end="")
    print(f"lint: {len(names)} files, {'with findings' if found else 'no findings'}")
    return 1 if found else 0


if __name__ == "__main__":
    sys.exit(main())
