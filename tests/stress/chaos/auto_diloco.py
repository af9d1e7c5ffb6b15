"""Chaos with AutoDiLoCo trainers of three speeds (churn/auto_trainer.h).

All steps raise the model. So all trainers must have the same bits after an outer step, no outer step may lower a fragment or
change two of them, and after each storm every fragment must rise again at every trainer.
"""

import itertools
import time

from chaos import CALM_LIMIT, Chaos


class AutoDiLoCo(Chaos):
    def __init__(self, args, lab, folder):
        super().__init__(args, lab, folder)
        self.states = {}  # by outer step: the hash, and the heights of the fragments
        self.heights = {}  # by trainer
        self.inner_steps = self.left = 0
        self.alone_at = set()  # the outer steps at which a trainer was the only member

    def trainer_options(self, host):
        return ["--auto-diloco"]

    def hear(self, trainer, line):
        kind, _, words = line.partition(" ")
        if kind == "stepped":
            self.inner_steps += 1
        elif kind == "state":
            self.hear_state(trainer, *words.split())
        elif kind == "alone":
            self.alone_at.add(int(words))
        elif kind == "left":
            trainer.doomed, trainer.works = True, False
            self.left += 1
        else:
            super().hear(trainer, line)

    def hear_state(self, trainer, step, digest, *heights):
        self.heights[trainer] = [float(height) for height in heights]
        state = digest, self.heights[trainer]
        if (first := self.states.setdefault(int(step), state)) != state:
            self.wrong.append(f"{self.now():.1f} s: host {trainer.host} has {state} after outer step {step}, and another {first}")
        self.highest = max(self.highest, int(step))
        trainer.works, trainer.last_step = True, self.now()
        self.steps.append((self.now(), trainer.host))

    def check_history(self):
        for (step, (_, before)), (later, (_, after)) in itertools.pairwise(sorted(self.states.items())):
            rises = [new - old for old, new in zip(before, after, strict=True) if new != old]
            # A member that was alone can put its deferred steps into all fragments with one outer step.
            was_alone = not self.alone_at.isdisjoint(range(step, later + 1))
            if (len(rises) > later - step and not (was_alone and len(rises) == len(before))) or min(rises, default=0) < 0:
                self.wrong.append(f"the heights are {before} after outer step {step}, and {after} after outer step {later}")

    def calm(self):
        def has_risen(trainer):
            return all(new > old for old, new in zip(before, self.heights.get(trainer, before), strict=True))

        if not super().calm():
            return False
        before, end = self.states[self.highest][1], self.now() + CALM_LIMIT
        while not all(map(has_risen, self.trainers.values())):
            if self.now() > end:
                self.hangs.append(f"{self.now():.1f} s: not all trainers have passed the heights {before}")
                return False
            self.look()
            time.sleep(0.01)
        return True

    def run(self):
        super().run()
        self.check_history()

    def report(self):
        heights = self.states[self.highest][1] if self.states else []
        more = {"outer steps": self.highest, "inner steps of all": self.inner_steps, "heights": [round(one) for one in heights]}
        return [*super().report(), *more.items(), ("left for slow links", self.left)]
