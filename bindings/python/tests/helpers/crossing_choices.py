"""The features of the README's program that test_crossing.py combines, and fleets that have every pair of them."""

import collections
import itertools
import random

CHOICES = {
    "entrance": ("loop", "accelerate", "transformers", "lightning", "launcher"),
    # mixed: one machine of each of the first three kinds. zero1 and zero2 are stages of DeepSpeed
    "machine": ("single", "ddp", "fsdp2", "fsdp1", "mixed", "zero1", "zero2"),
    "model": ("plain", "adapters", "bfloat16", "average"),
    # accumulated: epochs whose steps have several batches, which the run divides
    "length": ("epochs", "short", "steps", "accumulated"),
    "store": ("own", "shared", "bucket"),
    # lost: all machines and the master are killed. In a validation, all programs are `interrupted`, or have `stopped` early
    # returned: a machine sleeps while the others train half of the run
    # faulty: the steps of a machine become far too long. nan: one of its losses is not a number
    # terminated: all processes get SIGTERM, as from Slurm, including the loaders' workers. edited: lost, and the data change
    "event": (
        "none",
        "slow",
        "late",
        "killed",
        "sleeping",
        "returned",
        "faulty",
        "nan",
        "lost",
        "interrupted",
        "stopped",
        "terminated",
        "edited",
    ),
}


class Choice(collections.namedtuple("Choice", CHOICES)):
    def __str__(self):
        return "-".join(self)

    @property
    def program(self):
        """The launcher has both frameworks."""
        if self.entrance != "launcher":
            return self.entrance
        return "lightning" if self.model in ("average", "bfloat16") else "transformers"

    @property
    def restarts_all(self):
        return self.event in ("lost", "interrupted", "terminated", "edited")

    @property
    def begins_anew(self):
        """Whether the restart must begin a new run, because an autosave takes edited data for another experiment.

        Machines of one process resume nevertheless: their seed is random, and PCCL then ignores changed samples."""
        return self.event == "edited" and self.entrance == "launcher" and self.machine != "single"

    @property
    def sleeps(self):
        return self.event in ("sleeping", "returned")

    @property
    def saves_on_signal(self):
        """A callback without autosave has only its framework's checkpoints."""
        return self.event == "terminated" and self.entrance in ("loop", "accelerate", "launcher")

    @property
    def is_possible(self):
        """Lightning refuses its FSDPStrategy and DeepSpeed on a CPU. Only the program for Transformers has the latter."""
        if self.machine.startswith("zero"):
            return self.program == "transformers" and self.model != "bfloat16"
        return self.machine != "fsdp1" or self.program != "lightning"

    @property
    def refusal(self):
        """The words of the error that an unsupported combination gets at its start."""
        return "Use DDP or FSDP2" if self.machine == "fsdp1" and self.entrance in ("loop", "accelerate") else None

    def pairs(self):
        """A fleet that is refused shows nothing about its other features."""
        return set(itertools.combinations(self[:2] if self.refusal else self, 2))


def all_pairs(seed):
    """Each fleet has as many new pairs as possible, so the first few have most values."""
    fleets = [one for one in itertools.starmap(Choice, itertools.product(*CHOICES.values())) if one.is_possible]
    random.Random(seed).shuffle(fleets)
    pairs = {one: one.pairs() for one in fleets}
    missing = set().union(*pairs.values())
    while missing:
        yield (best := max(fleets, key=lambda one: len(pairs[one] & missing)))
        missing -= pairs[best]
