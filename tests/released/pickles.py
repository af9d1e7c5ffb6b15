"""Objects of pccl.torch in users' own pickles: files/pickles/. A pickle names the module and the attributes of each class.

status.pickle and status.pt hold a `TrainerStatus`, and status.json has its fields. lightning.pickle holds a callback as a program
has constructed it, which must train as a new one does. A `TransformersCallback` cannot be pickled, so transformers.pickle holds
its class. wrapped.pickle holds a whole wrapped model, with the hook that `outer_parameters()` has given it.
"""

import dataclasses
import json
import pickle
from unittest import mock

import participant_states
import torch
from checkpoints import peers_of, plain, wrapped

import pccl.torch

FOLDER = "files/pickles"


def record_wrapped_model(folder):
    model = wrapped()
    pccl.torch.Local(model).outer_parameters()
    (folder / "wrapped.pickle").write_bytes(pickle.dumps(model))


def loads_short_names(model):
    short = plain().state_dict()
    model.load_state_dict(short, strict=False)
    return torch.equal(model["_orig_mod"]["module"][0].weight, short["0.weight"])


def record(_, release):
    folder = release / FOLDER
    folder.mkdir()
    record_wrapped_model(folder)
    with peers_of("DiLoCo", 1) as (peer,):
        peer.train(2)
        status = peer.trainer.status
    (folder / "status.pickle").write_bytes(pickle.dumps(status))
    torch.save({"status": status}, folder / "status.pt")
    (folder / "status.json").write_text(json.dumps(dataclasses.asdict(status)) + "\n")
    callback = pccl.torch.LightningCallback(pccl.torch.DiLoCo, min_peers=1, sync_every=4)
    (folder / "lightning.pickle").write_bytes(pickle.dumps(callback))
    (folder / "transformers.pickle").write_bytes(pickle.dumps(pccl.torch.TransformersCallback))


def load(file):
    if file.suffix == ".pickle":
        return pickle.loads(file.read_bytes())
    with torch.serialization.safe_globals([pccl.torch.TrainerStatus]):
        return torch.load(file, weights_only=True)["status"]


def trains_as_a_new_one(callback):
    """Runs Lightning's program of participant_states.py with its own callback, and with this one in its place."""

    def stored_callback(_, master, **settings):
        callback.settings |= {"master": master, "outer_optimizer": settings["outer_optimizer"]}
        return callback

    expected = participant_states.train("lightning")
    with mock.patch.object(pccl.torch, "LightningCallback", stored_callback):
        return participant_states.train("lightning") == expected


def breaks(_, release):
    folder = release / FOLDER
    if not folder.exists():  # the release has no such samples
        return
    fields = json.loads((folder / "status.json").read_text())

    def has_all_fields(status):
        return fields.items() <= dataclasses.asdict(status).items()

    checks = {
        "status.pickle": has_all_fields,
        "status.pt": has_all_fields,
        "lightning.pickle": trains_as_a_new_one,
        "transformers.pickle": lambda stored: stored is pccl.torch.TransformersCallback,
        "wrapped.pickle": loads_short_names,
    }
    for name, is_whole in checks.items():
        try:
            stored = load(folder / name)
        except (ImportError, AttributeError, pickle.UnpicklingError) as error:
            yield f"{name} does not load: {error}"
            continue
        if not is_whole(stored):
            yield f"{name} gives another object than the release stored"
