"""Fleets of real processes run the README's program with combinations of its features, and one checker judges them all.

`-m slow` takes fleets with every pair of features. CROSSING is the seed of other ones, or the names of fleets.
"""

import collections
import contextlib
import importlib.util
import json
import os
import random
import re
import signal
import time

import pccl
import psutil
import pytest
from crossing_choices import CHOICES, Choice, all_pairs
from crossing_program import ACCUMULATION, PLACES, Process
from world import FRAMEWORKS, torch_processes, until

LIMIT_S, OPEN = 90, 2.0
SAMPLE = (
    "loop-ddp-plain-short-bucket-nan",
    "loop-single-adapters-epochs-own-faulty",
    "accelerate-fsdp2-average-accumulated-shared-interrupted",
    "loop-fsdp1-plain-epochs-own-none",
    "loop-mixed-bfloat16-epochs-shared-lost",
    "accelerate-single-plain-steps-own-sleeping",
    "transformers-ddp-adapters-accumulated-own-late",
    "transformers-single-average-steps-bucket-stopped",
    "lightning-fsdp2-plain-accumulated-own-killed",
    "lightning-single-average-short-own-slow",
    "launcher-ddp-adapters-epochs-own-terminated",
    "launcher-single-average-epochs-bucket-edited",
    "loop-mixed-average-steps-shared-terminated",
    "loop-single-average-short-own-returned",
    "transformers-single-plain-short-own-returned",
    "lightning-single-plain-short-shared-returned",
    "transformers-zero1-plain-accumulated-own-killed",
    "transformers-zero2-adapters-epochs-own-late",
)
# These messages need no action, except the last, which busy cores can make true.
NO_WARNINGS = re.compile(
    "AutoDiLoCo plans|has loaded the checkpoint|export_each_save|that train together|"
    "joined, so|the machines divide the gradient accumulation|cannot help much"
)


class Life:
    """The processes of one start of a machine."""

    def __init__(self, fleet, number):
        self.is_victim, layout = number == fleet.victim, fleet.layouts[number]
        self.number, self.folder, self.processes = number, fleet.folder / f"life{len(fleet.lives)}-{layout}", []
        self.folder.mkdir()
        kind = layout * (fleet.choice.program in ("transformers", "lightning"))  # their checkpoints have one layout
        self.store = store = fleet.folder / f"store{number if fleet.choice.store == 'own' else kind}"
        for rank in range(1 if layout == "single" else 2):
            environment = {"PCCL_MASTER": f"127.0.0.1:{fleet.master.port}"}
            if fleet.choice.event == "terminated":  # as pccl-run sets it
                environment["PCCL_LEAVE_FILE"] = str(self.folder / "leave")
            if layout != "single":  # as torchrun sets them
                environment |= {"RANK": str(rank), "LOCAL_RANK": str(rank), "WORLD_SIZE": "2", "LOCAL_WORLD_SIZE": "2"}
                environment |= {"MASTER_ADDR": "127.0.0.1", "MASTER_PORT": "0", "OMP_NUM_THREADS": "1"}
            given = self.is_victim, store, self.folder / f"{rank}.notes", fleet.gate, fleet.moment, fleet.edition, environment
            self.processes.append(fleet.context.Process(target=Process(fleet.choice, layout, *given).live))
            self.processes[-1].start()

    def notes(self, kind):
        lines = (line for file in self.folder.glob("*.notes") for line in file.read_text().split("\n")[:-1])
        return [json.loads(line) for line in lines if line.startswith(f'{{"kind": "{kind}"')]

    def log(self):
        return "".join(f"==== {file}\n{file.read_text()}" for file in sorted(self.folder.glob("*.log")))

    def has_ended(self):
        return not any(one.is_alive() for one in self.processes)

    def signal(self, number):
        for process in self.processes:
            if process.is_alive():
                os.kill(process.pid, number)

    def terminate_all(self):
        for process in self.processes:
            for worker in psutil.Process(process.pid).children():
                with contextlib.suppress(psutil.NoSuchProcess):
                    if worker.name() != "pccl-run":
                        worker.terminate()
        self.signal(signal.SIGTERM)


