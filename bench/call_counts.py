"""The regime that counts the work of one small call of four ranks over TCP, as the difference of two series of calls."""

from __future__ import annotations

import contextlib
import os
import pathlib
import re
import shutil
import sys
import tempfile
from collections.abc import Callable
from typing import Any

import contestants
import measuring

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1] / "tools/dev"))
from processes import Child, Master  # noqa: E402

FEW, MANY = 100, 1100
CASES = {"all-reduce": 4 << 10, "broadcast": 16 << 10, "gather": 16 << 10, "all-gather": 16 << 10, "all-to-all": 16 << 10}
EVENTS = {
    "writes": ("syscalls:sys_enter_sendmsg", "syscalls:sys_enter_writev"),
    "system calls": ("raw_syscalls:sys_enter",),
    "wake-ups": ("sched:sched_wakeup",),
}
programs: Any = contestants
cells: Any = measuring
#: Runs that many calls. The first list of words precedes the command of all ranks, and the second that of one rank.
Run = Callable[[int, list[str], list[str]], None]


def ours(build: pathlib.Path, name: str) -> Run:
    def run(calls: int, around_all: list[str], around_one: list[str]) -> None:
        perf = [str(build / "bin/pccl-perf"), *f"--collective {name} -b {CASES[name]} -e {CASES[name]} -w 5 -n {calls}".split()]
        if not around_one:
            programs.call([*around_all, *perf, "-t", 4])
            return
        with Master(build) as master, contextlib.ExitStack() as others:
            perf += ["--master", master.address, "--peers", "4", "--index"]
            for rank in (1, 2, 3):
                others.callback(Child([*perf, rank]).kill)
            programs.call([*around_one, *perf, 0])

    return run


def theirs(build: pathlib.Path, name: str) -> Run:
    def run(calls: int, around_all: list[str], around_one: list[str]) -> None:
        mpi = programs.OpenMpiAgreeing(build)
        three = mpi.command(3, [CASES[name]], calls, ("--collective", name))
        programs.call([*around_all, *three, ":", "-n", 1, *around_one, *three[three.index(mpi.program) :]], env=mpi.environment())

    return run


def count(run: Run, calls: int) -> list[float]:
    with tempfile.TemporaryDirectory() as folder:
        out = pathlib.Path(folder, "out")
        run(calls, ["perf", "stat", "-x,", "-o", str(out), "-e", ",".join(sum(EVENTS.values(), ()))], [])
        events = {name: int(value) for value, name in re.findall(r"^(\d+),,([^,]+)", out.read_text(), re.M)}
        run(calls, [], ["valgrind", "--tool=callgrind", "--compress-strings=no", f"--callgrind-out-file={out}"])
        profile = out.read_text()
    instructions = int(re.findall(r"^summary: (\d+)", profile, re.M)[0])
    allocations = sum(map(int, re.findall(r"^cfn=(?:malloc|calloc|aligned_alloc)\ncalls=(\d+)", profile, re.M)))
    return [*(sum(events[name] for name in names) for names in EVENTS.values()), instructions, allocations]


def measure(context: Any) -> tuple[list[str], list[Any]]:
    programs.install({"perf": "linux-perf", "valgrind": "valgrind"})
    if os.geteuid() != 0 or not shutil.which("mpirun"):
        raise contestants.Failed("the counts need root and Open MPI")
    rows = []
    for name in context.chosen(("all-reduce", "all-gather"), CASES):
        runs = {who: ours(build, name) for who, build in {"PCCL": context.build, **context.older}.items()}
        for who, run in {**runs, "Open MPI and a barrier": theirs(context.build, name)}.items():
            counts = [max(0, many - few) / (MANY - FEW) for few, many in zip(count(run, FEW), count(run, MANY), strict=True)]
            shown = [f"{value:.1f}" if value < 10 else f"{value:.0f}" for value in counts]
            rows.append(cells.row([f"{name}, {cells.size_name(CASES[name])}", who, *shown], [], collective=f"{name} {who}"))
    return ["call", "library", *EVENTS, "instructions of one rank", "its allocations"], rows
