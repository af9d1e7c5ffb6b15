"""run_pairs.py FOLDER NAME...: runs programs with the package in PYTHONPATH, and writes FOLDER/results.json.

The checkpoints are in FOLDER/SOURCE/NAME/RANK, where SOURCE is `own` or a release. The frameworks are imported once. Each master
and each peer is a fork, so each has its own random numbers. Events fix the order of the peers and the step of the admission.
"""

import contextlib
import gc
import json
import multiprocessing
import os
import pathlib
import signal
import sys
import time
import traceback

import torch
from release import LIMIT_S, until
from run_choices import program_of
from run_peer import Peer

import pccl
import pccl.torch

FORK = multiprocessing.get_context("fork")


def forked(limit_s, function, *arguments):
    """Returns a pipe. The function gets its other end, to which its result is then sent."""

    def child():
        signal.alarm(limit_s)
        try:
            theirs.send(function(theirs, *arguments))
        except Exception as error:
            traceback.print_exc()
            theirs.send({"error": f"{type(error).__name__}: {error}"})

    ours, theirs = FORK.Pipe()
    with theirs:
        FORK.Process(target=child).start()
    return ours


def message_from(pipe):
    try:
        return pipe.recv()
    except EOFError:
        return {"error": "NoResult: the process has crashed, or has reached its time limit"}


def be_peer(pipe, program, number, folder, saves):
    """Process 2 replaces the second peer."""
    os.setpgid(0, 0)  # the workers of its loader are ended with it
    folder.mkdir(parents=True, exist_ok=True)
    return Peer(program, min(number, 1), pipe.recv(), folder, saves, pipe, number == 2).train()


def relay(*pipes):
    """Lets one program continue at a time, until all have their results."""
    messages = [message_from(pipe) for pipe in pipes]
    while "paused" in messages:
        for rank, pipe in enumerate(pipes):
            if messages[rank] == "paused":
                pipe.send("continue")
                messages[rank] = message_from(pipe)
    return messages


def after_stop(master, first, second, replacement):
    """A replacement continues the lists of the second peer."""

    def lacks_peers():
        return any(problem["kind"] == "min_peers" for problem in master.status()["problems"])

    if (stopped := message_from(second)) == "drain":
        until(lambda: len(master.status()["members"]) == 2, LIMIT_S, "the status shows both peers")
        master.command("drain", max(member["peer"] for member in master.status()["members"]))
        stopped = message_from(second)
    if "error" in stopped:
        return [stopped]
    until(lambda: first.poll() or lacks_peers(), LIMIT_S, "the first peer ends, or waits for another one", every_s=0.05)
    if not first.poll():
        replacement.send(master.join_string)
        if "error" in (later := message_from(replacement)):
            return [later]
        stopped |= {key: stopped[key] + later[key] for key in ("steps", "batches", "rates")} | {"model": later["model"]}
    return [message_from(first), stopped]


def conduct(program, master, first, second, replacement=None):
    def is_ready():
        return any("admit" in newcomer.get("waits", "") for newcomer in master.status()["newcomers"])

    first.send(master.join_string)
    if program.second == "founder":
        until(lambda: master.status()["members"] or first.poll(), LIMIT_S, "the first peer is a member")
        ended = [message_from(first)] if first.poll() else []
        if ended and "error" in ended[0]:
            return ended
        second.send(master.join_string)
        if ended:  # Lightning does not join without a step to make
            return [*ended, message_from(second)]
    else:
        if (message := message_from(first)) != "paused":
            return [message]
        second.send(master.join_string)
        until(lambda: is_ready() or second.poll(), LIMIT_S, "the newcomer is ready")
        first.send("continue")
    return after_stop(master, first, second, replacement) if replacement else relay(first, second)


def be_master(_, program, folder, saves):
    """Returns {"error": text} of the first peer that has failed, or else {aspect: [of the first peer, of the second]}."""
    numbers = range(2 if program.stop == "no" else 3)
    pipes = [forked(2 * LIMIT_S, be_peer, program, number, folder / str(number), saves) for number in numbers]
    children = FORK.active_children()
    try:
        with pccl.MasterNode("127.0.0.1:0", heartbeat_timeout=LIMIT_S) as master:
            master.run()
            peers = conduct(program, master, *pipes)
    finally:
        for child in children:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(child.pid, signal.SIGKILL)
            child.kill()
            child.join()
    return next((peer for peer in peers if "error" in peer), None) or {key: [peer[key] for peer in peers] for key in peers[0]}


def run_program(name, home):
    program = program_of(name)
    folder = home / program.resume / name.replace(f"resume={program.resume}", "resume=own")
    if program.resume == "own":
        founders = program_of(f"{name} second=founder")
        if "error" in (result := message_from(forked(3 * LIMIT_S, be_master, founders, folder, True))):
            return result
    return message_from(forked(3 * LIMIT_S, be_master, program, folder, False))


def main():
    home, results = pathlib.Path(sys.argv[1]), {}
    os.environ["GLOO_SOCKET_IFNAME"] = "lo"
    torch.set_num_threads(1)
    _ = pccl.torch.LightningCallback, pccl.torch.TransformersCallback, torch.optim.SGD([torch.zeros(1)])  # these import more
    gc.freeze()
    for name in sys.argv[2:]:
        print(f"== {name}", flush=True)
        began = time.monotonic()
        results[name] = run_program(name, home)
        print(f"== {time.monotonic() - began:.1f} s", flush=True)
    (home / "results.json").write_text(json.dumps(results))


if __name__ == "__main__":
    main()
