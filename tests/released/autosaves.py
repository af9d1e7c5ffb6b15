"""The folders of the callbacks' `autosave=True`, with the programs of autosave_programs.py and fact_programs.py.

Each program must find the release's autosaves by itself, and continue as it did with the release.
"""

import functools
import json
import pathlib
from collections.abc import Iterator
from typing import Any

import autosave_programs
import fact_programs
from directories import EXPECTED, result_of
from epoch_programs import SAVED_STEP
from release import Build, is_close

FOLDER = "files/autosaves"
# directory: the arguments of its program
WITHOUT_FACTS: dict[str, dict[str, Any]] = {
    f"{framework}-{name}": {"framework": framework, "endings": endings}
    for framework in ("transformers", "lightning")
    for name, endings in (("unfinished", ["paused"]), ("finished", ["finished"]), ("stages", ["finished", "failed"]))
}
WITHOUT_FACTS |= {
    f"{name}-computed": WITHOUT_FACTS[name] | {"computes": True} for name in ("transformers-unfinished", "transformers-finished")
}
WRITERS = {f"{name}-facts": arguments | {"program": fact_programs.train} for name, arguments in WITHOUT_FACTS.items()}
WRITERS |= {
    f"{framework}-divided": {"framework": framework, "program": fact_programs.train_divided}
    for framework in ("transformers", "lightning")
}
# The first word names the directory.
READERS = WITHOUT_FACTS | WRITERS
READERS |= {
    f"{name} with another command": arguments | {"command": ["train.py", "--job=2"]}
    for name, arguments in READERS.items()
    if "unfinished" in name
}


def result_for(arguments: dict[str, Any], **directories: pathlib.Path) -> dict[str, Any]:
    choices = dict(arguments)
    program = functools.partial(choices.pop("program", autosave_programs.train), **choices)
    return result_of(program, 1, left_out=(), **directories)  # whole.json lists all files


def continues(before: dict[str, Any], resumed: dict[str, Any]) -> bool:
    """A save within a round lacks the steps since the last average, so the resumed program can repeat a few."""
    if "error" in before | resumed:
        return False
    if "sizes of steps" in before:
        was_divided = fact_programs.ACCUMULATION // 2 in before["sizes of steps"]
        return was_divided and 0 < len(resumed["rates"]) < resumed["last steps"][0] - SAVED_STEP // 2
    return 0 <= len(before["batches"]) + len(resumed["batches"]) - sum(resumed["last steps"]) < SAVED_STEP


def record(_: Build, release: pathlib.Path) -> None:
    written = {name: result_for(arguments, kept=release / FOLDER / name) for name, arguments in WRITERS.items()}
    names = [name for name in READERS if name.split()[0] in written]
    expected = {name: result_for(READERS[name], stored=release / FOLDER / name.split()[0]) for name in names}
    for name, result in expected.items():
        before = written[name.split()[0]]
        if not continues(before, result):
            raise RuntimeError(f"the autosaves cannot be recorded: {name} does not continue {before}, and gives {result}")
    (release / FOLDER / EXPECTED).write_text(json.dumps(expected))


def breaks(_: Build, release: pathlib.Path) -> Iterator[str]:
    file = release / FOLDER / EXPECTED
    for name, then in json.loads(file.read_text()).items() if file.exists() else ():
        if "error" in (now := result_for(READERS[name], stored=release / FOLDER / name.split()[0])):
            yield f"resuming {name} fails: {now['error']}"
        elif other := [aspect for aspect in then if not is_close(then[aspect], now[aspect], 1e-5, 1e-5)]:
            yield f"resuming {name} gives other results: {', '.join(other)}"
