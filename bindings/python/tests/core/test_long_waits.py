"""A call that makes no progress for a minute names what it waits for. All cases wait at the same time."""

import contextlib
import threading

import numpy
import pccl
import pccl.torch
import torch
from pccl.torch._base._groups import waiting_for
from world import all_at_once, until, world


def test_log_and_status_name_each_wait(capfd):
    ended, log = threading.Event(), []
    waits = ["the other members (in all-reduce)", "a message", "the other members' part of an average", "its island"]

    def train(master, pauses):
        communicator = pccl.Communicator(master.join_string)
        with pccl.torch.DiLoCo(torch.nn.Linear(2, 2), communicator=communicator, sync_every=1, min_peers=2) as trainer:
            ended.wait(pauses * 100)
            trainer.step()

    def reduce(member, pauses):
        ended.wait(pauses * 100)
        member.all_reduce(values := numpy.ones(4, "f"), values, op=pccl.ReduceOp.SUM)

    def stay(*arguments):
        with waiting_for(*arguments):
            ended.wait(100)

    def are_named():
        log.append(capfd.readouterr().err)
        shown = str([one["what"] for master in masters for one in master.status()["problems"] if one["kind"] == "long_wait"])
        return all(one in shown and one in "".join(log) for one in waits) and "60 s for a save" in "".join(log)

    def watch():
        try:
            until(are_named, 80, every_s=1)
        finally:
            ended.set()
            sender.post(receiver.peer_id(), numpy.ones(1), tag=1).wait()
            print(*log)

    with contextlib.ExitStack() as stack:
        masters = [stack.enter_context(pccl.MasterNode("127.0.0.1:0")) for _ in range(3)]
        for master in masters:
            master.run()
        (first, second), (sender, receiver) = (stack.enter_context(world(one.join_string, 2)) for one in masters[:2])
        all_at_once(
            watch, lambda: reduce(first, False), lambda: reduce(second, True), lambda: receiver.receive(1, timeout=100),
            lambda: train(masters[2], False), lambda: train(masters[2], True), lambda: stay("its island", sender),
            lambda: stay("a save"),
        )  # fmt: skip
        until(lambda: not any(master.status()["problems"] for master in masters))
