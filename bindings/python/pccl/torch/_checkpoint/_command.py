"""Lists the checkpoints of a `checkpoint_dir` or of `autosave`, rolls a run back to one, or writes the model of one.

It removes nothing."""

from __future__ import annotations

import argparse
import os
import time
from typing import Any

from ._autosaves._entry import TOP, Entry
from ._catalogue import Catalogue
from ._claim import Claim
from ._directory._checkpoint import MODEL_FILE, Checkpoint, Saved, Stage
from ._directory._export import keep_model, model_file, present_model
from ._store import Store, open_store


def _row(checkpoint: Saved, marks: dict[str, bool]) -> str:
    head = checkpoint.head
    when = time.strftime("%F %T", time.localtime(head["time"])) if "time" in head else "-"
    loss = "-" if head.get("loss") is None else f"{head['loss']:.4g}"
    marks = marks | {"final": checkpoint.stage is Stage.FINISHED, "ordered": head.get("is_ordered", False)}
    marks["model only"] = head.get("is_brief", False)
    return f"{checkpoint.folder:33}{checkpoint.where():15}{when:21}{loss:11}{', '.join(filter(marks.get, marks))}".rstrip()


def _trainings_in(store: Store) -> dict[Catalogue[Any], list[Any]]:
    """Returns the catalogue of each training in a directory, with its checkpoints that no roll-back has discarded. The autosaves
    of each training have their own folder below _pccl."""
    is_top = os.path.basename(store.root) == TOP
    is_training = os.path.basename(os.path.dirname(store.root)) == TOP
    top = store if is_top else store.at(f"{store.root}/{TOP}")
    runs = [store] if is_training else [top.at(f"{top.root}/{name}") for name in sorted(top.names()) if top.is_folder(name)]
    layouts: list[tuple[Store, type[Saved]]] = [(store, Checkpoint), *((run, Entry) for run in runs)]
    found = {(one := Catalogue(place, Claim.read(place) or Claim(""), layout)): one.scan() for place, layout in layouts}
    return {one: whole for one, whole in found.items() if whole or one.set_aside}


def _chosen(trainings: dict[Catalogue[Any], list[Any]], words: str) -> tuple[Catalogue[Any], Any]:
    name = os.path.basename(words.rstrip("/"))
    found = [
        (catalogue, one)
        for catalogue, whole in trainings.items()
        for one in whole + catalogue.set_aside
        if one.folder == name or (name.isdecimal() and int(name) == one.position.count)
    ]
    if not found:
        raise ValueError(f"there is no checkpoint {words}. Pass a name that `pccl-checkpoints list` shows, or its number")
    if len({catalogue for catalogue, _ in found}) > 1:
        raise ValueError(f"several trainings have a checkpoint {words}. Pass its name, which `pccl-checkpoints list` shows")
    return found[0]


def roll_back(catalogue: Catalogue[Any], to: Saved) -> None:
    """Makes the run continue from the checkpoint `to`. The claim file, which records the roll-back, is written last, so a damaged
    checkpoint leaves the run as it was."""
    store = catalogue.store
    earlier = [one.folder for one in catalogue.scan() if one.progress < to.progress]
    if isinstance(to, Checkpoint):
        if present := present_model(store):
            print("the current model stays as", keep_model(store, present, "", f"-{present['pccl.step']}"))
        with to.reading():
            file = model_file(to)
            store.write(MODEL_FILE, file.content, file.size, "")
    known = catalogue.scan() + catalogue.set_aside
    rollbacks = max(one.head.get("rollbacks", 0) for one in known)
    Claim(to.head["name"], max(rollbacks, catalogue.claim.rollbacks) + 1, [to.folder, *earlier]).write(store, replaces=True)
    print(f"the run continues from {to.folder} when a peer starts with this directory. The other machines follow it")
    if isinstance(to, Entry) and any(one.stage is Stage.FINISHED for one in known):
        print("a machine whose own directory has the final autosave only loads that. Roll those directories back too")


def _export(catalogue: Catalogue[Any], chosen: Saved, path: str) -> None:
    if not isinstance(chosen, Checkpoint):
        address = f"{catalogue.store.url}/{chosen.folder}/{chosen.head['target']}"
        raise ValueError(f"an autosave has its framework's own format. Load {address} with that framework")
    folder, name = os.path.split(os.path.abspath(path))
    with chosen.reading():
        open_store(folder).write(name, (file := model_file(chosen)).content, file.size, "")


def _run(options: argparse.Namespace) -> None:
    if not (trainings := _trainings_in(store := open_store(options.directory))):
        raise ValueError(f"{store.url} has no checkpoint. Pass the program's checkpoint_dir, output_dir or default_root_dir")
    if options.command == "list":
        print(f"{'checkpoint':33}{'at':15}{'saved':21}loss")
        for catalogue, whole in trainings.items():
            if len(trainings) > 1:
                print(f"in {catalogue.store.url}:")
            for one in sorted(whole + catalogue.set_aside, key=lambda one: one.progress):
                print(_row(one, {"resumes": one in whole[:1], "rolled back": one not in whole}))
    elif options.command == "roll-back":
        roll_back(*_chosen(trainings, options.checkpoint))
    else:
        first, whole = next(iter(trainings.items()))
        _export(*_chosen(trainings, options.checkpoint or (whole + first.set_aside)[0].folder), options.file)


def main(arguments: list[str] | None = None) -> None:
    parser = argparse.ArgumentParser("pccl-checkpoints", description=__doc__)
    commands = parser.add_subparsers(dest="command", required=True)
    listing = commands.add_parser("list", help="show each checkpoint with its time and loss")
    back = commands.add_parser("roll-back", help="make the run continue from this checkpoint; end its peers first")
    export = commands.add_parser("export", help="write the model of a checkpoint to a local file")
    for one in (listing, back, export):
        one.add_argument("directory", help="a path or a URL")
    back.add_argument("checkpoint", help="its name or its number")
    export.add_argument("file")
    export.add_argument("checkpoint", nargs="?", help="default: the latest one")
    try:
        _run(parser.parse_args(arguments))
    except Exception as error:
        # Each file system of fsspec raises its own types of exceptions.
        parser.exit(1, f"pccl-checkpoints: {error}\n")
