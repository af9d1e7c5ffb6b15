"""Checkpoints of trainers: files/RUN.checkpoint, and the same states as `state_dict` in files/state_dicts.pt.

files/checkpoints.json has the counters and the parameters that the release itself found after loading each, and after three more
rounds. These rounds depend on the momentum and the residuals, which no call shows. The models and the steps here never change.
"""

import concurrent.futures
import contextlib
import json
import warnings

import torch
from release import LIMIT_S

import pccl
import pccl.torch

SYNC_EVERY = 4


def plain():
    return torch.nn.Sequential(torch.nn.Linear(7, 5), torch.nn.BatchNorm1d(5), torch.nn.Linear(5, 3))


def frozen_and_tied():
    first, second, frozen = (torch.nn.Linear(5, 5) for _ in range(3))
    second.weight = first.weight
    return torch.nn.Sequential(first, second, frozen.requires_grad_(False))


def wrapped():
    """A model with the names that torch.compile(DistributedDataParallel(model)) has."""
    return torch.nn.ModuleDict({"_orig_mod": torch.nn.ModuleDict({"module": plain()})})


METHODS = ("Local", "DiLoCo", "AsyncDiLoCo", "EagerDiLoCo", "StreamingDiLoCo", "CO2", "Gossip", "PushSum", "SparseLoCo")
# run: (method, model, settings)
RUNS = {method: (method, plain, {}) for method in METHODS} | {
    "sharded": ("DiLoCo", plain, {"sharded": True}),
    "weighted": ("DiLoCo", plain, {"weighted": True}),
    "feedback": ("DiLoCo", plain, {"quantization": pccl.QuantizationOptions(), "error_feedback": True}),
    "bfloat16": ("DiLoCo", lambda: plain().bfloat16(), {}),
    "wrapped": ("DiLoCo", wrapped, {}),
    "frozen_and_tied": ("DiLoCo", frozen_and_tied, {}),
    "unnamed": ("DiLoCo", lambda: list(plain().parameters()), {}),
}
# The releases have stored these runs with the outer optimizers of the papers, which were their defaults.
PAPERS = {"DiLoCo": "nesterov", "StreamingDiLoCo": "nesterov", "CO2": "heavy_ball"}
UNCHANGED = {f"unchanged_{run}": (method, model, dict(settings)) for run, (method, model, settings) in RUNS.items()}
for method, _, settings in RUNS.values():
    if method not in ("Local", "PushSum"):
        settings["outer_optimizer"] = PAPERS.get(method, "sgd")
RUNS |= {f"auto_{method}": (method, plain, {"outer_optimizer": "auto"}) for method in METHODS[1:6]}


class Peer:
    def __init__(self, run, communicator, rank, peers):
        method, make_model, settings = (RUNS | UNCHANGED)[run]
        if method != "Local":
            settings = settings | {"sync_every": SYNC_EVERY, "min_peers": peers}
        torch.manual_seed(0)
        model = make_model()
        self.rank = rank
        self.trained = model if isinstance(model, list) else [each for each in model.parameters() if each.requires_grad]
        self.trainer = getattr(pccl.torch, method)(model, communicator=communicator, **settings)

    def train(self, rounds):
        self.trainer.join(timeout=LIMIT_S)
        self.step(rounds * SYNC_EVERY)

    def step(self, steps):
        for _ in range(steps):
            for parameter in self.trained:
                parameter.data.mul_(0.875).add_(0.125 * (self.rank + 1))  # these factors are exact in every type
            self.trainer.step(timeout=LIMIT_S)

    def state(self):
        """The outer steps, the inner steps, and all outer parameters."""
        values = torch.cat([tensor.flatten() for tensor in self.trainer.outer_parameters().values()])
        return [self.trainer.status.outer_steps, self.trainer.status.inner_steps, *values.tolist()]


@contextlib.contextmanager
def peers_of(run, count):
    with pccl.MasterNode("127.0.0.1:0") as master, contextlib.ExitStack() as stack:
        master.run()
        communicators = [stack.enter_context(pccl.Communicator(f"127.0.0.1:{master.port}")) for _ in range(count)]
        yield [Peer(run, communicator, rank, count) for rank, communicator in enumerate(communicators)]


def resume(run, stored):
    """`stored` is the path of a checkpoint, or a state_dict."""
    with peers_of(run, 1) as (peer,), warnings.catch_warnings():
        warnings.simplefilter("ignore")  # an old file may warn
        (peer.trainer.load_state_dict if isinstance(stored, dict) else peer.trainer.load)(stored)
        loaded, lineage = peer.state(), peer.trainer.status.lineage
        peer.train(3)
        return {"loaded": loaded, "continued": peer.state(), "lineage": lineage}


def record(build, release):
    files, expected, states = release / "files", {}, {}
    for run in RUNS:
        with peers_of(run, 1 if run == "Local" else 2) as peers, concurrent.futures.ThreadPoolExecutor(len(peers)) as pool:
            list(pool.map(lambda peer: peer.train(4), peers))
            peers[0].trainer.save(files / f"{run}.checkpoint")
            states[run] = peers[0].trainer.state_dict()
        expected[run] = resume(run, files / f"{run}.checkpoint")
    torch.save(states, files / "state_dicts.pt")
    (files / "checkpoints.json").write_text(json.dumps(expected) + "\n")


def breaks(build, release):
    files = release / "files"
    states = torch.load(files / "state_dicts.pt")
    for run, then in json.loads((files / "checkpoints.json").read_text()).items():
        for name, stored in ((f"{run}.checkpoint", files / f"{run}.checkpoint"), (f"the state_dict of {run}", states[run])):
            try:
                if resume(run, stored) != {"lineage": 0} | then:
                    yield f"{name} gives other counters or parameters than it gave the release"
                elif f"unchanged_{run}" in UNCHANGED and resume(f"unchanged_{run}", stored)["loaded"] != then["loaded"]:
                    yield f"{name} gives other counters or parameters to a program that names no outer optimizer"
            except (pccl.PCCLError, ValueError) as error:
                yield f"{name} does not load: {error}"
