"""Runs a program of catalog.py alone, and on two machines that are processes on this host: compare.py NAME cuda|cpu.

The machines must end with equal bits, and with about the loss of the script alone. Their folders are in the current one.
"""

import json
import os
import pathlib
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor, as_completed
from typing import Any

from catalog import BY_NAME, Program

import pccl

SCRIPTS = pathlib.Path(__file__).resolve().parents[1] / "programs"
ALONE = "alone"
MACHINES = ("first", "second")
LEAST_PROGRESS = 0.75
"""The part of the script's fall in loss that the machines must reach. A ratio of losses proves nothing after a small fall."""


def start(program: Program, device: str, role: str, master: str) -> subprocess.Popen[str]:
    folder = pathlib.Path(role).resolve()
    folder.mkdir()
    script, *options = program.command.split()
    launcher = () if role == ALONE else program.launcher
    variables = {"GPU_CHECK_ROLE": role, "PCCL_MASTER": master, "STATE_DIRECTORY": str(folder / "state")}
    return subprocess.Popen(
        [*launcher, sys.executable, SCRIPTS / script, "--device", device, *options],
        cwd=folder,
        env=os.environ | program.environment | variables,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        errors="replace",
    )


def relay(role: str, process: subprocess.Popen[str]) -> int:
    """Prints the output of a process behind its role, and returns its exit status."""
    for line in process.stdout:
        sys.stdout.write(f"{role:6} | {line}")
    return process.wait()


def run(program: Program, device: str) -> None:
    """Returns when all three have succeeded. After a failure it ends the others, which could wait for their partner for ever."""
    with pccl.MasterNode("127.0.0.1:0") as master, ThreadPoolExecutor() as pool:
        master.run()
        processes = {role: start(program, device, role, master.join_string) for role in (ALONE, *MACHINES)}
        roles = {pool.submit(relay, role, process): role for role, process in processes.items()}
        for ended in as_completed(roles):
            if status := ended.result():
                for process in processes.values():
                    process.terminate()
                print(f"{roles[ended]} has ended with status {status}", flush=True)
                # A child of the others can keep a pipe open, so this process does not wait for its threads.
                os._exit(1)


def faults(program: Program, results: dict[str, Any]) -> list[str]:
    first, second = (results[role] for role in MACHINES)
    found = []
    if first["digest"] != second["digest"]:
        found.append("the machines have ended with different parameters")
    task = program.task
    loss_alone = results[ALONE]["loss"]
    if not first["loss"] <= task.loss_ratio * loss_alone:
        found.append(f"the loss of the machines is over {task.loss_ratio} times that of the script alone")
    elif task.untrained_loss - first["loss"] < LEAST_PROGRESS * (task.untrained_loss - loss_alone):
        found.append(f"the loss of the machines has fallen less than {LEAST_PROGRESS} times as far as that of the script alone")
    if program.kills_a_machine and not second["was_killed"]:
        found.append("the second machine has not reached the step of its kill")
    return found


def main() -> int:
    name, device = sys.argv[1:]
    program = BY_NAME[name]
    # At the limit, the runner sends SIGABRT to the whole group. This process stays to relay the stacks of the others.
    signal.signal(signal.SIGABRT, lambda *_: None)
    run(program, device)
    results = {role: json.loads(pathlib.Path(role, "result.json").read_text()) for role in (ALONE, *MACHINES)}
    for role, result in results.items():
        print(f"{role}: {result}")
    found = faults(program, results)
    print("\n".join(found))
    return 1 if found else 0


if __name__ == "__main__":
    sys.exit(main())
