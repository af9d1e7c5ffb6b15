"""The choices that users make in a training program, and the programs that are drawn from them.

A program's name lists the choices that differ from the first value, as in `entrance=lightning frozen=held`. Recorded results are
stored by name, so a value never changes its meaning.
New values and choices get a new series, so that old seeds keep their programs.
"""

import random
import types

PARTICIPANTS = ("participant", "transformers", "lightning")
FIRST_CHOICES = {
    # hook: sync_training with ddp_hook
    "entrance": (*PARTICIPANTS, "trainer", "hook"),
    # apart: no optimizer holds the frozen tensor. early, late: it is unfrozen before or after the checkpoint and the admission
    "frozen": ("no", "apart", "held", "early", "late"),
    # outside: it has a second group, with a parameter that the module does not have
    "optimizer": ("sgd", "momentum", "adamw", "outside"),
    "scheduler": ("constant", "cosine", "stairs", "sequential", "nested"),
    # The last three have endless samplers. growing: it draws from more rows with each step
    "loader": ("shuffled", "ordered", "seeded", "distributed", "iterable", "counting", "drawing", "growing"),
    "vary_data": ("yes", "no"),
    # The second peer. All but the founder are newcomers: with half the rate, with fewer steps, or through that entrance
    "second": ("founder", "newcomer", "own_rate", "shorter", "trainer", "participant"),
    # The founders resume from their own build's checkpoints. A commit in the place of `own` selects those of that release
    "resume": ("no", "own"),
}
CHOICES = FIRST_CHOICES | {
    # table: it holds its rates in a large tensor
    "scheduler": (*FIRST_CHOICES["scheduler"], "table"),
    # stream: an iterable dataset with short epochs
    "loader": (*FIRST_CHOICES["loader"], "stream"),
    "workers": ("no", "one", "two", "persistent"),
    "method": ("DiLoCo", "AutoDiLoCo"),
    "rounds": ("short", "long"),
    # When the newcomer is ready: at step 8, at step 0, or a round after step 8
    "start": ("usual", "early", "late"),
    # rounds: the loop ends by `outer_steps`. nested: a loop over the remaining rounds contains one over their steps
    "loop": ("steps", "rounds", "nested"),
    # How the second peer stops within a round (run_stops.py). A founder is replaced if the first peer waits for `min_peers`
    "stop": ("no", "early", "exception", "exit", "interrupt", "kill", "preempted", "notice", "drain"),
    # The step of the checkpoints
    "saved": ("middle", "end"),
}
SEEDS, SEEDS_IN_SAMPLE = 150, 8  # the second series has a third as many
CHANCES = {"resume": 1, "method": 1, "rounds": 0.8, "loop": 0.8, "stop": 0.4}  # that the second series varies a choice
# Combinations in which a release had a fault, and every entrance.
CHOSEN = (
    "frozen=held",
    "frozen=held second=newcomer resume=own",
    "frozen=late optimizer=adamw",
    "entrance=lightning frozen=early second=newcomer",
    "optimizer=outside",
    "scheduler=nested second=newcomer",
    "scheduler=cosine second=own_rate",
    "entrance=lightning scheduler=stairs second=own_rate",
    "second=shorter",
    "second=trainer",
    "vary_data=no resume=own",
    "entrance=transformers vary_data=no second=newcomer",
    "entrance=lightning loader=ordered vary_data=no second=newcomer",
    "entrance=transformers optimizer=momentum loader=drawing second=newcomer resume=own",
    "loader=growing",
    "loader=counting",
    "entrance=trainer frozen=held second=newcomer resume=own",
    "entrance=hook optimizer=adamw scheduler=cosine second=own_rate",
    "entrance=trainer second=newcomer rounds=long loop=nested",
    "entrance=lightning loader=stream vary_data=no resume=own workers=one",
    "entrance=hook scheduler=table second=newcomer",
    "entrance=transformers stop=preempted",
    "entrance=lightning stop=early",
    "second=newcomer stop=kill",
    "resume=own saved=end",
    "scheduler=cosine resume=own method=AutoDiLoCo",
    "entrance=lightning scheduler=cosine method=AutoDiLoCo",
)
# The whole list, but not the sample, has each of these with every entrance that allows it.
WITH_EVERY_ENTRANCE = (
    *(f"second=newcomer stop={stop}" for stop in CHOICES["stop"][1:]),
    *(f"second=newcomer rounds=long loop={loop}" for loop in CHOICES["loop"][1:]),
    "second=newcomer rounds=long",
    "stop=early",
    "stop=preempted",
    "resume=own saved=end",
    "scheduler=cosine method=AutoDiLoCo",
    "scheduler=cosine resume=own method=AutoDiLoCo",
)


