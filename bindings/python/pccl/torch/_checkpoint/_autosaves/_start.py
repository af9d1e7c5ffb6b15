"""Describes this start of a program: its cluster job, its pretrained models, and the values that it has generated at random."""

from __future__ import annotations

import contextlib
import hashlib
import json
import os
import pathlib
import re

from .... import _runner
from ._experiment import CONTENT, is_id
from ._facts import command_hash, command_words, of_program, written_text
from ._training import (
    ARGUMENT,
    BASE,
    DATA_MODULE,
    HYDRA,
    HYPERPARAMETER,
    MODEL,
    ORIGIN,
    STAMP,
    TRAINER,
    Facts,
    Training,
    digest,
    is_seed,
)

_ARRAY_INDICES = (
    "SLURM_ARRAY_TASK_ID",
    "PBS_ARRAY_INDEX",
    "PBS_ARRAYID",
    "SGE_TASK_ID",
    "LSB_JOBINDEX",
    "JOB_COMPLETION_INDEX",
    "AWS_BATCH_JOB_ARRAY_INDEX",
    "BATCH_TASK_INDEX",
)
_JOB_IDS = "PCCL_JOB_ID", "SKYPILOT_TASK_ID", "SLURM_JOB_ID"
"""The variables that identify a job across its restarts. Kubernetes has none, so its manifest sets the first."""
_WORKERS = re.compile(r"(?m)(^|\0)[ \t+]*[\w.-]*workers[ \t]*[=:\0][ \t]*\d+(?=$|\0)")
"""Matches a setting of the number of workers, as an option of a command or as a line of a configuration file."""
_WEIGHT_FILES = ".safetensors", ".bin", ".pt", ".pth", ".ckpt"
_OF_OUTPUT = re.compile(r"(?i)(.*\.)?(out|log|save|cache|work|resume|ckpt_path|checkpoint_dir)\w*")
"""Matches the names of settings for files that the training itself writes."""
_PIECES = 512
_PIECE_BYTES = 16 << 10
_DEFAULT_SEED = "42"
"""The default seed of Transformers. It is not random, although it appears in none of the user's files."""


def weights_at(path: str) -> str:
    """Returns a hash of the weight files at the local `path`, or an empty string if there are none.

    It reads about 8 MiB of each file, in evenly spread pieces."""
    with contextlib.suppress(OSError, ValueError):
        place = pathlib.Path(path)
        found = [place] if place.suffix in _WEIGHT_FILES else sorted(place.glob("*model*")) if path.strip("./") else []
        files = [one for one in found if one.suffix in _WEIGHT_FILES and one.is_file()]
        hashed = hashlib.sha256()
        for one in files:
            with one.open("rb") as file:
                size = one.stat().st_size
                for begin in range(0, size, max(_PIECE_BYTES, size // _PIECES)):
                    file.seek(begin)
                    hashed.update(file.read(_PIECE_BYTES))
        return digest(hashed.digest()) if files else ""
    return ""


def _bases_in(facts: Facts) -> dict[str, str]:
    """Returns the settings whose values can be the path of a local pretrained model, as a map from their names to those
    values."""
    paths = {ORIGIN: facts.get(MODEL, {}).get("name", "")}
    for group in (HYPERPARAMETER, DATA_MODULE, HYDRA):
        texts = facts.get(group, {}).items()
        paths |= {
            f"{group} {name}": json.loads(text) for name, text in texts if text[:1] == '"' and not _OF_OUTPUT.fullmatch(name)
        }
    return paths


def _drawn_in(facts: Facts) -> list[str]:
    """Returns the names of the seeds, ids and time stamps that seem to be generated at each start.

    Their values appear nowhere in the user's command, files or environment."""
    written = written_text()
    drawn = []
    for group in (ARGUMENT, TRAINER, HYPERPARAMETER, DATA_MODULE):
        for name, text in facts.get(group, {}).items():
            can_be_drawn = (is_seed(name) and text.isdecimal() and text != _DEFAULT_SEED) or (
                text[:1] == '"' and STAMP.search(text)
            )
            if (can_be_drawn or is_id(name, text)) and not re.search(
                rf"(?<![\w.]){re.escape(text.strip(chr(34)))}(?!\w|\.\d)", written
            ):
                drawn.append(f"{group} {name}")
    return drawn


def recipe_hash(directory: str) -> str:
    """Returns a hash of the command without its numbers of workers, and with a pretrained model's weights in place of its path.

    A path inside the program's own `directory` stays as it is, because the program can export its model there."""

    def without_base(word: str) -> str:
        option, _, path = word.rpartition("=")
        is_base = os.sep in path and not f"{os.path.abspath(path)}{os.sep}".startswith(f"{directory}{os.sep}")
        return f"{option}={weights}" if is_base and (weights := weights_at(path)) else word

    return digest(_WORKERS.sub("", "\0".join(map(without_base, command_words()))))


def _job() -> str:
    """Returns a hash of the scheduler's job, or an empty string.

    A job with a terminal does not count, because a person can run many trainings in it, and change their data in between."""
    job = next(filter(None, map(os.environ.get, _JOB_IDS)), "")
    return digest(job) if job and not os.isatty(0) else ""


def describe(directory: str, facts: Facts, is_unseeded: bool = False) -> Training:
    """Returns the description of this training, made of the framework's `facts` and those of the program and its job.

    `is_unseeded` says that the program has made its data without a seed."""
    facts = of_program() | facts
    bases = {subject: weights for subject, path in _bases_in(facts).items() if (weights := weights_at(path))}
    return Training(
        facts=facts | {BASE: bases},
        command=command_hash(),
        recipe=recipe_hash(directory),
        directory=directory,
        array_index=next(filter(None, map(os.environ.get, _ARRAY_INDICES)), ""),
        launcher=digest(file) if (file := _runner.leave_file()) else "",
        start=_runner.earlier_starts(),
        job=_job(),
        requeues=int(os.environ.get("SLURM_RESTART_COUNT") or 0),
        drawn=_drawn_in(facts) + [CONTENT] * is_unseeded,
    )
