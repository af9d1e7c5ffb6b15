"""Chaos in which all members are lost at once, while fresh trainers and trainers with checkpoints start.

The state has 8.8 MB. The two trainers with the furthest states are never ended, so training must never go back (model.py).
"""

import signal
import time

from chaos import HEARTBEAT, Chaos
from model import Model


class Outages(Chaos):
    def __init__(self, args, lab, folder):
        super().__init__(args, lab, folder)
        self.model = Model(folder)
        self.wrong = self.model.faults

    def trainer_options(self, host):
        return self.model.arguments(host, self.random.choice([None, None, *self.model.files()]))

    def hear(self, trainer, line):
        kind, _, words = line.partition(" ")
        if kind != "state":
            return super().hear(trainer, line)
        self.model.hear(trainer, f"{self.now():.1f} s: host {trainer.host}", words)
        self.highest = self.model.best
        trainer.works, trainer.last_step = True, self.now()
        self.steps.append((self.now(), trainer.host))

    def living(self):
        return [trainer for trainer in self.trainers.values() if not trainer.doomed]

    def end_trainer(self, end):
        self.spared = [trainer.host for trainer in self.model.holders(self.living(), 2)]
        end()
        self.spared = ()

    def kill(self):
        self.end_trainer(super().kill)

    def leave(self):
        self.end_trainer(super().leave)

    def lose_all(self, kind, lose):
        """One or two trainers are replaced, and all others are lost for longer than the master waits for a heartbeat."""
        seconds = HEARTBEAT * self.random.uniform(1.2, 4)
        holders = self.model.holders(self.living(), 2)
        others = [trainer for trainer in self.living() if trainer not in holders]
        for trainer in self.random.sample(others, min(len(others), self.random.randint(1, 2))):
            trainer.doomed = True
            trainer.process.kill()
        for trainer in self.living():
            trainer.works = False
            self.note(trainer.host, kind, self.now() + seconds)
            lose(trainer, seconds + self.random.uniform(0, 1))

    def outage(self):
        self.lose_all("outage", lambda trainer, seconds: self.cut([(trainer.host, 0), (0, trainer.host)], seconds))

    def stop_all(self):
        def stop(trainer, seconds):
            trainer.stopped = True
            trainer.process.send_signal(signal.SIGSTOP)
            self.later(seconds, lambda: self.resume(trainer))

        self.lose_all("all stopped", stop)

    def faults(self):
        return {**super().faults(), self.outage: 1, self.stop_all: 1}

    def calm(self):
        """Afterwards every trainer has the furthest state that any had before."""
        best = self.model.best
        if not super().calm():
            return False
        self.model.check(self.living(), f"{self.now():.1f} s")
        held = self.model.held
        self.look_until(lambda: all(held.get(trainer, 0) > best for trainer in self.living()), f"passed outer step {best}")
        return not self.hangs

    def look_until(self, condition, what):
        end = self.now() + 20 * HEARTBEAT
        while not condition():
            if self.now() > end:
                return self.hangs.append(f"{self.now():.1f} s: not all trainers have {what}")
            self.look()
            time.sleep(0.01)

    def report(self):
        waits = (self.folder / "master.log").read_text(errors="replace").count("is not founded yet")
        return [*super().report(), ("outer steps", self.model.best), ("waits for members", waits)]