class Fleet:
    def __init__(self, choice, folder):
        self.choice, self.folder, drawn = choice, folder, random.Random(str(choice))
        self.layouts = [choice.machine] * (3 if choice.event == "faulty" else 2)
        self.layouts = drawn.sample(CHOICES["machine"][:3], 3) if choice.machine == "mixed" else self.layouts
        self.victim, self.moment = drawn.randrange(len(self.layouts)), drawn.uniform(0.25, 0.45)
        self.context = torch_processes(*FRAMEWORKS)
        self.gate, self.lives, self.present, self.master = self.context.Value("d", lock=False), [], {}, None
        self.edition = 0

    def wait(self, condition, what, errors="$^"):
        def is_met():
            for life in self.present.values():
                if (failures := life.notes("error")) and self.may_begin_behind() and "the group has only" in life.log():
                    life.signal(signal.SIGKILL)  # a further checkpoint has displaced this island, which needs a restart
                    self.start(life.number)
                else:
                    assert all(re.search(errors, note["text"]) for note in failures), failures
            return condition()

        until(is_met, LIMIT_S, what, every_s=0.1)

    def may_begin_behind(self):
        """After the loss of all, an earlier checkpoint can come first."""
        return self.choice.restarts_all and len({life.store for life in self.lives}) > 1

    def start(self, *numbers):
        for number in numbers:
            self.present[number] = Life(self, number)
            self.lives.append(self.present[number])

    def await_training(self):
        self.wait(lambda: all(life.notes("batch") for life in self.present.values()), "all machines train")

    def await_end(self, *errors):
        self.wait(lambda: all(map(Life.has_ended, self.present.values())), "the run ends", *errors)

    def begin(self, absent=None):
        self.master = pccl.MasterNode("127.0.0.1:0", heartbeat_timeout=4 if self.choice.sleeps else LIMIT_S)
        self.master.run()
        self.gate.value = 0
        self.start(*(number for number in range(len(self.layouts)) if number != absent))

    def kill_all(self):
        for life in self.lives:
            life.signal(signal.SIGKILL)
        self.master.close()

    def let_victim_sleep(self):
        """An island raises when it wakes, and is started again."""
        victim, members = self.present[self.victim], len(self.master.status()["members"])
        victim.signal(signal.SIGSTOP)
        self.wait(lambda: len(self.master.status()["members"]) < members, "the master removes the sleeper")
        if self.choice.event == "returned":
            self.gate.value = goal = self.moment + 0.4
            self.wait(lambda: any(one["share"] >= goal for life in self.lives for one in life.notes("batch")), "they continue")
        victim.signal(signal.SIGCONT)
        self.wait(
            lambda: victim.notes("error") or len(self.master.status()["members"]) == members, "it wakes", "PCCLError|Island"
        )
        if victim.notes("error"):
            assert self.choice.machine != "single"
            victim.signal(signal.SIGKILL)
            self.start(self.victim)

    def has_checkpoint(self):
        files = ("model.safetensors", "*/trainer_state.json", "last.ckpt")
        files = ["_pccl/*/*/whole.json"] if self.choice.entrance == "launcher" else files
        return any(file for name in files for file in self.folder.glob(f"store*/{name}"))

    def end_all(self):
        if self.choice.event == "interrupted":
            self.await_end("interrupted")
        elif not self.choice.saves_on_signal:
            self.wait(self.has_checkpoint, "a machine saves")
        if self.choice.event == "terminated":
            for life in self.lives:
                life.terminate_all()
            self.await_end("^(Unfinished: (0|75)|SIGTERMException)")
        self.kill_all()

    def run(self):
        event = self.choice.event
        self.begin(absent=self.victim if event == "late" else None)
        if self.choice.refusal:
            return self.await_end(self.choice.refusal)
        self.await_training()
        self.gate.value = (
            self.moment if event in ("late", "killed", "lost", "terminated", "edited") or self.choice.sleeps else OPEN
        )
        self.wait(lambda: any(one["share"] >= 0.25 for life in self.lives for one in life.notes("batch")), "it trains", "interr")
        if event == "late":
            self.start(self.victim)
        elif event == "killed":
            self.present.pop(self.victim).signal(signal.SIGKILL)
        elif self.choice.sleeps:
            self.let_victim_sleep()
        elif self.choice.restarts_all:
            self.end_all()
            self.moment, self.edition = OPEN, int(event == "edited")
            self.begin()
        self.await_training()
        self.gate.value = OPEN
        self.await_end()


