"""One peer of bench/goodput.py. Peers are forks of a process that has imported this module, so hundreds fit on one machine.

An inner step is a pause that adds a random vector to the model. The first element of the vector is 1, so the first shared parameter counts
steps. Peer 0 writes a line for each change of the shared parameters: `<time, CLOCK_MONOTONIC> <steps of all peers in this change>`.
"""

import ctypes
import datetime
import gc
import os
import signal
import socket
import time

import torch
import torch._dynamo  # noqa: F401  the first optimizer of each peer would import it
from torchft import Manager, ProcessGroupGloo
from torchft.local_sgd import DiLoCo

import pccl
import pccl.torch

CLONE_NEWNET = 0x40000000
gc.freeze()  # a collection in a fork would copy all pages


class Steps:
    """Yields at the end of each inner step. Steps keep to a timetable, so that waiting for a core of this machine does not lengthen them."""

    def __init__(self, peer):
        self.peer = peer

    def restart(self):
        """The program has communicated. It does not make up for that time."""
        self.due = time.monotonic()

    def __iter__(self):
        hangs = list(self.peer.hangs)
        self.restart()
        while True:
            self.due += self.peer.step_s
            if hangs and self.due > hangs[0]:
                del hangs[0]
                self.due += self.peer.hang_s
            time.sleep(max(0.0, self.due - time.monotonic()))
            yield


def with_pccl(peer, change):
    """Yields the first shared parameter and the number of contributors after each average."""
    model = torch.zeros_like(change)
    trainer = getattr(pccl.torch, peer.method)(
        [("w", model)], communicator=pccl.Communicator(f"{os.environ['MASTER_ADDRESS']}:48148"), sync_every=peer.sync_every, min_peers=2,
        outer_lr=1.0, outer_momentum=0.0, outer_optimizer="sgd", quorum=peer.quorum, grace_s=peer.grace_s,
    )  # fmt: skip
    blocked_s = 0.0
    with trainer:
        for _ in (steps := Steps(peer)):
            model += change
            status = trainer.step()
            if status.blocked_s != blocked_s:
                blocked_s = status.blocked_s
                steps.restart()
            if status.outer_step:
                yield trainer.outer_parameters()["w"][0].item(), status.contributors - status.late


def with_torchft(peer, change):
    """As with_pccl."""
    here = os.environ["HOST_ADDRESS"]
    socket.gethostname = lambda: here  # torchft sends this name to other replicas, and all hosts of a lab have the same one
    model = torch.nn.ParameterList([torch.zeros_like(change)])
    inner = torch.optim.SGD(model.parameters(), lr=1.0)
    store = torch.distributed.TCPStore(here, 0, is_master=True, wait_for_workers=False)
    limit = datetime.timedelta(seconds=30)
    manager = Manager(
        pg=ProcessGroupGloo(timeout=limit), load_state_dict=model.load_state_dict, state_dict=model.state_dict, min_replica_size=2,
        lighthouse_addr=f"http://{os.environ['MASTER_ADDRESS']}:29510", replica_id=f"replica{peer.number}", store_addr=here,
        store_port=store.port, hostname=here, rank=0, world_size=1, timeout=limit, use_async_quorum=peer.method != "DiLoCo",
    )  # fmt: skip
    if peer.method == "DiLoCo":
        with DiLoCo(manager, [model], inner, torch.optim.SGD(model.parameters(), lr=1.0), peer.sync_every, pin_memory=False):
            for made, _ in enumerate(steps := Steps(peer), 1):
                before = manager.current_step()
                model[0].grad = -change
                inner.step()
                if made % peer.sync_every == 0:
                    steps.restart()
                if manager.current_step() != before:
                    yield model[0][0].item(), manager.num_participants()
    manager.start_quorum()
    for _ in (steps := Steps(peer)):
        model[0].grad = -change
        manager.allreduce(model[0].grad).wait()
        if manager.should_commit():
            inner.step()
            yield model[0][0].item(), manager.num_participants()
        manager.start_quorum()
        steps.restart()


def live(peer):
    """`peer`: the settings that goodput.measure() makes."""
    signal.alarm(peer.limit_s)  # ends this process even if the measurement was killed
    if ctypes.CDLL(None).setns(os.open(peer.namespace, os.O_RDONLY), CLONE_NEWNET) != 0:
        raise OSError(f"cannot enter the network namespace {peer.namespace}")
    os.environ.update(peer.environment, GLOO_SOCKET_IFNAME="wan0")
    for stream, path in ((1, peer.counts), (2, peer.log)):
        os.dup2(os.open(path, os.O_WRONLY | os.O_APPEND), stream)
    torch.manual_seed(peer.number)
    torch.set_num_threads(1)
    change = torch.randn(peer.parameters)
    change[0] = 1.0
    before = 0.0
    for counter, contributors in {"pccl": with_pccl, "torchft": with_torchft}[peer.library](peer, change):
        if peer.number == 0:
            print(time.monotonic(), (counter - before) * contributors, flush=True)
        before = counter
