"""Chaos of AutoDiLoCo participants with `checkpoint_dir`, in which whole fleets are preempted or paused.

Hosts 1 and 2 share a directory, and the others have their own. Machines with empty or stale disks return first.
marks.py judges these rules by the values of the models:

- A process never has less than the furthest whole checkpoint that its directory had at its start, or that it has written since.
- No `model.safetensors` goes back.
- After a storm, all train one model, which descends from the oldest disk that could have returned.
"""

from __future__ import annotations

import base64
import pathlib
import re
import shutil
import subprocess
import time
from collections.abc import Callable

import numpy as np
from chaos import CALM_LIMIT, HEARTBEAT, Chaos, Trainer
from marks import MARKS, Judge, State, exported_model, furthest_checkpoint
from participant import FIRST_STEP, Forked
from processes import Child

UPLINKS_MBIT, STEPS_S = (20, 4, 8), (0.05, 0.07, 0.1)
STEPS_IN_CALM = 10


class Life(Trainer):
    mark = 0
    joined_at: float | None = None
    floor: State | None = None
    state: State | None = None


class Directories(Chaos):
    def __init__(self, args, lab, folder) -> None:
        super().__init__(args, lab, folder)
        self.judge = Judge()
        self.wrong = self.judge.faults
        self.returns: dict[int, float] = {}
        self.exports: dict[pathlib.Path, State] = {}
        self.backup: State | None = None
        """The checkpoint with which stale machines return."""
        self.order: Child | None = None
        self.outcomes: dict[str, int] = {}
        self.lives, self.next_look, self.unsaved = 0, 0.0, [0]
        for host in range(1, self.hosts):
            lab.limit_access(host, UPLINKS_MBIT[host % len(UPLINKS_MBIT)] * 1_000_000)

    def disk(self, host: int) -> pathlib.Path:
        return self.folder / ("shared" if host <= 2 else f"disk{host}")

    def saved_step(self, host: int) -> int:
        return checkpoint.step if (checkpoint := furthest_checkpoint(self.disk(host))) else 0

    def spawn(self, host: int) -> None:
        if self.now() < self.returns.get(host, 0):
            return
        self.returns.pop(host, None)
        self.lives += 1
        mark, floor = self.lives % MARKS, furthest_checkpoint(self.disk(host))
        training = self.master_address, self.disk(host), mark, STEPS_S[host % len(STEPS_S)], 0 if self.backup else FIRST_STEP
        life = self.trainers[host] = Life(host, Forked(self.lab, host, self.folder, *training), self.now())
        life.mark, life.floor = mark, floor
        self.record(f"host {host} starts with mark {mark} and step {floor and floor.step}")

    def record(self, text: str) -> None:
        with open(self.folder / "chaos.log", "a") as log:
            print(f"{time.strftime('%T')} {self.now():.1f} s: {text}", file=log)

    def note(self, host: int, kind: str, until: float | None = None) -> None:
        super().note(host, kind, until)
        self.record(f"host {host}: {kind}" + (f" until {until:.1f} s" if until else ""))

    # --------------------------------------------------------------------------------------------------------------------- checks

    def hear(self, trainer: Life, line: str) -> None:
        kind, *words = line.split()
        if kind not in ("joined", "state"):
            trainer.doomed |= kind == "left"
            return super().hear(trainer, line)
        state = State(int(words[0]), np.frombuffer(base64.b64decode(words[2]), np.float32), float(words[1]), trainer.mark)
        trainer.state, trainer.words = state, f"{kind} at step {state.step}"
        self.record(f"host {trainer.host}: {trainer.words}")
        if (floor := trainer.floor) and floor.at < state.at:
            if not self.judge.require(f"{self.now():.1f} s: host {trainer.host}", state, floor):
                trainer.floor = State(min(floor.step, state.step), np.minimum(floor.marks, state.marks))
        if kind == "joined":
            self.joins += 1
            trainer.joined_at = state.at
        else:
            self.judge.note_trained(state, trainer.joined_at)
            self.highest = max(self.highest, state.step)
            trainer.works, trainer.last_step = True, self.now()
            self.steps.append((self.now(), trainer.host))

    def look_at_disk(self, host: int) -> None:
        disk = self.disk(host)
        last, model = self.exports.pop(disk, None), exported_model(disk)
        what = f"{self.now():.1f} s: {disk.name}/model.safetensors"
        if model is None:
            self.wrong += [f"{what} has vanished"] if last else []
            return
        self.exports[disk] = model
        if last and last.step == model.step and np.array_equal(last.marks, model.marks):
            return
        self.record(f"{disk.name} exports step {model.step}")
        if last:
            self.judge.require(what, model, last)
        if host > 2 and host in self.trainers:
            self.trainers[host].floor = furthest_checkpoint(disk)

    def look_at_order(self) -> None:
        if not self.order or self.order.process.poll() is None:
            return
        process = self.order.process
        text, status, action = self.order.text(), process.returncode, process.args[-1]
        self.order = None
        self.record(text)
        key = f"{action}, status {status}"
        self.outcomes[key] = self.outcomes.get(key, 0) + 1
        written = max((int(one.parent.name.split("-")[1]) for one in self.folder.glob("*/step-*/0-of-1.json")), default=0)
        is_false = any(int(step) > written for step in re.findall(r"has saved step (\d+)", text))
        if is_false or "could not save" in text or status not in range(4):
            self.wrong.append(f"{self.now():.1f} s: the disks have step {written}, and pccl-ctl says: {text}")

    def look(self) -> None:
        super().look()
        if self.now() >= self.next_look:
            self.next_look = self.now() + 0.2
            for host in range(2, self.hosts):
                self.look_at_disk(host)
            self.look_at_order()
            self.judge.settle(time.monotonic() - 3)

    def look_until(self, condition: Callable[[], object], what: str) -> bool:
        end = self.now() + CALM_LIMIT
        while not condition():
            if self.now() > end:
                self.hangs.append(f"{self.now():.1f} s: {what}: { {host: one.words for host, one in self.trainers.items()} }")
                return False
            self.look()
            time.sleep(0.02)
        return True

    def has_one_model(self) -> bool:
        lives = self.trainers.values()
        marks = [life.mark for life in lives]
        are_there = len(lives) == self.hosts - 1 and not any(life.doomed for life in lives)
        return are_there and all(life.state and life.state.marks[marks].min() > STEPS_IN_CALM for life in lives)

    def calm(self) -> bool:
        self.heal()
        if not (self.look_until(lambda: not self.order, "pccl-ctl does not end") and super().calm()):
            return False
        if not self.look_until(lambda: self.has_one_model() and self.saved_step(1), "the trainers have no common model"):
            return False
        for host, life in self.trainers.items() if self.backup else ():
            if lacking := life.state.lacks(self.backup):
                self.wrong.append(f"{self.now():.1f} s: host {host} lacks marks that all had before the storm: {lacking}")
        order = self.command("save")
        if not self.look_until(lambda: not self.order, "pccl-ctl does not end"):
            return False
        if order.process.returncode == 0:
            self.make_backup()
        return True

    def make_backup(self) -> None:
        """Takes the earliest of the checkpoints that all have just saved."""
        shutil.rmtree(self.folder / "backup", ignore_errors=True)
        source = max(self.disk(min(range(2, self.hosts), key=self.saved_step)).glob("step-*/0-of-1.json")).parent
        shutil.copytree(source, self.folder / "backup" / source.name, ignore=shutil.ignore_patterns("*.partial"))
        self.backup = furthest_checkpoint(self.folder / "backup")

    # --------------------------------------------------------------------------------------------------------------------- faults

    def command(self, action: str) -> Child:
        programs, token = self.args.build / "bin", self.folder / "admin"
        if not token.exists():
            new = ["token", "new", "--role", "admin", "--journal", self.folder / "journal"]
            secret = subprocess.check_output([programs / "pccl-master", *new], text=True).strip().rsplit("/", 1)[1]
            token.touch(0o600)
            token.write_text(f"pccl://{self.master_address}/{secret}\n")
        self.note(0, action)
        words = [programs / "pccl-ctl", "--token-file", token, "--yes", action]
        self.order = Child(words, lab=self.lab)
        return self.order

    def save(self) -> None:
        if not self.order:
            self.command("save")

    def give_notice(self, life: Life) -> None:
        life.doomed, life.works = True, False
        life.process.terminate()
        self.later(Forked.notice_s + 2, life.process.kill)

    def leave(self) -> None:
        if life := self.victim():
            self.give_notice(life)
            self.note(life.host, "leave")

    def end_fleet(self) -> None:
        """Peers that are stopped sleep through it."""
        if self.returns or self.order or not any(life.works for life in self.trainers.values()):
            return
        how = self.random.choice(["killed", "killed", "notified", "paused"])
        self.note(0, f"fleet {how}")
        self.returns = dict.fromkeys(range(1, self.hosts), float("inf"))
        if how == "paused":
            self.command("pause")
            self.look_until(lambda: not self.order, "the pause does not end")
        awake = [life for life in self.trainers.values() if not life.stopped]
        for life in awake:
            life.doomed, life.works = True, False
            self.give_notice(life) if how == "notified" else life.process.kill()
        if self.random.random() < 0.5:
            self.master_kill()
        self.look_until(lambda: not set(awake) & set(self.trainers.values()), "the fleet does not end")
        self.plan_return(max((life.state.step for life in awake if life.state), default=0))

    def plan_return(self, reached: int) -> None:
        furthest = max(range(1, self.hosts), key=self.saved_step)
        self.unsaved.append(reached - self.saved_step(furthest))
        self.returns = {}
        for host in sorted(set(range(1, self.hosts)) - set(self.trainers)):
            disk = self.random.choice(["empty", "stale", "kept"]) if host > 2 and host != furthest else "kept"
            self.returns[host] = self.now() + (self.random.uniform(1, 2 * HEARTBEAT) if disk == "kept" else self.random.random())
            if disk != "kept":
                self.note(host, f"{disk} disk")
                shutil.rmtree(self.disk(host), ignore_errors=True)
                self.exports.pop(self.disk(host), None)
            if disk == "stale":
                shutil.copytree(self.folder / "backup", self.disk(host))

    def faults(self) -> dict[Callable[[], None], int]:
        rare = dict.fromkeys([self.kill, self.leave, self.master_kill, self.cut_master, self.cut_path, self.slow], 1)
        return rare | {self.stop: 3, self.save: 2, self.end_fleet: 2}

    def run(self) -> None:
        super().run()
        self.judge.settle(float("inf"))

    def report(self) -> list[tuple[str, object]]:
        more = {"models proved": self.judge.proofs, "rightly overtaken": self.judge.overtaken}
        return [*super().report(), *sorted(self.outcomes.items()), *more.items(), ("most unsaved steps", max(self.unsaved))]