def program_of(name):
    """The choices as attributes. `newcomer` is the entrance of the second peer, unless that peer is a founder."""
    defaults = {choice: values[0] for choice, values in CHOICES.items()}
    program = types.SimpleNamespace(**defaults | dict(word.split("=") for word in name.split()))
    entrance = program.second if program.second in CHOICES["entrance"] else program.entrance
    program.newcomer = None if program.second == "founder" else entrance
    program.own_data = program.vary_data == "no"
    program.second_varies = entrance in PARTICIPANTS and not program.own_data
    program.is_auto = program.method == "AutoDiLoCo"
    program.joins_first_long_round = bool(program.newcomer) and program.rounds == "long" and program.start != "late"
    return program


def is_for(commit, name):
    """Whether the program is compared with this release."""
    program = program_of(name)
    if commit == "c5ed40f":
        return all(getattr(program, choice) in FIRST_CHOICES.get(choice, values[:1]) for choice, values in CHOICES.items())
    return commit != "6a69657" or not program.is_auto and program.saved == "middle"


def later_choices_fit(p):
    is_callback, has_rounds = p.entrance in ("transformers", "lightning"), p.entrance != "hook"
    has_one_program = p.second in ("founder", "newcomer", "own_rate")
    is_plain = p.second == "founder" and (p.rounds, p.loop, p.stop) == ("short", "steps", "no")
    needs = (
        (p.is_auto, has_rounds and is_plain and p.frozen not in ("early", "late") and p.saved == "middle"),
        (p.rounds != "short", has_rounds and p.second != "shorter"),
        (p.start != "usual", p.newcomer and p.resume == "no"),
        (p.loop != "steps", has_rounds and not is_callback and has_one_program and p.resume == p.stop == "no"),
        (p.stop != "no", has_one_program and p.resume == "no" and (has_rounds or p.newcomer)),
        (p.stop == "preempted", is_callback),
        (p.stop in ("notice", "drain"), has_rounds and p.newcomer),
        (p.saved == "end", p.entrance in PARTICIPANTS and is_plain and p.resume != "no"),
    )
    return all(is_met for applies, is_met in needs if applies)


def is_valid(program):
    if not later_choices_fit(program):
        return False
    needs_participant = program.frozen in ("early", "late") or program.optimizer == "outside"
    if program.second == program.entrance or program.second == "trainer" and needs_participant:
        return False
    if program.entrance == "hook" and program.second in ("trainer", "participant"):
        return False
    return program.entrance in PARTICIPANTS or program.vary_data == "yes" and not needs_participant


def draw(seed, choices, chance):
    """Prefers the first values, because an intended difference in one choice can hide a break in another."""
    generator = random.Random(seed)
    while True:
        free = [choice for choice in choices if choice in ("entrance", "second") or generator.random() < chance(choice)]
        drawn = {choice: generator.choice(choices[choice]) for choice in free}
        name = " ".join(f"{choice}={value}" for choice, value in drawn.items() if value != CHOICES[choice][0])
        if name and is_valid(program_of(name)):
            return name


def names(seeds, commits):
    """Each program that resumes does so from the checkpoints of these releases too."""
    own = [*CHOSEN, *(draw(seed, FIRST_CHOICES, lambda _: 0.7) for seed in range(seeds))]
    own += [draw(seed, CHOICES, lambda choice: CHANCES.get(choice, 0.5)) for seed in range(seeds // 3)]
    if seeds > SEEDS_IN_SAMPLE:
        every = (f"entrance={entrance} {name}" for name in WITH_EVERY_ENTRANCE for entrance in CHOICES["entrance"])
        own += [name.removeprefix("entrance=participant ") for name in every if is_valid(program_of(name))]
    return list(dict.fromkeys(name.replace("resume=own", f"resume={source}") for name in own for source in ("own", *commits)))