def check_samples(fleet, end):
    """The model has each sample, and only those that a fault has lost were read again."""
    event, marks, done = fleet.choice.event, end["marks"], round(end["share"] * PLACES)
    assert max(map(abs, marks)) < 5, "the model has a faulty step"
    firsts = [life.notes("batch")[0]["share"] for life in fleet.present.values()]
    if fleet.choice.begins_anew:
        assert min(firsts) == 0, "it has resumed another experiment"
        assert any(re.search("starts anew.*the data's content has changed", life.log()) for life in fleet.present.values())
        assert not any("has loaded the checkpoint" in life.log() for life in fleet.present.values())
    elif fleet.choice.restarts_all:
        assert (max if fleet.may_begin_behind() else min)(firsts) > 0, "it has begun again"
        assert not fleet.choice.saves_on_signal or max(firsts) >= 0.25, "the signal has lost steps"
    if fleet.choice.length == "steps":
        return
    resumes_with_other_data = event == "edited" and not fleet.choice.begins_anew
    assert any("differs from that of its checkpoint" in life.log() for life in fleet.lives) == resumes_with_other_data
    assert [place for place, mark in enumerate(marks) if (mark > 1e-4) != (place < done)] == []
    sound = [
        life for life in fleet.present.values() if not (life.is_victim and event in ("sleeping", "returned", "faulty", "nan"))
    ]
    batches = [note for life in sound for note in life.notes("batch") if not note["is_undone"]]
    if not fleet.choice.restarts_all and event not in ("late", "sleeping", "returned"):
        assert len(batches) == sum(len(one.notes("batch")) for one in sound)
    reads = collections.Counter(place for note in batches for place in note["places"])
    if not fleet.may_begin_behind():
        assert [place for place, count in reads.items() if count > 1] == []


def check(fleet):
    lives, choice = fleet.present.values(), fleet.choice
    ends = [note for life in lives for note in life.notes("error" if choice.refusal else "end")]
    assert len(ends) == sum(len(life.processes) for life in lives)
    if choice.refusal:
        assert not any(life.notes("batch") for life in lives)
        return
    for end in ends:
        assert not end["left"] and (end["share"] < 1) == (choice.event == "stopped")
        assert (end["model"] == ends[0]["model"]) is True, "the final models differ"
        assert (end["file"] == end["model"]) is True, "the file has another model"
    check_samples(fleet, ends[0])
    if choice.event == "returned" and choice.length != "steps":
        models = [json.dumps(note["model"]) for note in fleet.present[fleet.victim].notes("validation")]
        processes = len(fleet.present[fleet.victim].processes)
        assert max(collections.Counter(models).values()) == processes, "the machine has validated one model several times"
    if choice.length == "accumulated" and not choice.machine.startswith("zero"):
        assert any(note["of"] < ACCUMULATION for life in fleet.lives for note in life.notes("batch")), "no step was divided"
    if choice.event == "nan":
        assert 0 < max(end["non_finite_rounds"] for end in ends) <= 8, "the machine has not recovered"
    if choice.event in ("none", "slow", "late", "stopped"):
        validated = {}
        for note in (note for life in lives for note in life.notes("validation")):
            assert (validated.setdefault(note["share"], note["model"]) == note["model"]) is True, note["share"]
        lines = [line for life in lives for line in re.findall(r"(?:\[pccl\]|pccl:).*", life.log())]
        if (choice.event, choice.store) == ("late", "shared"):  # a member can export while the newcomer loads
            lines = [line for line in lines if "and stays until the run has passed" not in line]
        if choice.length == "accumulated" and (choice.model == "bfloat16" or choice.machine not in ("single", "ddp")):
            lines = [line for line in lines if "cannot check if that is sharded" not in line]
        assert validated and [line for line in lines if not NO_WARNINGS.search(line)] == []


def fleets():
    wanted = os.environ.get("CROSSING", "0")
    further = map(str, all_pairs(int(wanted))) if wanted.isdecimal() else wanted.split()
    seed = os.environ.get("PCCL_TEST_BRIEF")
    sample = SAMPLE[int(seed) % 3 :: 3] if seed else SAMPLE
    return [*sample, *(pytest.param(name, marks=pytest.mark.slow) for name in further)]


@pytest.mark.parametrize("name", fleets())
def test_fleet_ends_with_one_whole_model(name, tmp_path):
    if "-zero" in name and not importlib.util.find_spec("deepspeed"):
        pytest.skip("`make test-frameworks` has DeepSpeed")
    fleet = Fleet(Choice(*name.split("-")), tmp_path)
    try:
        fleet.run()
        check(fleet)
    except BaseException:
        for life in fleet.lives:
            life.signal(signal.SIGUSR2)  # for their stacks
        time.sleep(0.5)
        print(*map(Life.log, fleet.lives))
        raise
    finally:
        fleet.kill_all()


def test_sample_has_every_value():
    assert {value for name in SAMPLE for value in name.split("-")} == set().union(*CHOICES.values())
