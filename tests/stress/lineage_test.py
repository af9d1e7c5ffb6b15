#!/usr/bin/env python3
"""Real trainers on this host meet the faults of docs/reference/resuming.md in a random order.

After each action, a peer or a file must hold the best state so far, and no trainer may have ended or taken another model.

  lineage_test.py --build build --seed 3 --actions 40 --parameters 1000
"""

import argparse
import pathlib
import random
import signal
import sys
import tempfile
import time

HERE = pathlib.Path(__file__).resolve().parent
sys.path[:0] = [str(HERE / "chaos"), str(HERE.parents[1] / "tools/dev")]
from model import Model, outer_steps_in  # noqa: E402
from processes import Child, Master, free_port, until  # noqa: E402

HEARTBEAT_S = 1.5
MOST_TRAINERS = 4


class Run:
    def __init__(self, args, folder):
        self.args, self.folder, self.random = args, pathlib.Path(folder), random.Random(args.seed)
        self.model, self.address = Model(folder), f"127.0.0.1:{free_port()}"
        self.trainers, self.read, self.started = [], {}, 0
        self.master = self.new_master()

    def new_master(self):
        options = ["--listen", self.address, "--journal", self.folder / "journal"]
        times = ["--heartbeat-timeout", f"{HEARTBEAT_S}s", "--recovery-window", f"{HEARTBEAT_S}s"]
        return Master(self.args.build, *options, *times, log=self.folder / "master.log")

    def hear(self, trainer):
        lines = trainer.text().split("\n")[:-1]
        for line in lines[self.read.get(trainer, 0) :]:
            kind, _, words = line.partition(" ")
            assert kind not in ("wrong", "fatal"), f"{trainer.name}: {line}"
            if kind == "state":
                self.model.hear(trainer, trainer.name, words)
        self.read[trainer] = len(lines)

    def look(self, when=""):
        for trainer in self.trainers:
            self.hear(trainer)
            assert trainer.process.poll() is None, f"{trainer.name} has ended; {trainer.tail()}"
        if when:
            self.model.check(self.trainers, when)
        assert not self.model.faults, self.model.faults

    def settle(self):
        """Waits until all trainers have passed the best state."""
        best = self.model.best
        passed = lambda: self.look() or all(self.model.held.get(trainer, 0) > best for trainer in self.trainers)  # noqa: E731
        until(passed, 40, f"all trainers pass outer step {best}", 0.02)

    def start(self, loads=None):
        self.started += 1
        command = [self.args.build / "bin/pccl-churn", "--trainer", self.master.join, "--seed", self.started, "--rest-ms", 60]
        trainer = Child([*command, "--parameters", self.args.parameters, *self.model.arguments(self.started % 5, loads)])
        trainer.name = f"trainer {self.started}"
        self.trainers.append(trainer)
        return trainer

    def end(self, trainer, saves):
        if saves:
            assert trainer.stop(30) in (0, -signal.SIGTERM), trainer.tail()
        trainer.kill()
        self.hear(trainer)
        self.trainers.remove(trainer)

    # Actions.

    def add_trainer(self):
        if len(self.trainers) == MOST_TRAINERS:
            self.end_trainer()
        return self.start(self.random.choice([None, None, *self.model.files()]))

    def end_trainer(self):
        """A kill can cost the outer step that no other trainer has reported yet, so the others must pass it."""
        holders = self.model.holders(self.trainers, 1)
        if others := [trainer for trainer in self.trainers if trainer not in holders]:
            self.end(self.random.choice(others), self.random.random() < 0.5)
            until(lambda: self.look() or self.model.held[holders[0]] >= self.model.best, 40, "the others have its step", 0.02)

    def save_within_a_join(self):
        trainer = self.add_trainer()
        time.sleep(self.random.uniform(0.02, 0.3))
        self.end(trainer, saves=True)
        self.settle()

    def outage(self):
        while len(self.trainers) > MOST_TRAINERS - 2:
            self.end_trainer()
        lost = self.random.sample(self.trainers, len(self.trainers))
        for trainer in lost:
            trainer.signal(signal.SIGSTOP)
        time.sleep(self.random.choice([0, HEARTBEAT_S + 0.3]))
        for _ in range(self.random.randint(1, 2)):
            self.add_trainer()
        if self.random.random() < 0.4:
            self.restart_master()
        time.sleep(HEARTBEAT_S + self.random.uniform(0.3, 1))
        self.look("in an outage")
        for trainer in lost:
            trainer.signal(signal.SIGCONT)
            time.sleep(self.random.uniform(0, 0.2))
        self.settle()

    def restart_master(self):
        self.master.kill()
        self.master = self.new_master()

    def restart_run(self):
        """All trainers save and end. The furthest file begins the run again, without a wait."""
        self.settle()
        for trainer in list(self.trainers):
            self.end(trainer, saves=True)
        self.look("without trainers")
        assert outer_steps_in(self.model.files()[-1]) >= self.model.best
        self.start(self.model.files()[-1])
        self.settle()

    def play(self):
        self.start()
        self.settle()
        weights = {
            self.add_trainer: 3,
            self.end_trainer: 1,
            self.save_within_a_join: 2,
            self.outage: 3,
            self.restart_master: 1,
            self.restart_run: 1,
        }
        for number, action in enumerate(self.random.choices(*zip(*weights.items(), strict=True), k=self.args.actions)):
            action()
            self.look(f"after action {number}, {action.__name__}")
            print(f"{number:3} {action.__name__:20} {len(self.trainers)} trainers, outer step {self.model.best}", flush=True)
        self.settle()


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--build", type=pathlib.Path, required=True)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--actions", type=int, default=14)
    parser.add_argument("--parameters", type=int, default=1_100_000, help="from 524288 on, newcomers catch up")
    args = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="pccl-lineage-") as folder:
        run = Run(args, folder)
        try:
            run.play()
        except BaseException:
            print(f"seed {args.seed}", *(child.tail() for child in (run.master, *run.trainers)), sep="\n")
            raise
        finally:
            for child in (*run.trainers, run.master):
                child.kill()


if __name__ == "__main__":
    main()
