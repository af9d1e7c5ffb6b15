"""Checkpoints of two AutoDiLoCo peers at several moments: files/auto_diloco/MODEL-MOMENT-RANK.checkpoint and .exact.

The plan follows the clock, so two runs do not have the same bits. expected.json has the release's results that do not depend on
the plan: every field of the file that a peer saves after its join, that peer's model after more steps alone, and the average of
both peers' unsent steps. The models are those of checkpoints.py.
"""

import concurrent.futures
import contextlib
import io
import json
import struct
import threading

import torch
from checkpoints import frozen_and_tied, plain
from release import LIMIT_S, is_close, scratch

import pccl
import pccl.torch

FOLDER, EXPECTED = "files/auto_diloco", "expected.json"
MODELS = {"plain": plain, "frozen_and_tied": frozen_and_tied}
COUNTERS = ("outer_steps", "inner_steps", "held", "usual_move", "last_move", "age", "round_end", "round_length", "rounds")
HAS_MOMENTUM, HAS_RESIDUAL, IS_EXACT = 1, 2, 8
ROUNDING = 1e-5


def fields_of(file):
    """The fields of a checkpoint by name, as src/train/state/checkpoint.cc defines them, without its revision and its record."""
    stream = io.BytesIO(file.read_bytes())

    def take(layout):
        return struct.unpack(layout, stream.read(struct.calcsize(layout)))

    def counted(width=1):
        return stream.read(width * take("<Q")[0])

    flags, *counters, tensors = take("<12xI8xQQ4xIddQQIIQ")
    fields = {"flags": flags, **dict(zip(COUNTERS, counters, strict=True))}
    for _ in range(tensors):
        name, outer = counted().decode(), counted(4)
        fields[f"outer {name}"] = outer.hex()
        for flag, kind in ((HAS_MOMENTUM, "momentum"), (HAS_RESIDUAL, "residual"), (IS_EXACT, "own")):
            if flags & flag:
                fields[f"{kind} {name}"] = stream.read(len(outer)).hex()
    return fields | {counted().decode(): counted().hex() for _ in range(take("<Q")[0] if flags & IS_EXACT else 0)}


class Peer:
    def __init__(self, model, communicator, rank, peers):
        torch.manual_seed(0)
        self.model, self.rank = MODELS[model](), rank
        self.trainer = pccl.torch.AutoDiLoCo(self.model, communicator=communicator, min_peers=peers)

    def step(self, steps):
        for _ in range(steps):
            for parameter in self.model.parameters():
                if parameter.requires_grad:
                    parameter.data.mul_(63 / 64).add_((self.rank + 1) / 32)
            self.trainer.add_weight(2 + self.rank)
            self.trainer.step(timeout=LIMIT_S)

    def values(self):
        return torch.cat([each.detach().flatten() for each in self.model.parameters() if each.requires_grad]).tolist()


@contextlib.contextmanager
def peers_of(model, count):
    with pccl.MasterNode("127.0.0.1:0") as master, contextlib.ExitStack() as stack:
        master.run()
        communicators = [stack.enter_context(pccl.Communicator(f"127.0.0.1:{master.port}")) for _ in range(count)]
        yield [Peer(model, communicator, rank, count) for rank, communicator in enumerate(communicators)]


def at_once(peers, function):
    barrier = threading.Barrier(len(peers), timeout=LIMIT_S)
    with concurrent.futures.ThreadPoolExecutor(len(peers)) as pool:
        list(pool.map(lambda peer: (barrier.wait(), function(peer)), peers))


def moments(first, second):
    """Trains, and yields the name of each moment at which both peers save."""

    def train(peer):
        peer.trainer.join(timeout=LIMIT_S)
        while peer.trainer.status.inner_steps < 40:
            peer.step(1)
            peer.trainer.synchronize(timeout=LIMIT_S)

    at_once([first, second], train)
    yield "synchronized"
    at_once([first, second], lambda peer: peer.step(1))
    yield "stepped"
    first.step(3)
    first.trainer.synchronize(timeout=LIMIT_S)
    # The second peer lacks these averages. It makes no further one before its next step, so the first peer's stays in flight.
    first.step(12)
    yield "in_flight"
    at_once([first, second], lambda peer: peer.trainer.finish(timeout=LIMIT_S))
    yield "finished"


def resume(file):
    """Returns the results that are exact, and those that rounding can change."""
    model, is_exact = file.name.partition("-")[0], file.suffix == ".exact"
    with peers_of(model, 1) as (peer,), scratch() as folder:
        peer.trainer.load(file)
        peer.trainer.join(timeout=LIMIT_S)
        peer.trainer.save(folder / "again", exact=is_exact)
        status = peer.trainer.status
        exact = fields_of(folder / "again")
        exact |= {"status": [status.outer_steps, status.inner_steps, status.lineage], "model": peer.values()}
        peer.step(12)
        peer.trainer.finish(timeout=LIMIT_S)
        rounded = {"model after more steps": peer.values()}
    if file.name.endswith("-0.exact"):
        with peers_of(model, 2) as peers:
            for peer in peers:
                peer.trainer.load(file.with_name(file.name.replace("-0.", f"-{peer.rank}.")))
            at_once(peers, lambda peer: peer.trainer.join(timeout=LIMIT_S))
            at_once(peers, lambda peer: peer.trainer.synchronize(timeout=LIMIT_S))
            rounded["average of both peers"] = [peer.values() for peer in peers]
    return exact, rounded


def record(build, release):
    (folder := release / FOLDER).mkdir()
    for model in MODELS:
        with peers_of(model, 2) as peers:
            for moment in moments(*peers):
                peers[0].trainer.save(folder / f"{model}-{moment}-0.checkpoint")
                for peer in peers:
                    peer.trainer.save(folder / f"{model}-{moment}-{peer.rank}.exact", exact=True)
    expected = {file.name: resume(file) for file in sorted(folder.iterdir())}
    (folder / EXPECTED).write_text(json.dumps(expected) + "\n")


def breaks(build, release):
    if not (folder := release / FOLDER).exists():  # the release had no AutoDiLoCo
        return
    for name, (exact, rounded) in json.loads((folder / EXPECTED).read_text()).items():
        try:
            now_exact, now_rounded = resume(folder / name)
        except (pccl.PCCLError, ValueError) as error:
            yield f"{name} does not load: {error}"
            continue
        other = [key for key in exact if now_exact.get(key) != exact[key]]
        if other := other + [key for key in rounded if not is_close(now_rounded[key], rounded[key], ROUNDING, ROUNDING)]:
            yield f"{name} resumes otherwise than with the release, in: {', '.join(other)}"
