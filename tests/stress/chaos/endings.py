"""Chaos around the ends of short runs with `checkpoint_dir`: kills, sleeping machines, a lost master, and a store that fails.

    PYTHONPATH=build/python build/venv/bin/python tests/stress/chaos/endings.py --seconds 1800

A machine starts again until it ends with status 0. The directory must then have a final model, unless the machine has left.
When all have ended, it must have the model of each one that has finished, and each run must have only one final model.
The machines begin a second run if they restart before the store has taken any checkpoint of the first.
"""

from __future__ import annotations

import argparse
import collections
import contextlib
import errno
import multiprocessing
import os
import pathlib
import random
import shutil
import signal
import socket
import sys
import tempfile
import time

import safetensors
import torch

import pccl
from pccl.torch import Participant
from pccl.torch._checkpoint import _save_schedule, _store

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[3] / "tools/dev"))
from processes import Master  # noqa: E402

MACHINES, STORM_S, LIMIT_S = 3, 12, 150
torch.set_num_threads(1)
torch.optim.SGD([torch.zeros(1)], lr=1.0).step()  # the first optimizer imports more modules


def train(folder: pathlib.Path, master: str, machine: int) -> None:
    def fill(store, path, content, write=_store._Disk._fill):
        time.sleep(0.15)
        if (folder / "broken").exists():
            raise OSError(errno.EIO, os.strerror(errno.EIO))
        write(store, path, content)

    os.dup2(os.open(folder / f"log{machine}", os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600), 2)
    _store._Disk._fill, _save_schedule.PACE = fill, _save_schedule.Pace(0.7, 0.7, patience_s=3.0)
    torch.seed()
    model = torch.nn.Linear(64, 1)
    optimizer = torch.optim.SGD(model.parameters(), 0.01)
    peer = Participant(model, optimizer=optimizer, loader=range(80), epochs=2, master=master, checkpoint_dir=folder / "run")
    with contextlib.suppress(pccl.torch.Unfinished), peer:
        for _ in peer.epochs():
            for _ in peer.batches():
                time.sleep(0.06)
                optimizer.zero_grad()
                (model(torch.randn(4, 64)) - 1).square().mean().backward()
                optimizer.step()
                peer.step()
            time.sleep(0.2)
    (folder / f"result{machine}").write_text("left" if peer.status.left else str(model.weight.tolist()))


class Run:
    def __init__(self, seed: int, counts: collections.Counter) -> None:
        self.dice, self.counts, self.folder = (
            random.Random(seed),
            counts,
            pathlib.Path(tempfile.mkdtemp(prefix=f"endings-{seed}-")),
        )
        with socket.create_server(("127.0.0.1", 0)) as free:
            self.address = f"127.0.0.1:{free.getsockname()[1]}"
        self.peers, self.later = {}, []
        self.start_master()

    def start_master(self) -> None:
        options = ["--listen", self.address, "--no-http", "--heartbeat-timeout", "2s", "--journal", self.folder / "journal"]
        self.master = Master(pathlib.Path(pccl.__file__).parents[2], *options, wait=False, log=self.folder / "master")

    def start(self, machine: int) -> None:
        self.peers[machine] = multiprocessing.get_context("fork").Process(target=train, args=(self.folder, self.address, machine))
        self.peers[machine].start()

    def final_models(self, pattern: str = "model.safetensors") -> dict[str, str]:
        """Returns the run id of each final model in the matching files of the directory, by the model's weights."""
        runs = {}
        for path in (self.folder / "run").glob(pattern):
            with safetensors.safe_open(path, "pt") as file:
                if file.metadata()["pccl.stage"] == "finished":
                    runs[str(file.get_tensor("weight").tolist())] = file.metadata()["pccl.lineage"]
        return runs

    def strike(self) -> None:
        kind = self.dice.choices(["kill", "kill of all", "sleep", "failing store", "kill of the master"], [3, 1, 3, 3, 1])[0]
        victim, until = self.dice.choice(list(self.peers.values())), time.monotonic() + self.dice.uniform(0.5, 7)
        self.counts[kind] += 1
        if kind == "sleep" and victim.is_alive():
            os.kill(victim.pid, signal.SIGSTOP)
            self.later.append((until, lambda: victim.is_alive() and os.kill(victim.pid, signal.SIGCONT)))
        elif kind == "failing store":
            (self.folder / "broken").touch()
            self.later.append((until, lambda: (self.folder / "broken").unlink(missing_ok=True)))
        elif kind == "kill of the master":
            self.master.kill()
            self.start_master()
        for peer in {"kill": [victim], "kill of all": self.peers.values()}.get(kind, ()):
            peer.kill()

    def result(self, machine: int) -> str:
        return (self.folder / f"result{machine}").read_text()

    def fault(self) -> str | None:
        began = time.monotonic()
        for machine in range(MACHINES):
            self.start(machine)
        while self.peers:
            if (now := time.monotonic()) > began + LIMIT_S:
                return "the run does not end"
            if now < began + STORM_S and self.dice.random() < 0.04:
                self.strike()
            for entry in [one for one in self.later if one[0] < now]:
                self.later.remove(entry)
                entry[1]()
            for machine in [number for number, peer in self.peers.items() if not peer.is_alive()]:
                self.counts[f"status {(status := self.peers.pop(machine).exitcode)}"] += 1
                if status:
                    self.start(machine)
                elif self.result(machine) != "left" and not self.final_models():
                    return f"machine {machine} has succeeded without a final model"
            time.sleep(0.05)
        results = set(map(self.result, range(MACHINES))) - {"left"}
        runs = self.final_models("model*.safetensors")
        if results - runs.keys() or not results & self.final_models().keys():
            return "the directory lacks the final model"
        return "a run has two final models" if len({runs[result] for result in results}) < len(results) else None

    def close(self) -> None:
        for one in (*self.peers.values(), self.master):
            one.kill()


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=float, default=60)
    parser.add_argument("--seed", type=int, default=0)
    options, counts, began = parser.parse_args(), collections.Counter(), time.monotonic()
    while time.monotonic() < began + options.seconds:
        run = Run(options.seed + counts["runs"], counts)
        try:
            fault = run.fault()
        finally:
            run.close()
        counts.update(runs=1, faults=bool(fault))
        print(f"{run.folder}: {fault}", flush=True) if fault else shutil.rmtree(run.folder)
    print(dict(sorted(counts.items())))
    return int(counts["faults"] > 0)


if __name__ == "__main__":
    raise SystemExit(main())
