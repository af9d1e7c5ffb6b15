"""Programs whose autosaves have facts, in the public interface of 2.6.0. A release's results are recorded, so they never change.

The facts include the seed and the source of the main script. So each program has a fixed seed, and a script with a fixed text.
"""

import itertools
import multiprocessing
import os
import pathlib
import sys
import time
from typing import Any

import autosave_programs
from autosave_programs import FRAMEWORKS, Computed
from epoch_programs import SAVED_STEP, Net
from release import LIMIT_S, until

import pccl

ACCUMULATION, SAMPLES, BATCH_S = 4, 320, 0.03


def fix_facts(folder: pathlib.Path) -> None:
    """The script is written next to `folder`."""
    script = folder.parent / "train.py"
    script.write_text("import trainer\n")
    sys.modules["__main__"].__file__ = str(script)
    os.environ["PL_GLOBAL_SEED"] = "7"


def train(master: pccl.MasterNode, folder: pathlib.Path, resumes: bool, **choices: Any) -> dict[str, Any]:
    fix_facts(folder)
    return autosave_programs.train(master, folder, resumes, **choices)


def be_machine(master: Any, folder: pathlib.Path, resumes: bool, framework: str, join_string: str) -> dict[str, Any]:
    """At the first start, the machine that has the `master` pauses the run. Its batches take long enough to be divided."""
    fix_facts(folder)
    sys.argv = ["train.py"]
    net = Net()
    net.register_forward_pre_hook(lambda *_: time.sleep(0 if resumes else BATCH_S))
    reads_before: dict[int, int] = {}

    def before_step(step: int) -> None:
        reads_before.setdefault(len(net.rates), len(net.read))
        if master and not resumes and step >= SAVED_STEP and not master.status()["order"]:
            master.command("pause")
            until(lambda: master.status()["order"], LIMIT_S)

    rows = [Computed()[row] for row in range(SAMPLES)]
    settings = {"share_epochs": True, "scale_lr": True, "autosave": True, "min_peers": 1 if resumes else 2, "master": join_string}
    last_step = FRAMEWORKS[framework](net, rows, folder, before_step, ACCUMULATION, **settings)
    sizes = sorted({after - before for before, after in itertools.pairwise(reads_before.values())})
    return net.result() | {"last steps": [last_step], "sizes of steps": sizes}


def train_divided(master: pccl.MasterNode, folder: pathlib.Path, resumes: bool, framework: str) -> dict[str, Any]:
    """Two machines divide the accumulation and pause. The first of them resumes alone."""
    if resumes:
        return be_machine(master, folder, resumes, framework, master.join_string)
    (other_home := folder.parent / "other").mkdir()
    arguments = None, other_home / folder.name, resumes, framework, master.join_string
    other = multiprocessing.get_context("spawn").Process(target=be_machine, args=arguments)
    other.start()
    try:
        return be_machine(master, folder, resumes, framework, master.join_string)
    finally:
        other.join(LIMIT_S)
        other.kill()
