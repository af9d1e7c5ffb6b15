"""Exact checkpoints from the middle of a round: files/RUN.exact, and each as a `state_dict` in files/exact_state_dicts.pt.

files/exact.json has the peer's own parameters and the outer state that the release itself found after loading each, and after
three more rounds. The models and the steps are those of checkpoints.py.
"""

import concurrent.futures
import json

import torch
from checkpoints import RUNS, SYNC_EVERY, UNCHANGED, peers_of

import pccl

EXPECTED = "exact.json"
STEPS_INTO_THE_ROUND = 2
# The samples of these runs have an average in flight, or a shard of the momentum.
HAVE_MORE_STATE = ("AsyncDiLoCo", "EagerDiLoCo", "StreamingDiLoCo", "CO2", "sharded")


def both_states(peer):
    return {"own": torch.cat([each.detach().flatten() for each in peer.trained]).tolist(), "outer": peer.state()}


def resume(run, stored):
    """`stored` is the path of a checkpoint, or a state_dict."""
    with peers_of(run, 1) as (peer,):
        (peer.trainer.load_state_dict if isinstance(stored, dict) else peer.trainer.load)(stored)
        peer.train(0)
        joined = both_states(peer)
        peer.step(3 * SYNC_EVERY)
        return {"joined": joined, "continued": both_states(peer)}


def opens_without_the_optimizer(run, stored, then):
    """A program that names no outer optimizer gets the stored state, or is told to name it if something would be lost."""
    try:
        has_state = resume(f"unchanged_{run}", stored)["joined"] == then["joined"]
    except pccl.PCCLError as error:
        return run in HAVE_MORE_STATE and "`outer_optimizer`" in str(error)
    return has_state and run not in HAVE_MORE_STATE


def train_and_save(peer, file):
    peer.train(4)
    peer.step(STEPS_INTO_THE_ROUND)
    if peer.rank == 0:
        peer.trainer.save(file, exact=True)
    return peer.trainer.state_dict(exact=True)


def record(build, release):
    files, expected, states = release / "files", {}, {}
    for run in RUNS:
        file = files / f"{run}.exact"
        with peers_of(run, 1 if run == "Local" else 2) as peers, concurrent.futures.ThreadPoolExecutor(len(peers)) as pool:
            states[run], *_ = pool.map(train_and_save, peers, [file] * len(peers))
        expected[run] = resume(run, file)
    torch.save(states, files / "exact_state_dicts.pt")
    (files / EXPECTED).write_text(json.dumps(expected) + "\n")


def breaks(build, release):
    files = release / "files"
    if not (files / EXPECTED).exists():  # the release had no exact checkpoints
        return
    states = torch.load(files / "exact_state_dicts.pt")
    for run, then in json.loads((files / EXPECTED).read_text()).items():
        for name, stored in ((f"{run}.exact", files / f"{run}.exact"), (f"the exact state_dict of {run}", states[run])):
            try:
                if resume(run, stored) != then:
                    yield f"{name} gives other counters or parameters than it gave the release"
                elif f"unchanged_{run}" in UNCHANGED and not opens_without_the_optimizer(run, stored, then):
                    yield f"{name} does not open whole in a program that names no outer optimizer"
            except (pccl.PCCLError, ValueError) as error:
                yield f"{name} does not load: {error}"
