"""Breaks the library on purpose, one or two lines at a time, and checks that the simulator notices.

Each patch of a set is one plausible mistake; its first line states what is broken. The patch is applied to a copy of the tree, and the
program that must notice it is built from the copy:

  tests/sim/mutations           src/protocol   pccl-sim runs seeds from 1 upward until a checker reports a violation
  tests/sim/trainers/mutations  trainers       sim_trainer_tests runs until a test fails, first those of the patch's line "Tests:"

The exit status is 1 if a mutant survives 2 000 seeds of every profile or all tests, or if a patch no longer applies.

Usage: mutations.py [--seeds N] [--build FOLDER] [--check] [name ...]
"""

import argparse
import os
import pathlib
import re
import shutil
import subprocess
import sys
import tempfile

ROOT = pathlib.Path(__file__).resolve().parent.parent.parent
BATCH = 20
VIOLATION = re.compile(r"^(\S+) seed (\d+): ([^:]+): (.*)$", re.MULTILINE)
BROKEN = re.compile(r"broken invariant: (.*) at ")
LIKELY = re.compile(r"^Tests: (.+)$", re.MULTILINE)
FAILED_TEST = re.compile(r"^\[  FAILED  \] (?:\w+/)?\w+\.(\w+)/?(\w*)", re.MULTILINE)
FAILURE = re.compile(r": Failure\n(?:.*\n)*?(.+)\n+Google Test trace")


def run(*command, cwd=None):
    return subprocess.run(command, cwd=cwd, capture_output=True, text=True)


def copy_tree(tree):
    """Copies the sources of the programs. Files that did not change keep their time, so that little is rebuilt."""
    names = run("git", "ls-files", "CMakeLists.txt", "cmake", "include", "src", "tests/CMakeLists.txt", "tests/sim", "tests/suite", "tests/unit/*.h",
                "tools/common/mix.h", "tools/status", "docs/reference/settings.md", cwd=ROOT).stdout.split()
    for name in names:
        source, copy = ROOT / name, tree / name
        if not source.exists() or (copy.exists() and copy.read_bytes() == source.read_bytes()):
            continue
        copy.parent.mkdir(parents=True, exist_ok=True)
        shutil.copyfile(source, copy)


def configure(tree, out):
    patches = "".join(patch.read_text() for folder, *_ in SETS for patch in (ROOT / folder).glob("*.patch"))
    mutated = ";".join(str(tree.resolve() / name) for name in sorted(set(re.findall(r"^\+\+\+ b/(\S+\.cc)", patches, re.MULTILINE))))
    done = run("cmake", "-S", str(tree), "-B", str(out), "-G", "Ninja", "-DCMAKE_BUILD_TYPE=Release", "-DPCCL_BUILD_TOOLS=OFF",
               "-DPCCL_BUILD_PYTHON=OFF", "-DPCCL_BUILD_CUDA=OFF", "-DPCCL_SODIUM=OFF", f"-DPCCL_MUTATED_FILES={mutated}")
    if done.returncode != 0:
        sys.exit(done.stdout + done.stderr)


def build(tree, out, program):
    if not (out / "build.ninja").exists():
        configure(tree, out)
    return run("ninja", "-C", str(out), program)


def first_violation(simulator, _, seeds):
    for first in range(1, seeds + 1, BATCH):
        last = min(first + BATCH - 1, seeds)
        try:
            ran = subprocess.run([simulator, "--seeds", f"{first}..{last}"], capture_output=True, text=True, timeout=600)
        except subprocess.TimeoutExpired:
            return first, "?", "?", "does not end within 600 s"
        if ran.returncode < 0:  # an assertion of the state machines
            broken = BROKEN.search(ran.stderr)
            return first, "?", "assertion", broken.group(1) if broken else ran.stderr.strip()
        found = [(int(seed), profile, checker, text) for profile, seed, checker, text in VIOLATION.findall(ran.stdout)]
        if found:
            return min(found)
    return None


