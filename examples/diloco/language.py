"""The runs of experiments.py with a language model: train_char_gpt.py on the King James Bible, with a GPT of 1.2 million parameters.

The reference is one process whose batches are as large as those of all peers together: data-parallel training without its traffic.
Needs PyTorch in the virtual environment of the build folder, and the Debian packages of cmake/debian-packages-experiments.txt.
"""

import pathlib
import re
import shutil
import subprocess

from fleet import Fleet

SCRIPT = pathlib.Path(__file__).parent / "train_char_gpt.py"
PEERS = 4
MODEL = {"vocabulary": 3072, "layers": 2, "heads": 4, "width": 128, "length": 64, "batch": 4, "steps": 300, "sync-every": 10, "windows": 32}
RATES = {"adamw": 1.5e-3, "muon": 5e-3}
VARIANTS = [
    {"method": "diloco"},
    {"method": "local"},
    {"method": "sparse", "keep": 64, "mean": "senders"},
    {"method": "diloco", "quantize": "uint2", "error-feedback": True},
]
ADAMW_ONLY = [
    {"method": "sparse", "keep": 256, "mean": "senders"},
    {"method": "diloco", "quantize": "uint4", "error-feedback": True},
    {"method": "sparse", "keep": 64, "mean": "all"},
    {"method": "sparse", "keep": 256, "mean": "all"},
]
FEWEST = {4: 32, 8: 20}  # by peers: the values of 4096 with which the sparse method sends less than a hundredth of DiLoCo's bytes
FEWEST_MUON = {4: 44, 8: 23}  # the results of Muon's peers are shorter, so they can send more values
MULOCO = {"method": "diloco", "quantize": "uint2", "error-feedback": True, "decay": 0.9, "outer-lr": 0.8}


def write_text(path):
    """Writes the 31 102 verses, one a line, without their numbers."""
    verses = subprocess.run(["bible", "-f", "gen1:1-rev22:21"], capture_output=True, text=True, check=True).stdout
    path.write_text(re.sub(r"^\S+ ", "", verses, flags=re.MULTILINE))


def python_of(build):
    """The words that start Python with the package of the build folder."""
    build = pathlib.Path(build).resolve()
    return ["env", f"PYTHONPATH={build / 'python'}", "OMP_NUM_THREADS=1", build / "venv" / "bin" / "python"]


def has_torch(build):
    return subprocess.run([*python_of(build), "-c", "import pccl.torch"], capture_output=True, check=False).returncode == 0


def why_not(build):
    """The reason why there can be no run, or None."""
    if not shutil.which("bible"):
        return "the program bible is missing; install the Debian package bible-kjv"
    if not has_torch(build):
        return f"{build}/venv/bin/python cannot import pccl.torch; run `make python` and then `make build`"
    return None


def run(variant, optimizer, seed, peers=PEERS, **more):
    options = {**MODEL, **variant, "optimizer": optimizer, "lr": RATES[optimizer], "seed": seed, **more}
    alone = options["method"] == "local"
    options["batch"] = options["batch"] * PEERS // (1 if alone else peers)  # all runs train on the same number of symbols
    return {"group": "language", "peers": 1 if alone else peers, "options": options, "path": None, "churn": 0}


def plan(seeds):
    """All variants with four peers and one seed. Steps of Muon take almost twice as long, so it has fewer runs."""
    kinds = [(variant, optimizer) for variant in VARIANTS for optimizer in RATES] + [(variant, "adamw") for variant in ADAMW_ONLY] + [(MULOCO, "muon")]
    return [run(variant, optimizer, seeds[0]) for variant, optimizer in kinds]


def plan_hundredth(seeds, peers):
    """DiLoCo, and the sparse method with less than a hundredth of its bytes. With Muon, the outer rate that was best for four peers and the first seed is used, and two others are shown."""
    dense, sparse = {"method": "diloco"}, {"method": "sparse", "keep": FEWEST[peers], "mean": "senders"}
    kinds = [(dense, "adamw"), (sparse, "adamw"), (dense, "muon"), ({**sparse, "keep": FEWEST_MUON[peers], "outer-lr": 0.5}, "muon")]
    others = [run(variant, "muon", seeds[0], peers) for variant in (sparse, {**sparse, "outer-lr": 1.5})]
    return [run(variant, optimizer, seed, peers) for seed in seeds for variant, optimizer in kinds] + others


def one_run(spec, build, text, folder):
    """A summary of the first trainer's report. All trainers end with the same parameters; only the first one measures the loss precisely."""
    peers = spec["peers"]
    settings = {**spec["options"], "text": text, "min-peers": peers, "outer": "sgd" if spec["options"]["method"] == "sparse" else "nesterov"}
    with Fleet(build, settings, folder, program=[*python_of(build), SCRIPT]) as fleet:
        for i in range(peers):
            fleet.start(f"{i + 1}/{peers}", **({"windows": 1} if i else {}))
        fleet.finish(3600)
        return summary(fleet.trainers[0])


def summary(trainer):
    sent, curve = 0.0, []
    for r in trainer.rounds:
        sent += r["mb"]
        curve.append([r["inner"], round(sent, 4), round(r["validation"], 4)])
    return {
        "loss": round(trainer.done["validation"], 4),
        "sent_mb": round(sent, 4),
        "worlds": sorted({r["world"] for r in trainer.rounds}),
        "curve": curve,
    }
