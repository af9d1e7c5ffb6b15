"""Follows the model of a run of `pccl-churn --checkpoint` trainers (churn/lineage_trainer.h), and notices if it is lost."""

import pathlib
import struct


def outer_steps_in(file):
    """From the header of a checkpoint; 0 if there is none."""
    return struct.unpack_from("<Q", file.read_bytes(), 24)[0] if file.exists() else 0


class Model:
    def __init__(self, folder):
        self.folder = pathlib.Path(folder)
        self.origin = None  # the lineage and the first value
        self.best = 0  # outer steps
        self.held = {}  # outer steps, by trainer
        self.faults = []

    def files(self):
        return sorted(self.folder.glob("*.pccl"), key=outer_steps_in)

    def arguments(self, slot, loads):
        """For a new trainer. `loads`: a checkpoint, or None."""
        return ["--checkpoint", str(self.folder / f"{slot}.pccl"), *(["--load", str(loads)] if loads else [])]

    def hear(self, trainer, name, words):
        """Takes the words of a line `state`."""
        steps, *origin = (int(word) for word in words.split())
        if steps == 0:
            return
        self.origin = self.origin or origin
        if origin != self.origin:
            self.faults.append(f"{name} trains another model: lineage and first value are {origin}, and were {self.origin}")
        if steps < self.held.get(trainer, 0):
            self.faults.append(f"{name} went back from outer step {self.held[trainer]} to {steps}")
        self.held[trainer] = steps
        self.best = max(self.best, steps)

    def holders(self, living, count):
        """Those of the living trainers that have the furthest states."""
        return sorted((trainer for trainer in living if trainer in self.held), key=self.held.get, reverse=True)[:count]

    def check(self, living, when):
        held = max([0, *(self.held.get(trainer, 0) for trainer in living), *map(outer_steps_in, self.files())])
        if held < self.best:
            self.faults.append(f"{when}: outer step {self.best} was made, and peers and files have only {held}")