def first_failure(tests, patch, _):
    """All trainers run with seed 1, and with five seeds where threads stop; the message after which a peer is killed varies.

    That takes many minutes, so the likely tests come first, with thinned series. A test notices a trainer that hangs by itself.
    """
    likely = LIKELY.search(patch.read_text())
    path = {"PCCL_SIM_PATH": "large"} if "\nPath: large\n" in patch.read_text() else {}
    passes = [(1, likely.group(1), True), (1, likely.group(1), False)] if likely else []
    for seeds, some, thinned in [*passes, (5, "*ThreadsStop*", False), (1, "*", False)]:
        command = [tests, "--gtest_fail_fast", "--gtest_brief=1", f"--gtest_filter={some}"]
        environment = {**os.environ, **path, "PCCL_SIM_TRAINER_SEEDS": str(seeds), **({"PCCL_TEST_BRIEF": "1"} if thinned else {})}
        try:
            ran = subprocess.run(command, capture_output=True, text=True, timeout=3600, env=environment)
        except subprocess.TimeoutExpired:
            sys.exit(f"{patch.stem}: the tests {some} did not end within an hour")
        if ran.returncode != 0:
            failed, why = FAILED_TEST.search(ran.stdout), FAILURE.search(ran.stdout)
            test, trainer = failed.groups() if failed else ("crash", "?")
            return seeds, trainer, test, why.group(1) if why else ran.stderr.strip().rpartition("\n")[2]
    return None


# Folder of patches, program that must notice each, function that runs the program and returns the first report.
SETS = [("tests/sim/mutations", "pccl-sim", first_violation), ("tests/sim/trainers/mutations", "sim_trainer_tests", first_failure)]


def apply(patch, tree, *options):
    return run("patch", "-p1", "--forward", "--fuzz=0", *options, "-i", str(patch), cwd=tree)


def noticed(patch, program, find, scratch, seeds):
    """Prints the result of a mutant. False: it was not noticed, or its patch does not apply or build."""
    tree, out = scratch / "tree", scratch / "tree" / "build"  # as in a checkout, so that ccache has the unchanged objects
    copy_tree(tree)
    applied = apply(patch, tree)
    built = build(tree, out, program) if applied.returncode == 0 else applied
    if built.returncode != 0:
        print(f"{patch.stem:34} does not {'build' if built is not applied else 'apply'}:\n{built.stdout}{built.stderr}")
        return False
    caught = find(str(out / "bin" / program), patch, seeds)
    seed, profile, checker, text = caught or ("-", "-", "survives", "")
    print(f"{patch.stem:34} {seed:>5}  {profile:20} {checker}: {text[:80]}", flush=True)
    return caught is not None


def main():
    arguments = argparse.ArgumentParser(description=__doc__.split("\n\n")[0])
    arguments.add_argument("--seeds", type=int, default=2000, help="seeds of each profile (default: 2000)")
    arguments.add_argument("--build", default=str(ROOT / "build-mutations"), help="scratch folder (default: build-mutations)")
    arguments.add_argument("--check", action="store_true", help="only check that every patch applies, and that CMake accepts the copy")
    arguments.add_argument("names", nargs="*", help="names of patches without .patch (default: all)")
    options = arguments.parse_args()
    if options.check:
        with tempfile.TemporaryDirectory() as folder:
            copy_tree(tree := pathlib.Path(folder))
            if any(tree.iterdir()):  # an unpacked archive has no list of its files
                configure(tree, tree / "build")
        stale = [patch.stem for folder, *_ in SETS for patch in sorted((ROOT / folder).glob("*.patch")) if apply(patch, ROOT, "--dry-run").returncode]
        sys.exit(f"these patches no longer apply: {', '.join(stale)}. Adapt them to the present source" if stale else 0)
    survivors = 0
    print(f"{'mutant':34} {'seed':>5}  {'profile or trainer':20} checker or test")
    for folder, program, find in SETS:
        for patch in sorted((ROOT / folder).glob("*.patch")):
            if not options.names or patch.stem in options.names:
                survivors += not noticed(patch, program, find, pathlib.Path(options.build), options.seeds)
    sys.exit(1 if survivors else 0)


if __name__ == "__main__":
    main()
